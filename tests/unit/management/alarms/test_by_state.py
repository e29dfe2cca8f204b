"""Each channel hears of each open alarm once, and a planned restart raises none."""

import asyncio
import json
from datetime import datetime, timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from kavka.management.alarms import heartbeat, monitor, notifier, outbox
from kavka.management.alarms.channels import Channel, Command, Log
from kavka.management.alarms.monitor import AlarmMonitor, id_of
from kavka.management.alarms.rules import Rule
from kavka.management.alarms.sending import DeliveryError
from kavka.management.metrics.values import values
from kavka.runtime.standing_problems import Kind
from kavka.wire_client import BrokerUnavailable
from tests.unit.management.outages import LOST, OUTAGE, FailingStore, reading

RULE = Rule(name="Many", figure="current_topics", comparison=">", threshold=5, periods=1)
OFFICE = {"hours": "08:00-18:00", "days": [1, 2, 3, 4, 5]}
BOTH = ["raised", "cleared"]


class Consoles:
    """The consoles of two brokers, which evaluate at the same moment. It is Friday noon."""

    def __init__(self) -> None:
        self.now = datetime(2026, 1, 9, 12)
        self.kept: dict = {}
        self.sent: list = []
        self.heartbeats = 0
        self.broken: set[str] = set()
        self.restart()
        asyncio.run(self.first.rule_store.put("many", RULE))
        asyncio.run(self.first.heartbeats.put(heartbeat.KEY, heartbeat.Heartbeat("unused")))

    def restart(self) -> None:
        self.first, self.second = (
            AlarmMonitor(FailingStore(self.kept, n), "c", "") for n in (1, 2)
        )

    def channel(self, name: str = "a", **fields) -> None:
        asyncio.run(self.first.channels.put(name, Channel(name=name, target=Command(), **fields)))

    def stop(self, **seconds_ago: int) -> None:
        """Record a planned stop of broker 2."""
        stop = {f"{k}_ms": int(self.now.timestamp() - s) * 1000 for k, s in seconds_ago.items()}
        self.kept["planned-stops", "2"] = json.dumps(stop).encode(), 0

    def minute(self, topics=1, hours=0, second_reports=True, deleted=0, **state) -> None:
        self.now += timedelta(hours=hours, minutes=1)
        now = reading(**state)._replace(at=self.now.timestamp())
        if now.brokers[2]:
            now.brokers[2].report.deleted_segments = deleted
        if not second_reports:
            now = now._replace(registered=frozenset(now.brokers))
            now.brokers[2] = now.brokers[2] and now.brokers[2]._replace(report=None)
        metrics = values(None, now) | {"current_topics": {(): topics}}

        async def evaluate(console: AlarmMonitor) -> None:
            await console.on_minute(int(now.at) - 60, metrics, now)

        async def run() -> None:
            await asyncio.gather(evaluate(self.first), evaluate(self.second))
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.gather(*tasks)

        asyncio.run(run())

    def events(self, rule: str = "many", channel: str = "a") -> list[str]:
        messages = (each for name, each in self.sent if (name, each.rule) == (channel, rule))
        return ["reminder" if each.reminder else each.event for each in messages]


@pytest.fixture
def consoles(monkeypatch) -> Consoles:
    found = Consoles()

    async def send(channel, message, command, recipients) -> None:
        await asyncio.sleep(0)
        if channel.name in found.broken:
            raise DeliveryError("404")
        found.sent.append((channel.name, message))

    async def ping(url: str) -> None:
        found.heartbeats += 1

    monkeypatch.setattr(notifier, "send", send)
    monkeypatch.setattr(monitor, "ping", ping)
    for module in (monitor, notifier):
        monkeypatch.setattr(module, "datetime", SimpleNamespace(now=lambda: found.now))
    return found


@pytest.mark.parametrize(
    ("friday", "saturday", "sunday", "on_monday"),
    [(1, 9, 9, ["raised"]), (9, 1, 1, ["cleared"]), (1, 9, 1, []), (9, 9, 9, [])],
)
def test_monday_brings_the_difference(consoles, friday, saturday, sunday, on_monday) -> None:
    consoles.channel(**OFFICE)
    consoles.minute(friday)
    consoles.sent.clear()
    consoles.minute(saturday, hours=24)
    consoles.minute(sunday, hours=24)
    assert not consoles.sent
    consoles.minute(sunday, hours=24)
    consoles.minute(sunday)
    assert consoles.events() == on_monday


def test_reminders_are_optional_and_end_with_an_acknowledgement(consoles) -> None:
    consoles.minute(9)
    consoles.channel(remind_hours=2)
    consoles.channel("plain")
    for _ in range(5):
        consoles.minute(9, hours=1)
    [alarm] = asyncio.run(consoles.first.snapshot()).open
    asyncio.run(consoles.first.acknowledge([id_of(alarm)], "alice"))
    consoles.minute(9, hours=3)
    consoles.minute(1)
    assert consoles.events() == ["raised", "reminder", "reminder", "cleared"]
    assert consoles.events(channel="plain") == BOTH


def test_an_alarm_of_an_older_release_is_resolved_and_not_repeated(consoles) -> None:
    consoles.channel()
    consoles.minute(9)
    data, version = consoles.kept["alarms", "now"]
    consoles.kept["alarms", "now"] = data.replace(b"notified_ms", b"dropped"), version
    consoles.restart()
    for topics in (9, 1):
        consoles.minute(topics)
    assert consoles.events() == BOTH


def test_one_console_sends_and_beats_during_and_after_an_outage(consoles) -> None:
    consoles.channel()
    consoles.minute(9)
    consoles.kept.update(OUTAGE)
    consoles.minute(9, zookeeper=LOST)
    del consoles.kept["outage", ""]
    consoles.minute(1)
    consoles.minute(1)
    assert consoles.events() == consoles.events("zookeeper-unreachable") == BOTH
    assert consoles.heartbeats == 4


def test_an_alarm_that_could_not_be_stored_clears_after_a_restart(consoles, tmp_path) -> None:
    async def restore() -> None:
        await consoles.first.restore(str(tmp_path))
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    consoles.channel()
    asyncio.run(restore())
    consoles.kept.update(OUTAGE)
    consoles.minute(9, zookeeper=LOST)
    del consoles.kept["outage", ""]
    for _ in range(2):
        consoles.restart()
        asyncio.run(restore())
        consoles.minute(1)
    assert consoles.events() == BOTH


@pytest.mark.parametrize(("broken", "heartbeats"), [("b", 5), ("ab", 2)])
def test_the_heartbeat_needs_one_working_channel(consoles, broken, heartbeats) -> None:
    consoles.channel("a")
    consoles.channel("b")
    consoles.channel("unused", enabled=False)
    asyncio.run(consoles.first.channels.put("log", Channel(name="log", target=Log())))
    consoles.broken = set(broken)
    for _ in range(5):
        consoles.minute(9)
    assert consoles.heartbeats == heartbeats
    consoles.broken = set()
    for _ in range(2):
        consoles.minute(9)
    assert consoles.heartbeats > heartbeats
    assert consoles.events("channel-failing") == ([] if "a" in broken else BOTH)


@pytest.mark.parametrize(
    ("stop", "quiet_minutes"),
    [
        pytest.param({}, 0, id="crash"),
        pytest.param({"stopped": -30}, 2, id="planned"),
        pytest.param({"stopped": 20, "started": 10}, 0, id="crash after a restart"),
        pytest.param({"stopped": -86_400}, 0, id="wrong clock"),
    ],
)
def test_only_a_planned_stop_gets_a_grace(consoles, stop, quiet_minutes) -> None:
    consoles.channel()
    if stop:
        consoles.stop(**stop)
    for _ in range(quiet_minutes):
        consoles.minute(second_is_up=False)
    assert not consoles.sent
    consoles.minute(second_is_up=False)
    texts = {each.rule: each.text for _, each in consoles.sent}
    assert "Broker down (broker 2); it " in texts["broker-down"]
    assert "1; topics: a.b; down: broker 2 [c@" in texts["offline-partitions"]


def test_a_channel_with_nothing_left_to_send_can_recover(consoles) -> None:
    consoles.channel()
    consoles.broken = {"a"}
    for topics in (9, 9, 9, 9, 1):
        consoles.minute(topics)
    consoles.minute(hours=25)
    consoles.broken, consoles.heartbeats = set(), 0
    for _ in range(3):
        consoles.minute()
    assert consoles.heartbeats and consoles.events("channel-failing") == BOTH


def test_a_redirected_channel_gets_the_open_alarms(consoles) -> None:
    consoles.channel()
    for _ in range(2):
        consoles.minute(9)
    asyncio.run(consoles.first.on_redirected("a"))
    consoles.minute(9)
    assert consoles.events() == ["raised", "raised"]


def test_only_a_further_subject_is_news(consoles) -> None:
    consoles.channel()
    for tokens in ("a", "ab", "abc", "b", "ab", None, "a", ""):
        if tokens is None:  # a new console that cannot read the tokens
            consoles.restart()
        source = AsyncMock(side_effect=[TimeoutError if tokens is None else list(tokens)] * 2)
        for console in (consoles.first, consoles.second):
            console.problems.sources[Kind.TOKEN_EXPIRING] = source
        consoles.minute()
    assert consoles.events("token-expiring") == ["raised", "reminder", "reminder", "cleared"]


@pytest.mark.parametrize("silence", ["second_is_up", "second_reports"])
def test_a_missed_report_does_not_hide_records_that_were_deleted_early(consoles, silence) -> None:
    consoles.channel()
    consoles.minute()
    consoles.minute(**{silence: False})
    for _ in range(20):
        consoles.minute(deleted=3)
    assert consoles.events("capacity-policy") == BOTH


def report_tokens(consoles: Consoles, details: list[str]) -> None:
    for console in (consoles.first, consoles.second):
        console.problems.sources[Kind.TOKEN_EXPIRING] = AsyncMock(return_value=details)
    consoles.minute()


@pytest.mark.parametrize(
    ("minutes", "messages"),
    [
        pytest.param([[f"t{n}"] for n in range(23)], 23, id="many in turn"),
        pytest.param([[c * 300 for c in names] for names in ("ab", "abc")], 2, id="beyond the cut"),
        pytest.param([["a: " + "x" * n, "b" * 300] for n in (300, 310)], 1, id="a moving cut"),
        pytest.param([[f"a: failed; id {n}"] for n in (1, 2)], 1, id="a semicolon"),
    ],
)
def test_subjects_are_recognized_in_any_cause(consoles, minutes, messages) -> None:
    consoles.channel()
    for details in (*minutes, minutes[-1]):
        report_tokens(consoles, details)
    assert len(consoles.events("token-expiring")) == messages


def test_a_subject_that_appears_during_a_delivery_is_still_sent(consoles) -> None:
    consoles.channel()
    report_tokens(consoles, ["a", "b"])
    [alarm] = asyncio.run(consoles.first.snapshot()).open
    slow = outbox.Unsent(alarm=replace(alarm, subjects=["a"]), channel="a", attempts=0)
    alarm = outbox.record_attempt(alarm, slow, "sent", 1)
    channels = asyncio.run(consoles.first.channels.all())
    assert "a" in outbox.enqueue_open(alarm, channels, {}, consoles.now, 2).due


def test_an_unavailable_broker_is_not_the_fault_of_a_channel(consoles, monkeypatch) -> None:
    consoles.channel()
    with monkeypatch.context() as patch:
        patch.setattr(monitor.ClusterName, "current", AsyncMock(side_effect=BrokerUnavailable("")))
        consoles.minute(9)
    assert not asyncio.run(consoles.first.snapshot()).failures
    consoles.minute(9)
    assert consoles.events() == ["raised"]


def test_only_a_responding_broker_is_blamed_for_unreported_health(consoles) -> None:
    consoles.channel()
    for _ in range(3):
        consoles.minute(second_is_up=False, second_reports=False)
    for _ in range(3):
        assert not consoles.events("health-unreported")
        consoles.minute(second_reports=False)
    assert "broker 2" in consoles.sent[-1][1].text
    consoles.minute()
    assert consoles.events("health-unreported") == BOTH


@pytest.mark.parametrize(
    ("other", "is_broken", "is_withheld"),
    [
        ({"days": [7]}, True, True),
        ({"level": "critical"}, True, True),
        ({"on_raise": False}, True, True),
        ({"level": "major"}, True, False),
        ({"days": [7]}, False, False),
    ],
)
def test_the_heartbeat_stops_if_nobody_hears_of_a_dead_pager(
    consoles, other, is_broken, is_withheld
) -> None:
    consoles.channel("pager", enabled=is_broken)
    consoles.channel("other", **other)
    consoles.broken = {"pager"}
    for _ in range(4):
        consoles.minute(9)
    assert consoles.heartbeats == (2 if is_withheld else 4)


@pytest.mark.parametrize(("failures", "events"), [(1, []), (4, BOTH)])
def test_a_heartbeat_that_keeps_failing_is_reported(
    consoles, monkeypatch, failures, events
) -> None:
    consoles.channel()
    results = [DeliveryError("404")] * failures + [None] * 3
    monkeypatch.setattr(monitor, "ping", AsyncMock(side_effect=results))
    for _ in results:
        consoles.minute()
    assert consoles.events("channel-failing") == events
    assert not events or "Heartbeat URL: 404" in consoles.sent[0][1].text
    assert not any("otherwise 0" in each.description for _, each in consoles.sent)


def test_a_deleted_heartbeat_raises_no_alarm(consoles, monkeypatch) -> None:
    consoles.channel()
    monkeypatch.setattr(monitor, "ping", AsyncMock(side_effect=DeliveryError("404")))
    for _ in range(3):
        consoles.minute()
    assert not consoles.sent
    asyncio.run(consoles.first.heartbeats.remove(heartbeat.KEY))
    consoles.minute()
    assert not consoles.sent
