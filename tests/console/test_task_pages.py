"""Tasks, alarms and the audit log, through both the pages and the API."""

import asyncio
import re
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from kavka.management.alarms.evaluation import Alarm
from kavka.management.alarms.monitor import AlarmMonitor, AlarmSnapshot
from kavka.management.web.alarms import show_alarms
from tests.console.brokers import consoles
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.console_api import ended
from tests.support.console_pages import MARKUP, submit
from tests.support.memory_store import MemoryStore

_NUMBERS = count(1)
RULE = {"name": MARKUP, "figure": "topic_messages", "comparison": ">", "threshold": 5}


@pytest.fixture
def topic(browser: Browser) -> str:
    name = f"tasks.{next(_NUMBERS)}"
    submit(browser, "/topics:create", name=name, partitions="1")
    submit(browser, f"/topics/{name}/messages:new", f"/topics/{name}/messages", value="=1+1")
    return name


def test_an_export_is_created_downloaded_and_deleted(browser: Browser, topic: str) -> None:
    assert "continues as a task" in submit(browser, "/tasks", do="export", topic=topic).text
    [task] = browser.get(f"/api/v1/tasks?filter={topic}").json["items"]
    assert ended(browser, task["id"])["state"] == "success"
    shown = browser.get("/tasks").text
    [file] = re.findall(rf'href="(/api/v1/exports/{task["id"]}/file)"', shown)
    assert '"value":"=1+1"' in browser.get(file).text
    assert browser.get(file, range="bytes=0-11").text == '{"partition"'
    assert "will be deleted" in submit(browser, "/tasks", do="delete", task=task["id"]).text
    assert "Deleted." in submit(browser, "/tasks", do="delete", task=task["id"], sure="yes").text
    assert browser.get(file).status == 404
    assert 'role="alert"' in submit(browser, "/tasks", do="export", topic="missing").text
    assert browser.send("POST", "/api/v1/exports", {"topic": "missing"}).status == 404


def test_tasks_are_filtered_by_creation_time(browser: Browser, topic: str) -> None:
    created = browser.send("POST", "/api/v1/exports", {"topic": topic, "format": "csv"}).json
    second = f"{created['created_ms'] // 1000}"
    stamp = browser.get("/api/v1/tasks?begin_time=2026").json["error"]["message"]
    assert "20260131235959" in stamp
    import time

    at = time.strftime("%Y%m%d%H%M%S", time.gmtime(int(second)))
    requested = f"/api/v1/tasks?filter={topic}&begin_time={at}&end_time={at}"
    assert [each["id"] for each in browser.get(requested).json["items"]] == [created["id"]]
    assert browser.get(f"{requested[:-14]}20200101000000").json["items"] == []


def test_rules_and_channels_are_stored_and_html_escaped(browser: Browser) -> None:
    chart = browser.get("/monitoring?of=broker&broker=1").text
    assert "/alarms/rule?figure=broker_disk_usage&amp;broker=1" in chart
    form = browser.get("/alarms/rule?figure=broker_disk_usage&broker=1").text
    assert '<input name="broker" value="1">' in form
    fields = {**RULE, "topic": "order*", "period": 1, "periods": 2, "level": "minor"}
    shown = submit(browser, "/alarms/rule", enabled="on", **fields).text
    assert "<script>alert" not in shown and "topic=order*" in shown
    assert "is not a number" in submit(browser, "/alarms/rule", **{**fields, "threshold": "x"}).text
    wrong = browser.send("PUT", "/api/v1/alarm-rules/r", {**RULE, "where": {"broker": "1"}})
    assert (wrong.status, wrong.json["error"]["field"]) == (400, "where")
    assert browser.request("DELETE", "/api/v1/alarm-rules/disk-usage").status == 409
    channel = {"name": MARKUP, "kind": "log", "on_raise": "on", "enabled": "on"}
    shown = submit(browser, "/alarms/channels", **channel).text
    assert "<script>alert" not in shown
    [name] = browser.get("/api/v1/channels").json["channels"]
    sent = submit(browser, "/alarms/channels", do="test", id=name)
    assert "Message sent." in sent.text
    assert "Enter a URL" in submit(browser, "/alarms/channels", name="n", kind="webhook").text
    assert (
        "will no longer receive" in submit(browser, "/alarms/channels", do="delete", id=name).text
    )
    assert "Deleted." in submit(browser, "/alarms/channels", do="delete", id=name, sure="yes").text
    assert browser.get("/alarms").status == browser.get("/alarms?lang=en").status == 200


def test_alarms_are_html_escaped(monkeypatch: pytest.MonkeyPatch) -> None:
    raised = Alarm(
        rule="topic", key=(MARKUP,), name=MARKUP, figure="topic_messages", level="major",
        state="raised", value=7, since_ms=1, raised_ms=1_767_225_600_000,
    )  # fmt: skip
    cleared = msgspec.structs.replace(raised, state="cleared", cleared_ms=1_767_225_660_000)
    pending = msgspec.structs.replace(raised, state="pending", key=("other",), raised_ms=None)
    taken = msgspec.structs.replace(raised, key=("third",), acknowledged_by=MARKUP)

    async def allowed(call: object, role: str) -> None:
        assert role == "viewer"

    monkeypatch.setattr("kavka.management.api.alarms.require_role", allowed)
    monkeypatch.setattr("kavka.management.api.alarms.has_role", AsyncMock(return_value=True))

    async def render() -> str:
        alarms = AlarmMonitor(MemoryStore({}), "c", "")
        snapshot = AlarmSnapshot(1, 60, [raised, pending, taken], [cleared])
        await alarms._state.update(lambda _: snapshot)
        url = SimpleNamespace(path="/alarms")
        call = SimpleNamespace(
            app=SimpleNamespace(alarms=alarms, open=True, broker_id=1), optional_user=None,
            query={}, request=SimpleNamespace(method="GET", url=url, cookies={}, headers={}),
            form_token="", instance_name="orders", cluster_operations=None,
        )  # fmt: skip
        return (await show_alarms(call)).body.decode()

    text = asyncio.run(render())
    assert "<script>alert" not in text
    assert text.count("pending") == text.count("Acknowledged by") == 1
    assert text.count('<button class="plain" name="alarm"') == 1


def test_channel_passwords_are_never_returned(browser: Browser) -> None:
    target = {
        "kind": "mail", "server": "127.0.0.1:1", "sender": "a@example.com",
        "recipients": ["b@example.com"], "user": "u", "password": "not-for-you",
    }  # fmt: skip
    channel = {"name": "m", "target": target, "enabled": False}
    assert browser.send("PUT", "/api/v1/channels/m", channel).status == 204
    for path in ("/api/v1/channels", "/alarms/channels?id=m"):
        shown = browser.get(path)
        assert shown.status == 200 and "b@example.com" in shown.text
        assert "not-for-you" not in shown.text
    assert browser.request("DELETE", "/api/v1/channels/m").status == 204


def test_the_audit_log_is_searched_downloaded_and_verified(
    broker: BrokerProcess, browser: Browser
) -> None:
    name = f"tasks.{next(_NUMBERS)}"
    submit(browser, "/topics:create", name=name, partitions="1")
    browser.request("DELETE", f"/api/v1/topics/{name}.missing")
    found = browser.get(f"/api/v1/audit?contains={name}").json["entries"]
    entries = [(each["action"], each["result"], each["host"]) for each in found]
    # the console's entry; the others come from the broker
    entries.remove(("Console", "failed", "127.0.0.1"))
    assert entries == [
        ("DeleteTopics", "failed", "127.0.0.1"),
        ("CreateTopics", "done", "127.0.0.1"),
    ]
    assert f"Topic:{name}" in browser.get(f"/audit?contains={name}&result=done").text
    rows = browser.get(f"/api/v1/audit.csv?contains={name}&result=failed").text.splitlines()
    assert len(rows) == 3 and all("UNKNOWN_TOPIC_OR_PARTITION" in row for row in rows[1:])
    logs = browser.get("/api/v1/audit:verify").json["logs"]
    assert [each["log"] for each in logs if each["faults"]] == []
    assert "there are no gaps" in browser.get("/audit:verify").text
    path = broker.data_dir / "audit.log"
    kept = path.read_bytes()
    try:
        path.write_bytes(kept.replace(name.encode(), b"<script>", 1))
        shown = browser.get("/audit:verify").text
        assert "The audit log has been modified" in shown and "&lt;script&gt;" in shown
    finally:
        path.write_bytes(kept)


def test_tasks_resume_after_the_broker_is_killed(tmp_path) -> None:
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        browser = Browser(broker.console)
        submit(browser, "/topics:create", name="t", partitions="1")
        setting = {"name": "capacity.policy", "value": "time_base"}
        tasks = [
            browser.send("POST", "/api/v1/exports", {"topic": "t"}).json["id"],
            browser.send("POST", "/api/v1/tasks", setting).json["id"],
        ]
        broker.kill()
        broker.start()
        browser = Browser(broker.console)
        assert [ended(browser, task)["state"] for task in tasks] == ["success"] * 2
        assert "CreateTopics" in browser.get("/audit").text
        assert browser.send("PUT", "/api/v1/alarm-rules/r", RULE).status == 204
        broker.kill()
        broker.start()
        # The stored alarm rule makes the broker start the console without any request.
        wait_for("the console", lambda: consoles(broker))


def test_roles_control_access_to_alarms_tasks_and_the_audit_log(
    closed_broker: BrokerProcess,
) -> None:
    admin, alice = Browser(closed_broker.console), Browser(closed_broker.console)
    for each, name in ((admin, secured.ADMIN), (alice, "alice")):
        submit(each, "/login", name=name, password=secured.secret(name))
    submit(admin, "/topics:create", name="private", partitions="1")
    task = admin.send("POST", "/api/v1/exports", {"topic": "private"}).json["id"]
    ended(admin, task)
    file = f"/api/v1/exports/{task}/file"
    assert admin.get(file).status == 200
    setting = {"name": "auto.create.topics.enable", "value": "false"}
    try:
        for role, sees, may_export in (
            (None, 403, 403),
            ("viewer", 200, 403),
            ("operator", 200, 200),
        ):
            if role:
                assert admin.send("PUT", "/api/v1/roles/alice", {"role": role}).status == 204
            assert alice.get("/api/v1/alarms").status == sees
            assert alice.get(f"/api/v1/tasks/{task}").status == sees
            assert alice.get(file).status == may_export
            exported = alice.send("POST", "/api/v1/exports", {"topic": "private"}).status
            assert exported == may_export
            assert alice.send("PUT", "/api/v1/alarm-rules/r", RULE).status == 403
            assert alice.send("POST", "/api/v1/tasks", setting).status == 403
            for path in ("/api/v1/channels", "/api/v1/audit", "/api/v1/audit.csv", "/audit"):
                assert alice.get(path).status == 403, path
        rejected = admin.get("/api/v1/audit?user=alice&result=denied&contains=alarm-rules").json
        assert rejected["entries"][0]["resource"] == "PUT /api/v1/alarm-rules/r"
    finally:
        admin.request("DELETE", "/api/v1/roles/alice")


def test_a_stored_task_error_is_shown_in_the_readers_language(browser: Browser, topic: str) -> None:
    task = browser.send("POST", "/api/v1/exports", {"topic": topic, "partitions": [7]}).json
    assert ended(browser, task["id"])["error"].startswith(f"Topic {topic} has no partition 7")
    assert f"{topic} 没有分区 7" in browser.get("/tasks", **{"Accept-Language": "zh"}).text


def test_a_rule_named_like_a_message_id_is_not_translated(browser: Browser) -> None:
    browser.send("PUT", "/api/v1/alarm-rules/mine", {**RULE, "name": "Topics"})
    text = browser.get("/alarms/rules", **{"Accept-Language": "zh"}).text
    browser.request("DELETE", "/api/v1/alarm-rules/mine")
    assert 'id=mine">Topics</a>' in text
    assert 'id=disk-usage">磁盘使用率</a>' in text


@pytest.mark.parametrize("time", ["9" * 17, "9" * 30, "9999-12-31T23:59-10:00"])
def test_a_task_filter_beyond_the_year_9999_is_a_form_error(browser: Browser, time: str) -> None:
    response = browser.get(f"/tasks?from={time}")
    assert (response.status, "Invalid time" in response.text) == (200, True)
