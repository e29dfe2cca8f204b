"""Console pages, used as by a browser without JavaScript."""

import re
from html import unescape
from itertools import count
from pathlib import Path
from urllib.parse import quote, urlencode, urljoin

import msgspec
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.client.admin.acls import Acl
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, running_broker
from tests.support.browser import Browser
from tests.support.console_pages import MARKUP, cells, submit

_NUMBERS = count(1)


@pytest.fixture
def topic(browser: Browser) -> str:
    name = f"pages.{next(_NUMBERS)}"
    created = submit(browser, "/topics:create", name=name, partitions="2", retention_hours="5")
    assert (created.status, "Created." in created.text) == (200, True)
    return name


def test_every_page_renders_without_external_or_inline_resources(
    broker: BrokerProcess, browser: Browser, topic: str
) -> None:
    for path in (
        "/", "/brokers", "/brokers/1", "/topics", "/topics?internal=true&sort=-size", "/messages",
        "/consumers", "/elections", "/reassignments", "/monitoring?of=broker&compare=true",
        f"/monitoring?of=topic&topic={topic}", "/access/users", "/access/listeners",
        "/access/listeners/PLAINTEXT", "/access/certificates", "/brokers/1/diagnosis",
        f"/access/diagnosis?source=::1&port={broker.port}", "/capacity", f"/topics/{topic}",
        f"/topics/{topic}/settings", f"/topics/{topic}/messages", f"/topics/{topic}/messages:new",
        f"/topics/{topic}/messages:follow", "/docs", "/topics?lang=zh",
    ):  # fmt: skip
        response = browser.get(path)
        assert response.status == 200, path
        assert not re.search(r'(?:src|href|action)="(?:https?:)?//', response.text), path
        assert not re.search(r"<script>|<style| style=| on\w+=", response.text), path
    assert "创建 Topic" in response.text
    assert "创建 Topic" in browser.get("/topics").text  # a cookie keeps the language
    assert "is not part of an instance" in browser.get("/instances?lang=en").text
    assert browser.get("/nowhere").status == 404
    assert browser.get("/topics/missing").status == 404


def test_groups_named_by_dots_have_links(browser: Browser, topic: str) -> None:
    for name, part in ((".", ",."), ("..", ",.."), (",..", "%2C..")):
        path = urljoin("/consumers/", part)  # as a browser resolves it
        reset = submit(browser, path, do="reset", how="earliest", topic=topic)
        assert f"<h1>{name}</h1>" in reset.text
        assert f'<a href="{path}">{name}</a>' in browser.get("/consumers").text
        assert browser.request("DELETE", f"/api/v1/groups/{part}").status == 204


def test_a_message_is_produced_found_and_html_escaped(browser: Browser, topic: str) -> None:
    page = f"/topics/{topic}/messages"
    sent = submit(browser, f"{page}:new", page, value=MARKUP, key=MARKUP, headers=f"h: {MARKUP}")
    assert "Message sent." in sent.text
    for shown in (sent, browser.get(f"{page}?contains={quote('alert(1)')}")):
        assert "<script>alert" not in shown.text
        assert MARKUP in unescape(shown.text)
    assert "No matching messages." in browser.get(f"{page}?contains=other").text
    submit(browser, f"{page}:new", page, value='{"state": "paid", "amount": 50.5}')
    fits, differs = (quote(f"state = paid and amount > {least}") for least in (50, 51))
    assert "50.5" in unescape(browser.get(f"{page}?where={fits}").text)
    assert "No matching messages." in browser.get(f"{page}?where={differs}").text
    assert "Invalid condition" in browser.get(f"{page}?where=paid").text
    assert "after the newest message" in browser.get(f"{page}?from=2999-01-01T00:00").text
    assert "Invalid time" in browser.get(f"{page}?from=yesterday").text


def test_several_topics_are_changed_and_deleted(browser: Browser, topic: str) -> None:
    other = f"pages.{next(_NUMBERS)}"
    submit(browser, "/topics:create", name=other)
    changed = submit(browser, "/topics", topic=[topic, other], do="change", partitions="4")
    assert changed.text.count(": Done") == 2
    confirmation = submit(browser, "/topics", topic=[topic, other], do="delete")
    assert "Delete 2 topics" in confirmation.text
    assert browser.get(f"/topics/{topic}").status == 200
    submit(browser, "/topics", topic=[topic, other], do="deleted")
    assert browser.get(f"/topics/{topic}").status == 404


def test_the_delete_confirmation_lists_a_new_consumer_group(
    broker: BrokerProcess, browser: Browser, topic: str
) -> None:
    assert ">none<" in submit(browser, "/topics", topic=[topic], do="delete").text
    reader = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "newcomer"})
    reader.commit(offsets=[TopicPartition(topic, 0, 0)], asynchronous=False)
    reader.close()
    assert "newcomer" in submit(browser, "/topics", topic=[topic], do="delete").text


def test_partitions_are_added_from_the_topic_page(browser: Browser, topic: str) -> None:
    assert (
        "Consumers will discover them" in submit(browser, f"/topics/{topic}", partitions="3").text
    )
    assert (
        "which is higher than the requested 2"
        in submit(browser, f"/topics/{topic}", partitions="2").text
    )
    assert f'name="topics" value="{topic}"' in browser.get(f"/reassignments?topics={topic}").text


def test_the_produce_form_is_prefilled_from_an_existing_message(
    browser: Browser, topic: str
) -> None:
    page = f"/topics/{topic}/messages"
    submit(browser, f"{page}:new", page, value=MARKUP, key="k", headers="h: 1", partition="1")
    shown = unescape(browser.get(f"{page}/1/0").text)
    past_end = browser.get(f"{page}/1/1")
    assert past_end.status == 303
    assert "The log has offsets 0 to 0." in browser.get(past_end.headers["location"]).text
    [copy] = re.findall(r'href="([^"]+messages:new\?[^"]+)"', shown)
    form = unescape(browser.get(copy).text)
    assert f">\n{MARKUP}</textarea>" in form
    assert ">\nh: 1\n</textarea>" in form


def test_topic_settings_are_changed_and_restored_to_defaults(browser: Browser, topic: str) -> None:
    page = f"/topics/{topic}/settings"

    def setting(name: str) -> tuple[str, bool]:
        listed = browser.get(f"/api/v1/topics/{topic}/configs").json["settings"]
        return next((each["value"], each["is_default"]) for each in listed if each["name"] == name)

    shown = submit(browser, page, setting="retention.ms", value="1.5", unit="h")
    assert setting("retention.ms") == ("5400000", False)
    assert cells(shown)[1:3] == ["1 h 30 min 5400000", "this topic"]
    assert '"unit": "min", "value": "90"' in shown.text  # fills the dialog
    submit(browser, page, setting="retention.bytes", value="-1", unit="GiB")
    assert setting("retention.bytes") == ("-1", False)
    for value, unit, message in (
        ("many", "h", "is not a number"),
        ("0.5", "ms", "is not a whole number of ms"),
        ("1", "GiB", "Unknown unit"),
    ):
        assert message in submit(browser, page, setting="retention.ms", value=value, unit=unit).text
    assert setting("retention.ms") == ("5400000", False)
    submit(browser, page, setting="retention.ms", do="reset")
    assert setting("retention.ms")[1]
    sentence = "set log.encryption.key.location at broker 1"
    assert sentence in submit(browser, page, setting="encryption.enable", value="true").text
    assert sentence in submit(browser, "/topics:create", name="secret", encrypted="on").text


def test_group_offsets_are_reset_after_a_preview(
    broker: BrokerProcess, browser: Browser, topic: str
) -> None:
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for _ in range(9):
        producer.produce(topic, b"v", partition=0)
    assert producer.flush(30) == 0
    name = f"{MARKUP}/{topic}"
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name})
    consumer.commit(offsets=[TopicPartition(topic, 0, 8)], asynchronous=False)
    consumer.close()
    page = f"/consumers/{quote(name, safe='')}"
    shown = browser.get(page).text
    assert "<script>alert" not in shown
    planned = submit(browser, page, how="shift", value="-5", do="plan")
    assert cells(planned)[1:] == ["0", "8", "3"]
    done = submit(browser, page, how="shift", value="-5", do="reset")
    assert "Offsets reset." in done.text
    assert cells(done)[7:10] == ["3", "9", "6"]
    assert "auto.offset.reset" in submit(browser, page, do="delete").text
    assert "Deleted." in submit(browser, page, do="delete", sure="yes").text


def test_a_form_requires_its_csrf_token(browser: Browser) -> None:
    body = urlencode({"name": "forged"}).encode()
    response = browser.request(
        "POST", "/topics:create", body, content_type="application/x-www-form-urlencoded"
    )
    assert response.status == 403
    assert browser.get("/topics/forged").status == 404


def test_a_viewer_lists_topics_but_cannot_change_or_read_them(closed_broker: BrokerProcess) -> None:
    admin, viewer = Browser(closed_broker.console), Browser(closed_broker.console)
    for each, name in ((admin, secured.ADMIN), (viewer, "alice")):
        submit(each, "/login", name=name, password=secured.secret(name))
    submit(admin, "/topics:create", name="seen", partitions="1")
    submit(admin, "/topics/seen/messages:new", "/topics/seen/messages", value="for your eyes only")
    assert admin.send("PUT", "/api/v1/roles/alice", {"role": "viewer"}).status == 204
    try:
        assert "seen" in viewer.get("/topics").text
        submit(viewer, "/topics:create", name="made")
        submit(viewer, "/topics", topic=["seen"], do="deleted")
        submit(viewer, "/topics/seen/messages:new", "/topics/seen/messages", value="v")
        assert admin.get("/topics/made").status == 404
        assert admin.get("/topics/seen").status == 200
        rejected = viewer.get("/topics/seen/messages").text
        assert "for your eyes only" not in rejected
        assert "uthorization failed" in rejected
        for way in ("?values=true", "/0/0", "/0/0?download=value", ":follow"):
            rejected = viewer.get(f"/api/v1/topics/seen/records{way}").text
            assert "for your eyes only" not in rejected, way
            assert "uthorization failed" in rejected, way
    finally:
        assert admin.request("DELETE", "/api/v1/roles/alice").status == 204


def test_the_manager_password_is_set_from_the_access_page(closed_broker: BrokerProcess) -> None:
    admin, manager = Browser(closed_broker.console), Browser(closed_broker.console)
    submit(admin, "/login", name=secured.ADMIN, password=secured.secret(secured.ADMIN))
    first, second = "Gooseberry-1", "Gooseberry-2"
    differ = submit(admin, "/access/users", do="manager", password=first, confirmation=second)
    assert "The passwords do not match" in differ.text
    weak = submit(
        admin, "/access/users", do="manager", password="Password1!", confirmation="Password1!"
    )
    assert "it is weak" in weak.text
    assert (
        "Changes saved."
        in submit(admin, "/access/users", do="manager", password=first, confirmation=first).text
    )
    submit(manager, "/login", name="manager", password=first)
    assert manager.get("/api/v1/me").json["role"] == "admin"


def test_the_overview_shows_the_client_bootstrap_address(tmp_path: Path) -> None:
    settings = {
        "listeners": f"REPLICATION://127.0.0.1:{free_port()},PLAINTEXT://127.0.0.1:{free_port()}",
        "listener.security.protocol.map": "REPLICATION:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "inter.broker.listener.name": "REPLICATION",
    }
    with running_broker(tmp_path / "data", settings | ANYWHERE) as broker:
        shown = Browser(broker.console).get("/").text
        assert re.findall(r"bootstrap.servers=([^<]*)", shown) == [broker.bootstrap]


def test_bidi_controls_and_binary_values_are_shown_escaped(
    broker: BrokerProcess, browser: Browser, topic: str
) -> None:
    reversed_name = "abc\u202egnp.exe"
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce(topic, reversed_name, reversed_name, partition=0)
    producer.produce(topic, b"\xff", partition=0)
    assert producer.flush(30) == 0
    listed = browser.get(f"/topics/{topic}/messages")
    assert {"abc[U+202E]gnp.exe", "hex ff"} <= set(cells(listed))
    assert reversed_name not in listed.text
    copy = browser.get(f"/topics/{topic}/messages:new?partition=0&offset=0")
    assert copy.text.count(reversed_name) == 2


def test_actions_that_interrupt_clients_require_confirmation(browser: Browser) -> None:
    for path, fields in (
        ("/instances", {"do": "freeze", "instance": "shop"}),
        ("/instances/shop", {"do": "restart"}),
    ):
        confirmation = submit(browser, "/access/users", path, **fields).text
        assert 'name="sure"' in confirmation
        assert all(
            f'name="{name}" value="{value}"' in confirmation for name, value in fields.items()
        )


def test_destructive_actions_require_confirmation(browser: Browser) -> None:
    rule = msgspec.json.encode(Acl("TOPIC", "orders", "User:bob", "READ", "ALLOW")).decode()
    for path, fields, named in (
        ("/access/acls", {"do": "delete-rule", "rule": rule}, "TOPIC orders User:bob READ ALLOW"),
        ("/access/listeners", {"do": "close"}, "Disable public access"),
        ("/alarms/rule", {"do": "delete", "id": "broker-down"}, "<b>broker-down</b>"),
    ):
        confirmation = submit(browser, path, **fields).text
        assert 'name="sure"' in confirmation and named in confirmation


def test_every_password_form_shows_the_password_rules(browser: Browser) -> None:
    sections = browser.get("/access/users").text.split("<dialog")
    has_rules = [
        "A password must be 8 to 32" in each for each in sections if "new-password" in each
    ]
    assert has_rules == [True, True, True]
