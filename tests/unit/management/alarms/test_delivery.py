"""Notifications that could not be sent are sent later, in order, by whichever console can."""

import asyncio
import threading
import time
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from kavka.client.admin.statistics import Reading
from kavka.management.alarms import monitor as monitor_module
from kavka.management.alarms import notifier
from kavka.management.alarms.channels import Channel, Log, Webhook
from kavka.management.alarms.monitor import AlarmMonitor
from kavka.management.alarms.rules import Rule
from tests.support.receivers import Hook, Mailbox, running_hook, running_mailbox
from tests.unit.management.outages import LOST, OUTAGE, FailingStore, reading

RULE = Rule(name="Many", figure="topic_messages", comparison=">", threshold=5, periods=1)
BOTH = ["raised", "cleared"]


@pytest.fixture
def hook() -> Iterator[Hook]:
    with running_hook() as server:
        yield server


@pytest.fixture
def mailbox() -> Iterator[Mailbox]:
    with running_mailbox() as server:
        yield server


class Consoles:
    """The alarm monitors of brokers 1 and 2, which share a store and a clock."""

    def __init__(self, **targets) -> None:
        self.kept: dict = {}
        self.monitors = {n: AlarmMonitor(FailingStore(self.kept, n), "c", "") for n in (1, 2)}
        self.seconds = 0
        asyncio.run(self.monitors[1].rule_store.put("many", RULE))
        for name, target in targets.items():
            self.save(name, Channel(name=name, target=target))

    def save(self, name: str, channel: Channel) -> None:
        asyncio.run(self.monitors[1].channels.put(name, channel))

    def minute(self, *values: int, nodes=(1,), outage: bool = False) -> None:
        """Let the running consoles evaluate a minute with one value per topic, and send."""
        self.seconds += 60
        self.kept.update(OUTAGE) if outage else self.kept.pop(("outage", ""), None)
        now = reading(zookeeper=LOST) if outage else reading()
        for node, broker in now.brokers.items():
            broker.report.has_console = node in nodes
        for node in nodes:
            asyncio.run(self.evaluate(node, values, now))

    async def evaluate(self, node: int, values: tuple[int, ...], now: Reading) -> None:
        metrics = {"topic_messages": {(f"t{index}",): each for index, each in enumerate(values)}}
        await self.monitors[node].on_minute(self.seconds, metrics, now)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


def events(hook: Hook, rule: str = "many") -> list[str]:
    return [each["event"] for each in hook.accepted if each["rule"] == rule]


def test_a_channel_that_was_down_gets_every_event_in_order(hook: Hook) -> None:
    consoles = Consoles(hook=Webhook(hook.url))
    hook.status = 503
    for value in (9, 1, 8, *[2] * 10):
        consoles.minute(value)
    hook.status = 204
    consoles.minute(2)
    consoles.minute(2)
    assert events(hook) == BOTH * 2
    assert [each["value"] for each in hook.accepted] == [9, 1, 8, 2]
    assert ["Cleared" in each["text"] for each in hook.accepted] == [False, True] * 2


def test_attempts_end_a_day_after_the_alarm_cleared(hook: Hook, caplog) -> None:
    consoles = Consoles(hook=Webhook(hook.url))
    hook.status = 503
    consoles.minute(9, 9)
    consoles.minute(1, 9)
    consoles.seconds += 25 * 3600
    hook.status = 204
    consoles.minute(1, 9)
    assert [each["series"] for each in hook.accepted] == [{"topic": "t1"}]
    assert "Gave up on an alarm notification: 'Cleared: Many (topic t0)" in caplog.text


def test_more_alarms_clear_at_once_than_the_history_holds(hook: Hook) -> None:
    consoles = Consoles()
    consoles.minute(*[9] * 110)
    consoles.save("hook", Channel(name="hook", target=Webhook(hook.url)))
    hook.status = 503
    consoles.minute(*[1] * 110)
    assert len(hook.requests) == 5  # a channel that is down is not flooded
    hook.status = 204
    consoles.minute(*[1] * 110)
    assert events(hook) == ["cleared"] * 110
    consoles.minute(*[1] * 110)
    assert len(asyncio.run(consoles.monitors[1].snapshot()).past) == 100


@pytest.mark.long
def test_the_logs_rate_limit_hides_no_notification(caplog) -> None:
    Consoles(log=Log()).minute(*[9] * 150)
    assert caplog.text.count("Many (topic") == 150


def test_disabling_a_channel_ends_the_attempts(hook: Hook) -> None:
    consoles = Consoles(hook=Webhook(hook.url))
    hook.status = 503
    consoles.minute(9)
    consoles.save("hook", Channel(name="hook", target=Webhook(hook.url), enabled=False))
    consoles.minute(9)
    assert len(hook.requests) == 1


@pytest.mark.parametrize("nodes", [(1, 2), (2, 1)])
@pytest.mark.parametrize("status", [204, 503])
def test_an_alarm_within_a_zookeeper_outage_is_sent_once(hook: Hook, nodes, status) -> None:
    consoles = Consoles(hook=Webhook(hook.url))
    consoles.minute(1, nodes=nodes)
    hook.status = status
    for value in (9, 1):
        consoles.minute(value, nodes=nodes, outage=True)
    hook.status = 204
    for _ in range(2):
        consoles.minute(1, nodes=nodes)
    assert events(hook) == events(hook, "zookeeper-unreachable") == BOTH


def test_another_console_sends_when_the_sender_stops_during_an_outage(hook: Hook) -> None:
    consoles = Consoles(hook=Webhook(hook.url))
    hook.status = 503
    for value in (9, 1):
        consoles.minute(value, nodes=(1, 2), outage=True)
    hook.status = 204
    consoles.minute(1, nodes=(2,), outage=True)
    assert events(hook) == BOTH


def test_what_was_left_to_a_silent_console_is_sent_after_the_outage(hook, monkeypatch) -> None:
    consoles = Consoles(hook=Webhook(hook.url))
    monkeypatch.setattr(monitor_module, "time", SimpleNamespace(monotonic=lambda: consoles.seconds))

    async def frozen(*_: object) -> None:
        pass

    consoles.monitors[1].on_minute = frozen
    for value in (9, 1):
        consoles.minute(value, nodes=(1, 2), outage=True)
    for _ in range(3):
        consoles.minute(1, nodes=(1, 2))
    assert events(hook) == events(hook, "zookeeper-unreachable") == BOTH


def test_only_a_deferred_recipient_gets_a_mail_again(mailbox: Mailbox, caplog) -> None:
    consoles = Consoles(mail=mailbox.target("ok@x.test", "later@x.test", "gone@x.test"))
    mailbox.refusals = {"later@x.test": "450 Greylisted", "gone@x.test": "550 No such user"}
    for value in (9, 9, 1):
        consoles.minute(value)
    assert "gone@x.test (550 No such user)" in caplog.text
    assert [mail.recipients for mail in mailbox.mails] == [["ok@x.test"]] * 2
    del mailbox.refusals["later@x.test"]
    for _ in range(2):
        consoles.minute(1)
    late = [(mail.recipients, "Cleared" in mail.text) for mail in mailbox.mails[2:]]
    assert late == [(["later@x.test"], False), (["later@x.test"], True)]


def test_a_slow_channel_does_not_delay_another(hook: Hook) -> None:
    with running_hook() as slow:
        consoles = Consoles(slow=Webhook(slow.url), hook=Webhook(hook.url))
        slow.may_respond.clear()
        evaluation = threading.Thread(target=consoles.minute, args=(9, 9))
        evaluation.start()
        try:
            hook.wait_for(2)
            assert len(slow.requests) <= 1
        finally:
            slow.may_respond.set()
            evaluation.join()


@pytest.mark.parametrize(
    ("value", "minutes"), [("170", 3), ("Fri, 01 Jan 2100 00:00:00 GMT", 15), ("soon", 1)]
)
def test_a_webhook_is_left_alone_until_its_retry_after(hook, monkeypatch, value, minutes) -> None:
    consoles = Consoles(hook=Webhook(hook.url))
    clock = SimpleNamespace(time=time.time, monotonic=lambda: consoles.seconds)
    monkeypatch.setattr(notifier, "time", clock, raising=False)
    hook.status = 429
    hook.headers = {"Retry-After": value}
    for _ in range(minutes):
        consoles.minute(9)
    assert len(hook.requests) == 1
    hook.status = 204
    consoles.minute(9)
    assert events(hook) == ["raised"]
