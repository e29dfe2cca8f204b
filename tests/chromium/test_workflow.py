"""An operator's everyday workflow. The tests run in order, and each builds on the previous one."""

import csv
import io
import json
import signal
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import quote

import pytest
from aiosmtpd.controller import Controller
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from playwright.sync_api import expect

from kavka.management.instances.process import find
from tests.chromium.session import PASSWORD, accessibility_faults, is_too_wide
from tests.support.broker_process import free_port, wait_for

pytestmark = pytest.mark.long

MARKUP = "<img src=x id=planted>\"'&<script id=planted></script>"
HOSTILE = (MARKUP, "=cmd|' /C calc'!A0", "left\u202eright")
PAGES = (
    "/", "/brokers", "/brokers/1", "/brokers/1/diagnosis", "/topics", "/topics:create",
    "/topics/orders", "/topics/orders/settings", "/messages", "/topics/odd/messages",
    "/topics/odd/messages/0/0", "/topics/orders/messages:new", "/topics/orders/messages:follow",
    "/consumers", "/consumers/billing", "/consumers/billing/diagnosis", "/elections",
    "/reassignments", "/tasks", "/monitoring", "/monitoring?of=topic&topic=orders", "/alarms",
    "/alarms/rules", "/alarms/rule", "/alarms/channels", "/capacity", "/instances",
    "/instances/shop", "/access/users", "/access/acls", "/access/quotas", "/transactions",
    "/health", "/search?q=o", "/access/listeners", "/access/listeners/SASL_SSL",
    "/access/certificates", "/access/diagnosis?source=127.0.0.1&port=9092", "/audit",
    "/audit:verify", "/docs",
)  # fmt: skip


class Inbox:
    """A webhook server and an SMTP server that record what they receive."""

    def __init__(self) -> None:
        self.mails: list[bytes] = []
        self.posts = posts = []

        class Hook(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                posts.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
                self.send_response_only(204)
                self.end_headers()

        self.hook = HTTPServer(("127.0.0.1", free_port()), Hook)
        self.mail = Controller(self, hostname="127.0.0.1", port=free_port())

    async def handle_DATA(self, server, session, envelope) -> str:
        self.mails.append(envelope.content)
        return "250 OK"


@pytest.fixture(scope="module")
def inbox():
    found = Inbox()
    threading.Thread(target=found.hook.serve_forever, daemon=True).start()
    found.mail.start()
    yield found
    found.mail.stop()
    found.hook.shutdown()
    found.hook.server_close()


def commit(client: dict, group: str, topic: str) -> None:
    consumer = Consumer({**client, "group.id": group})
    consumer.commit(offsets=[TopicPartition(topic, 0, 0)], asynchronous=False)
    consumer.close()


def is_denied(response) -> bool:
    """Return whether a request was denied. Batch requests report errors per item, with a 200."""
    return response.status == 403 or "authorization failed" in response.text().lower()


def replicas(user, topic: str) -> list[list[int]]:
    return [each["replicas"] for each in user.api("GET", f"/topics/{topic}")["partitions"]]


def test_everyday_tasks_work_without_javascript(alice, client, inbox) -> None:
    def done(what: str) -> None:
        print(f"{what}: {alice.clicks} clicks")
        alice.clicks = 0

    done("log in")
    alice.follow("Topics")
    alice.press("Create", name="orders", partitions=1, replicas=2)
    done("create")
    alice.follow("Send a message")
    alice.press("Send", value='{"order": "first of all"}', key="k")
    done("send")
    alice.follow("Messages")
    for hours, is_found in ((-1, True), (1, False)):
        since = datetime.now(UTC) + timedelta(hours=hours)
        alice.press("Search", **{"from": f"{since:%Y-%m-%dT%H:%M}"})
        assert ("first of all" in alice.text) is is_found
    done("find by time, twice")
    commit(client, "billing", "orders")
    alice.follow("Consumers", "billing")
    offsets = alice.page.locator("tr.subtotal + tr .number")  # committed, log end and lag
    expect(offsets).to_have_text(["0", "1", "1"])
    done("lag")
    alice.press("Preview", how="latest")
    alice.press("Reset offsets")
    expect(offsets).to_have_text(["1", "1", "0"])
    done("reset")
    alice.follow("Topics", "orders")
    alice.press("Add partitions", partitions=3)
    wait_for("three partitions", lambda: len(replicas(alice, "orders")) == 3)
    done("add partitions")
    alice.follow("Reassignments")
    alice.reveal("Generate plan")
    for broker in (1, 2, 3):
        alice.page.set_checked(f'[name=broker][value="{broker}"]', broker != 1)
    alice.press("Generate plan", topics="orders")
    alice.press("Start reassignment")
    alice.await_tasks()
    assert [sorted(each) for each in replicas(alice, "orders")] == [[2, 3]] * 3
    done("reassign, not counting the broker checkboxes")
    alice.follow("Alarms", "Notifications")
    alice.press("Save", name="Hook", url=f"http://127.0.0.1:{inbox.hook.server_port}/")
    done("webhook")
    mail = {"sender": "kavka@example.com", "recipients": "alice@example.com", "security": "none"}
    alice.press("Save", name="Mail", kind="mail", server=f"127.0.0.1:{inbox.mail.port}", **mail)
    done("mail, on the same page")
    alice.page.goto("/alarms/rule")
    alice.press("Save", name="Any topic", figure="current_topics", threshold=0, periods=1)
    wait_for("the webhook", lambda: any("Any topic" in each["text"] for each in inbox.posts), 60)
    wait_for("the mail", lambda: any(b"Any topic" in each for each in inbox.mails))


def test_hostile_names_and_values_are_escaped(alice, open_session, client) -> None:
    alice.api(
        "POST", "/topics", {"topics": [{"name": n, "partitions": 1} for n in ("odd", "w" * 249)]}
    )
    watcher = open_session(script=True)
    watcher.page.goto("/topics/odd/messages:follow")
    watcher.page.get_by_text("Messages appear here as").wait_for()
    producer = Producer({**client, "message.max.bytes": 11 << 20})
    for text in HOSTILE:
        producer.produce("odd", text, text, headers={text: text})
        commit(client, text, "odd")
    producer.produce("odd", b"\xff\xfe\xfd")
    producer.produce("odd", b"<b>ten</b>" * 1_000_000)
    assert producer.flush(60) == 0
    watcher.page.get_by_text("<b>ten</b>").first.wait_for()
    shown = [each.replace("\u202e", "[U+202E]") for each in HOSTILE]
    values = [*shown, "ff fe fd", "<b>ten</b>"]
    for path, texts in (
        (None, values),
        ("/topics/odd/messages", values),
        *((f"/topics/odd/messages/0/{offset}", [text]) for offset, text in enumerate(values)),
        ("/consumers", shown),
        *((f"/consumers/{quote(name, safe='')}", [shown[at]]) for at, name in enumerate(HOSTILE)),
    ):
        if path is not None:
            watcher.page.goto(path)
        assert [each for each in texts if each not in watcher.text] == [], path
        assert watcher.page.locator("#planted").count() == 0, path
    watcher.page.close()
    alice.page.goto("/tasks")
    alice.press("Export", topic="odd", format="csv")
    alice.await_tasks()
    alice.page.goto("/tasks")
    with alice.page.expect_download() as download:
        alice.page.get_by_role("link", name="Download").click()
    csv.field_size_limit(11 << 20)
    rows = list(csv.DictReader(io.StringIO(download.value.path().read_text("utf-8-sig"))))
    assert [row["value"] for row in rows[:3]] == [MARKUP, f"'{HOSTILE[1]}", HOSTILE[2]]
    assert "//79" in rows[3]["value"] and len(rows[4]["value"]) == 10_000_000
    assert not [cell for row in rows for cell in row.values() if cell.startswith("=")]


def test_a_viewer_changes_nothing_and_sees_no_record(alice, open_session) -> None:
    alice.page.goto("/access/users")
    alice.press("Save user", user="victor", password=PASSWORD, role="viewer")
    victor = open_session("victor")
    assert victor.page.goto("/topics/odd/messages").ok
    assert "planted" not in victor.page.content()
    assert "authorization failed" in victor.text and "No matches in" not in victor.text
    (export,) = (each for each in alice.api("GET", "/tasks")["items"] if each["download"])
    for path in (
        "/topics/odd/messages/0/0", export["download"],
        "/api/v1/topics/odd/records/0/0?download=value", "/api/v1/topics/odd/records/0/0",
        "/api/v1/topics/odd/records?contains=img&values=true", "/api/v1/topics/odd/records:follow",
    ):  # fmt: skip
        response = victor.context.request.get(path)
        assert "planted" not in response.text() and is_denied(response), path
    for method, path, body in (
        ("POST", "/exports", {"topic": "odd"}),
        ("POST", "/topics", {"topics": [{"name": "mine"}]}),
        ("DELETE", "/topics/odd", None),
        ("POST", "/topics/odd/partitions", {"partitions": 2}),
        ("PATCH", "/topics/odd/configs", {"configs": {"retention.ms": "1"}}),
        ("POST", "/topics/odd/records", {"value": "x"}),
        ("POST", "/groups/billing/offsets:reset", {"to": {"how": "earliest"}}),
        ("DELETE", "/groups/billing", None),
        ("POST", "/elections", {}),
        ("PUT", "/users/alice", {"password": f"{PASSWORD}!"}),
        ("PUT", "/roles/victor", {"role": "admin"}),
        ("DELETE", "/alarm-rules/broker-down", None),
        ("PUT", "/channels/mine", {"name": "Mine", "target": {"kind": "log"}}),
        ("DELETE", f"/tasks/{export['id']}", None),
        ("PUT", "/public-access", {"enabled": False}),
        ("POST", "/instances/shop:extend", {"storage": 700}),
    ):
        response = victor.request(method, path, body)
        assert is_denied(response), (path, response.text())


def test_every_page_fits_and_is_accessible_on_phone_and_desktop(open_session) -> None:
    user, faults = open_session(None, script=True), []
    page = user.page

    def look(name: str) -> None:
        for width, scheme in ((360, "dark"), (1440, "light")):
            page.set_viewport_size({"width": width, "height": 800})
            page.emulate_media(color_scheme=scheme)
            if is_too_wide(page):
                faults.append((name, width, "wider than the window"))
            faults.extend((name, width, each) for each in accessibility_faults(page))

    page.goto("/login")
    look("/login")
    assert user.log_in("alice")
    for path, button in (
        ("/topics/odd", "Delete"),
        ("/consumers/billing", "Delete group and offsets"),
        ("/instances/shop", "=delete"),
    ):
        page.goto(path)
        user.press(button)
        look(f"{path}, delete confirmation")
    for path in (*PAGES, "/nowhere", "/?lang=zh"):
        response = page.goto(path)
        assert response.status == (404 if path == "/nowhere" else 200), path
        assert "default-src 'self'" in response.headers["content-security-policy"]
        assert "frame-ancestors 'none'" in response.headers["content-security-policy"]
        assert response.headers["x-content-type-options"] == "nosniff"
        look(path)
    page.close()
    assert faults == []


def test_the_other_consoles_keep_working_when_the_controller_is_killed(
    instance, alice, open_session, client, inbox
):
    alice.follow("Brokers")
    dead = int(alice.page.locator("td", has_text="controller").inner_text().split()[0])
    source, target = {1, 2, 3} - {dead}
    doomed, user = open_session(broker=dead), open_session(broker=source)
    admin = AdminClient(client)
    admin.create_topics([NewTopic("slow", 1, replica_assignment=[[source]])])["slow"].result(60)
    producer = Producer(client)
    for _ in range(40):
        producer.produce("slow", bytes(500_000))
    assert producer.flush(60) == 0
    doomed.follow("Reassignments")
    doomed.reveal("Generate plan")
    for broker in (1, 2, 3):
        doomed.page.set_checked(f'[name=broker][value="{broker}"]', broker == target)
    doomed.press("Generate plan", topics="slow", throttle=0.5)
    doomed.press("Start reassignment")
    supervisor = find(instance.path / "supervisor.pid")
    supervisor.signal(signal.SIGSTOP)  # otherwise it would restart the broker
    try:
        find(instance.path / f"broker-{dead}.pid").signal(signal.SIGKILL)
        assert "executing" in [each["state"] for each in user.api("GET", "/tasks")["items"]]
        for path in PAGES:
            status = user.page.goto(path).status
            if status != 200:
                print(f"right after the kill, {path}: {status} {user.text!r}")
                assert status == 503 and f"roker {dead}" in user.text, path
        wait_for("the alarm", lambda: "broker-down" in json.dumps(inbox.posts), 60)
        user.await_tasks()
        assert replicas(user, "slow") == [[target]]
        for path in PAGES:
            status = user.page.goto(path).status
            assert status == (503 if path == f"/brokers/{dead}/diagnosis" else 200), path
            said = f"{dead}\tUnreachable" if path in ("/", "/brokers") else f"roker {dead}"
            assert said in user.text, path
    finally:
        supervisor.signal(signal.SIGCONT)
