"""Alarms are raised, cleared and notified once, whichever console evaluates the rules."""

import asyncio
import json
import time
from datetime import datetime
from types import SimpleNamespace

import pytest
from aiosmtpd.controller import Controller

from kavka.client.admin.statistics import Reading
from kavka.client.admin.topics import Partition, Topic
from kavka.management.alarms.channels import Channel, Command, Log, Mail, Webhook
from kavka.management.alarms.evaluation import MetricWindow, evaluate
from kavka.management.alarms.facts import alarm_values
from kavka.management.alarms.monitor import AlarmMonitor, id_of
from kavka.management.alarms.rules import BUILT_IN_RULES, Rule
from kavka.management.alarms.sending import DeliveryError
from kavka.management.alarms.wording import summary_of
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse
from tests.support.broker_process import free_port
from tests.support.memory_store import MemoryStore
from tests.support.monitoring_samples import broker

DISK = ("1",)


def disk(*values: float | None) -> list[dict]:
    return [{"broker_disk_usage": {} if v is None else {DISK: v}} for v in values]


def states(rule: Rule, minutes: list[dict]) -> list[str]:
    """Return the alarm's state after each minute, with ``!`` appended where it changed."""
    window, open_, found = MetricWindow(), [], []
    for number, values in enumerate(minutes):
        window.add(number * 60, values, [rule])
        result = evaluate({"r": rule}, open_, window, number * 60)
        open_ = result.open
        [state] = [each.state for each in result.changed or open_] or ["ok"]
        found.append(f"{state}!" if result.changed else state)
    return found


def test_three_minutes_raise_an_alarm_and_two_do_not() -> None:
    rule = BUILT_IN_RULES["disk-usage"]
    assert states(rule, disk(86, 86, 85, 86, 86, 86, 99, 85, 85)) == [
        "pending",
        "pending",
        "ok",
        "pending",
        "pending",
        "raised!",
        "raised",
        "cleared!",
        "ok",
    ]


def test_many_minor_alarms_leave_room_for_a_critical_one() -> None:
    common = {"name": "r", "comparison": ">", "threshold": 1, "periods": 2}
    rules = {
        "many": Rule(figure="broker_cpu_core_load", level="minor", **common),
        "one": Rule(figure="broker_disk_usage", level="critical", **common),
    }
    window, open_ = MetricWindow(), []
    for minute in range(4):
        values = {"broker_cpu_core_load": {(str(number),): 2 for number in range(400)}}
        window.add(minute * 60, values | (disk(2)[0] if minute > 1 else {}), rules.values())
        result = evaluate(rules, open_, window, minute * 60)
        open_ = result.open
    assert [(each.rule, each.state) for each in result.changed] == [("one", "raised")]
    assert len(open_) == 301


def test_an_alarm_clears_after_its_series_is_missing_for_ten_periods() -> None:
    found = states(BUILT_IN_RULES["disk-usage"], disk(90, 90, 90, *[None] * 11))
    assert found == ["pending", "pending", "raised!", *["raised"] * 9, "cleared!", "ok"]


@pytest.mark.parametrize(
    ("statistic", "threshold", "expected"),
    [
        ("raw", 3, "ok"),
        ("raw", 2, "raised!"),
        ("average", 4, "raised!"),
        ("average", 5, "ok"),
        ("maximum", 8, "raised!"),
        ("minimum", 1, "raised!"),
        ("minimum", 2, "ok"),
        ("sum", 13, "raised!"),
        ("sum", 14, "ok"),
    ],
)
def test_statistics_cover_the_whole_period(statistic: str, threshold: float, expected: str) -> None:
    rule = Rule(
        name="r", figure="broker_disk_usage", comparison=">", threshold=threshold,
        statistic=statistic, period=3, periods=1,
    )  # fmt: skip
    assert states(rule, disk(2, 9, 3)) == ["ok", "ok", expected]


def test_rules_apply_only_to_series_that_match_their_patterns() -> None:
    rule = Rule(
        name="r", figure="topic_messages_remained", comparison=">", threshold=0,
        where={"topic": "order*"},
    )  # fmt: skip
    assert rule.matches(("g", "orders")) and not rule.matches(("g", "bills"))
    assert rule.validation_error() is None
    wrong = Rule(name="r", figure="group_msgs", comparison=">", threshold=0, where={"topic": "*"})
    assert wrong.validation_error()[0] == "where"
    assert all(each.validation_error() is None for each in BUILT_IN_RULES.values())


@pytest.mark.parametrize(
    ("hours", "days", "clock", "expected"),
    [
        ("", [], "2026-01-05 03:00", True),
        ("08:00-18:00", [], "2026-01-05 17:59", True),
        ("08:00-18:00", [], "2026-01-05 18:00", False),
        ("22:00-06:00", [], "2026-01-05 05:59", True),
        ("22:00-06:00", [], "2026-01-05 12:00", False),
        ("", [1, 2], "2026-01-05 12:00", True),
        ("", [2], "2026-01-05 12:00", False),
    ],
)
def test_channels_are_silent_outside_their_hours(
    hours: str, days: list[int], clock: str, expected: bool
) -> None:
    channel = Channel(name="c", target=Log(), hours=hours, days=days)
    assert channel.should_notify("raised", "major", datetime.fromisoformat(clock)) is expected


def test_health_metrics_are_computed_from_two_readings() -> None:
    def reading_of(
        first: DescribeHealthResponse, *partitions: tuple[int | None, list[int]]
    ) -> Reading:
        found = [
            Partition(index, leader, [1, 2, 3], isr, [], 0)
            for index, (leader, isr) in enumerate(partitions)
        ]
        brokers = {1: broker()._replace(report=first), 2: broker(), 3: broker()}
        return Reading(0.0, 1, brokers, {"t": Topic("t", None, False, found)}, {})

    day = 86_400_000
    healthy = DescribeHealthResponse(deleted_segments=4)
    unhealthy = DescribeHealthResponse(
        failed_directories=1,
        deleted_segments=6,
        certificate_expires_ms=int(time.time()) * 1000 + day,
    )
    before = reading_of(healthy, (1, [1, 2, 3]), (1, [1, 2]))
    now = reading_of(unhealthy, (1, [1, 3]), (None, [1, 2]))
    found, _ = alarm_values(before, now, {})
    assert found["offline_partitions"] == {(): 1}
    assert found["partitions_without_complete_replica"] == {(): 0}
    wiped, _ = alarm_values(None, reading_of(healthy, (None, []), (None, [1])), {})
    assert wiped["partitions_without_complete_replica"] == {(): 1}
    assert found["under_replicated_partitions"] == {(): 2}
    assert found["in_sync_set_shrinks"] == {(): 1}
    assert found["failed_log_directories"] == {("1",): 1}  # the others provided no report
    assert found["segments_deleted_early"] == {("1",): 2}
    assert found["certificate_days_left"][("1",)] == pytest.approx(1, abs=0.1)
    again = reading_of(DescribeHealthResponse(deleted_segments=1), (1, [1, 3]), (None, [1, 2]))
    restarted, _ = alarm_values(now, again, {})
    assert restarted["segments_deleted_early"] == {("1",): 1}
    assert restarted["in_sync_set_shrinks"] == {(): 0}


class Mailbox:
    def __init__(self) -> None:
        self.mails: list[str] = []

    async def handle_DATA(self, server, session, envelope) -> str:
        self.mails.append(envelope.content.decode())
        return "250 OK"


class WebhookServer:
    """Webhook server that records POST bodies and responds with the given statuses."""

    def __init__(self, *statuses: str) -> None:
        self.statuses = list(statuses)
        self.posted: list[dict] = []

    async def __aenter__(self) -> "WebhookServer":
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.url = f"http://127.0.0.1:{self.server.sockets[0].getsockname()[1]}/hook?a=b"
        return self

    async def __aexit__(self, *_: object) -> None:
        self.server.close()

    async def _serve(self, reader, writer) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        length = int(head.lower().partition("content-length: ")[2].partition("\r")[0])
        self.posted.append(json.loads(await reader.readexactly(length)))
        response = self.statuses.pop(0) if self.statuses else "200 OK"
        writer.write(f"HTTP/1.1 {response}\r\nLocation: {self.url}\r\n\r\n".encode())
        writer.close()


def reading(controller: int) -> Reading:
    return Reading(0.0, controller, {1: broker(), 2: broker()}, {}, {})


async def minute(number: int, usage: float, *monitors: AlarmMonitor, controller: int = 1) -> None:
    for alarms in monitors:
        await alarms.on_minute(number * 60, disk(usage)[0], reading(controller))
        await alarms.notifier.wait()


def test_raising_and_clearing_each_notify_once_by_webhook_and_email() -> None:
    mailbox = Mailbox()
    post = Controller(mailbox, hostname="127.0.0.1", port=free_port())
    post.start()

    async def run() -> None:
        kept: dict = {}
        one, two = (AlarmMonitor(MemoryStore(kept, node), "c1", "") for node in (1, 2))
        async with WebhookServer("503 Not now", "302 Found") as hook:
            server = f"127.0.0.1:{post.server.sockets[0].getsockname()[1]}"
            mail = Mail(server, "kavka@example.com", ["ops@example.com"], "none")
            await one.channels.put("hook", Channel(name="hook", target=Webhook(hook.url)))
            await one.channels.put("mail", Channel(name="mail", target=mail))
            quiet = Channel(name="quiet", target=Webhook(hook.url), on_raise=False, on_clear=False)
            await one.channels.put("quiet", quiet)
            for number in range(1, 4):
                await minute(number, 91, one, two)
            assert [each["event"] for each in hook.posted] == ["raised"]
            # The first attempt gets a 503, and the retry a redirect, which must not be followed.
            await minute(4, 91, one, two)
            assert len(hook.posted) == 2
            # The evaluating broker is gone, and the other one is now the controller.
            await minute(5, 92, two, controller=2)
            await minute(6, 92, two, controller=2)
            assert [each["event"] for each in hook.posted] == ["raised"] * 3
            [alarm] = (await two.snapshot()).open
            assert alarm.state == "raised" and not alarm.due
            assert await two.acknowledge([id_of(alarm)], "alice")
            assert not await two.acknowledge(["other"], "alice")
            assert (await two.snapshot()).open[0].acknowledged_by == "alice"
            await minute(7, 50, two, one, controller=2)
            await minute(8, 50, two, one, controller=2)
            assert [each["event"] for each in hook.posted] == ["raised"] * 3 + ["cleared"]
            assert hook.posted[0]["series"] == {"broker": "1"}
            board = await one.snapshot()
            assert not board.open and [each.state for each in board.past] == ["cleared"]

    try:
        asyncio.run(run())
    finally:
        post.stop()
    assert len(mailbox.mails) == 2
    assert "Subject: [critical] Disk usage (broker 1)" in mailbox.mails[0]
    assert "Subject: [critical] Cleared: Disk usage (broker 1)" in mailbox.mails[1]


def test_alarms_are_evaluated_after_the_clock_is_set_back() -> None:
    async def run() -> None:
        alarms = AlarmMonitor(MemoryStore({}), "c1", "")
        await minute(1_000_000, 50, alarms)
        for number in range(1, 4):
            await minute(number, 91, alarms)
        assert [each.state for each in (await alarms.snapshot()).open] == ["raised"]

    asyncio.run(run())


def test_command_channels_get_the_notification_on_stdin_not_as_arguments(tmp_path) -> None:
    program = tmp_path / "notify"
    program.write_text(f"#!/bin/sh\ncat > {tmp_path}/output; echo $# >> {tmp_path}/output\n")
    program.chmod(0o700)

    async def run() -> None:
        await AlarmMonitor(MemoryStore({}), "c1", str(program)).test(
            Channel(name="c", target=Command())
        )
        with pytest.raises(DeliveryError, match="is not set on this broker"):
            await AlarmMonitor(MemoryStore({}), "c1", "").test(Channel(name="c", target=Command()))

    asyncio.run(run())
    message, arguments = (tmp_path / "output").read_text().rsplit("}", 1)
    assert json.loads(message + "}")["event"] == "test" and arguments.strip() == "0"
    alarm = SimpleNamespace(
        figure="topic_messages",
        key=("a\r\nBcc: b@example.com",),
        name="n",
        state="raised",
        cause="",
        value=1,
        rule="r",
    )
    assert "Bcc" in summary_of(alarm, None)  # the email subject collapses it to one line


@pytest.mark.parametrize(
    "url",
    [
        "",
        "ftp://a/b",
        "http://",
        "http://a b/",
        "http://a/\r\nX: y",
        "https://u:p@a/",
        "http://a:x/",
    ],
)
def test_invalid_webhook_urls_are_rejected(url: str) -> None:
    assert Channel(name="c", target=Webhook(url)).validation_error()[0] == "target.url"
