"""The alarm monitor, which evaluates the rules every minute and sends notifications.

Only one console in the cluster evaluates the rules, normally the console of the controller. Another
console takes over if that console's broker is down, or if the stored alarm state has not changed
for 150 seconds. The state is updated by compare-and-set, so each alarm is raised only once even if
two consoles compete. It includes the unsent notifications, so another console can send them after
a crash.

Without ZooKeeper, every console evaluates the rules for its own pages, and the running console with
the lowest broker ID sends the notifications. The others keep theirs, and send them if that console
stops, or has not reported them as sent after the outage. In doubt, a notification is sent twice.
"""

import hashlib
import time
from collections.abc import Callable, Collection
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.client.diagnostics.health_checks import current_reports
from kavka.management.alarms import outbox
from kavka.management.alarms.channels import Channel, Notification
from kavka.management.alarms.evaluation import Alarm, Evaluation, MetricWindow, evaluate
from kavka.management.alarms.facts import alarm_values, cause_of
from kavka.management.alarms.notifier import Notifier
from kavka.management.alarms.rules import BUILT_IN_RULES, Rule, with_built_in_texts
from kavka.management.alarms.sending import send
from kavka.management.alarms.state import AlarmSnapshot, AlarmState
from kavka.management.alarms.wording import series_of, summary_of
from kavka.management.metrics.health import facts_of
from kavka.management.store import Store
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30007_describe_health import ZooKeeperState
from kavka.runtime.loggers import get_logger
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.admin.statistics import Reading
    from kavka.management.any_broker import AnyBroker
    from kavka.management.metrics.values import Values

log = get_logger("kavka.alarms")

_MINUTE: Final = 60
_TAKEOVER_SECONDS: Final = 150.0
_ID_CHARACTERS: Final = 16
_MS: Final = 1000


class AlarmMonitor:
    """Alarm service of the management process. Methods raise KafkaError and BrokerUnavailable."""

    def __init__(self, brokers: "AnyBroker", cluster_id: str, command: str) -> None:
        """Create the monitor. ``command`` is the program that command channels run."""
        self.rule_store = Store(brokers, "alarm-rules", Rule)
        """Custom rules and modified built-in rules."""
        self.channels = Store(brokers, "channels", Channel)
        self._state = AlarmState(brokers)
        self._brokers = brokers
        self._cluster_id = cluster_id
        self._command = command
        self._window = MetricWindow()
        self._reading: Reading | None = None
        self._seen = -1, 0.0  # last seen minute of the snapshot, and when it was first seen
        self.notifier = Notifier(self._state, self.channels, self._notification, command)
        # The notifications that were last left to another console, and when that was.
        self._delegated: tuple[set[object], float] = set(), 0.0

    async def rules(self) -> dict[str, Rule]:
        """Return all rules by ID, including the built-in ones."""
        stored = await self.rule_store.all()
        # Skip rules that this version does not support; a newer console may have stored them.
        valid = {name: rule for name, rule in stored.items() if not rule.validation_error()}
        return {
            **BUILT_IN_RULES,
            **{name: with_built_in_texts(name, valid[name]) for name in valid},
        }

    async def snapshot(self) -> AlarmSnapshot:
        """Return the current state of all alarms."""
        return await self._state.read()

    async def acknowledge(self, ids: Collection[str], user: str) -> set[str]:
        """Mark raised alarms as acknowledged by ``user``, and return the IDs that were found."""
        found = set()

        def change(alarm: Alarm) -> Alarm:
            if id_of(alarm) not in ids or alarm.state != "raised":
                return alarm
            found.add(id_of(alarm))
            now = int(time.time() * _MS)
            return msgspec.structs.replace(alarm, acknowledged_by=user, acknowledged_ms=now)

        await self._state.update_alarms(change)
        return found

    async def test(self, channel: Channel) -> None:
        """Send a test notification. Raises DeliveryError."""
        text = "This is a test notification from Kavka"
        message = Notification(
            event="test", text=text, cluster=self._cluster_id, rule="", name="Test", level="info",
            figure="", series={}, value=0, threshold=None, description="", advice="",
            raised_ms=None, cleared_ms=None,
        )  # fmt: skip
        await send(channel, message, self._command)

    # -- evaluation -----------------------------------------------------------------------------

    async def on_minute(self, minute: int, values: "Values", reading: "Reading") -> None:
        """Record a minute's metrics, and evaluate the alarm rules if that is this console's job.

        Every broker has a console, but only one console in the cluster evaluates the rules.
        """
        try:
            await self._process_minute(minute, values, reading)
        except (KafkaError, BrokerUnavailable) as error:
            log.warning("Failed to evaluate the alarm rules this minute: %s", error)

    async def evaluate_now(self, values: "Values", reading: "Reading") -> None:
        """Evaluate the alarm rules now, without waiting for the end of the minute.

        Only the rules that raise an alarm as soon as their threshold is crossed are evaluated.
        """
        rules = await self.rules()
        now = time.time()
        minute = int(now // _MINUTE * _MINUTE)
        current, gaps = alarm_values(None, reading, values)
        causes = partial(cause_of, now=reading)
        window = MetricWindow()
        window.add(minute, current, rules.values(), gaps)

        def step(snapshot: AlarmSnapshot) -> tuple[Evaluation, int, int]:
            evaluation = evaluate(
                rules, snapshot.open, window, minute, early_ms=int(now * _MS), cause_of=causes
            )
            if not snapshot.minute:
                return evaluation, self._brokers.own.broker_id, minute - _MINUTE
            return evaluation, snapshot.broker, snapshot.minute

        await self._evaluate(step, reading)

    async def _process_minute(self, minute: int, values: "Values", reading: "Reading") -> None:
        rules = await self.rules()
        current, gaps = alarm_values(self._reading, reading, values)
        self._reading = reading
        causes = partial(cause_of, now=reading)
        self._window.add(minute, current, (rule for rule in rules.values() if rule.enabled), gaps)
        if not self._is_evaluator(await self._state.read(), reading):
            return

        def step(snapshot: AlarmSnapshot) -> tuple[Evaluation, int, int] | None:
            # If the snapshot is further ahead than this, the clock was set back, so evaluate
            # anyway.
            if 0 <= snapshot.minute - minute < _TAKEOVER_SECONDS:
                return None  # another console has evaluated this minute
            evaluation = evaluate(rules, snapshot.open, self._window, minute, cause_of=causes)
            return evaluation, self._brokers.own.broker_id, minute

        await self._evaluate(step, reading)

    async def _evaluate(
        self,
        step: Callable[[AlarmSnapshot], tuple[Evaluation, int, int] | None],
        reading: "Reading",
    ) -> None:
        """Evaluate the rules, store the new alarm snapshot, and start sending notifications.

        The function ``step`` does the evaluation. It takes the current snapshot and returns the
        result, with the broker ID and minute to store in the new snapshot. It returns None to leave
        the snapshot unchanged. If another console updates the snapshot concurrently, ``step`` is
        called again.
        """
        channels = await self.channels.all()
        given_up: list[outbox.Unsent] = []

        def change(snapshot: AlarmSnapshot) -> AlarmSnapshot:
            nonlocal given_up
            result, given_up = step(snapshot), []
            if result is None:
                return snapshot
            evaluation, broker, minute = result
            before = {alarm.series: alarm for alarm in snapshot.open}
            now = datetime.now().astimezone()
            changed = {
                each.series: outbox.enqueue(each, before.get(each.series), channels, now)
                for each in evaluation.changed
            }
            cleared = [alarm for alarm in changed.values() if alarm.state == "cleared"]
            open_ = [changed.get(alarm.series, alarm) for alarm in evaluation.open]
            past, given_up = outbox.trim([*cleared, *snapshot.past], minute * _MS)
            return AlarmSnapshot(broker, minute, open_, past)

        was_shared = self._state.is_shared
        after = await self._state.update(change)
        for each in given_up:
            summary = summary_of(each.alarm, None)
            log.error("Gave up on an alarm notification: %r channel=%r", summary, each.channel)
        if after is not None or not was_shared:
            self._notify(after or await self._state.read(), reading)

    def _is_evaluator(self, snapshot: AlarmSnapshot, reading: "Reading") -> bool:
        local_id = self._brokers.own.broker_id
        is_down = snapshot.broker in reading.brokers and reading.brokers[snapshot.broker] is None
        if not self._state.is_shared or not snapshot.minute or is_down:
            return True
        if local_id in (snapshot.broker, reading.controller):
            return True
        now = time.monotonic()
        if snapshot.minute != self._seen[0]:
            self._seen = snapshot.minute, now
        return now - self._seen[1] > _TAKEOVER_SECONDS

    def _other_consoles(self, reading: "Reading") -> dict[int, int]:
        """Return the state of each other broker's ZooKeeper connection, by broker ID.

        Only brokers that respond and whose console is running are included.
        """
        return {
            node: report.zookeeper
            for node, report in current_reports(facts_of(reading).reports).items()
            if report.has_console and node != self._brokers.own.broker_id
        }

    # -- notifications --------------------------------------------------------------------------

    def _notify(self, snapshot: AlarmSnapshot, reading: "Reading") -> None:
        """Start sending the unsent notifications, unless they are another console's to send."""
        others = self._other_consoles(reading)
        lower = [state for node, state in others.items() if node < self._brokers.own.broker_id]
        if not self._state.is_reachable:
            if ZooKeeperState.CONNECTED in others.values():
                return  # that console takes over, or this one sends after it has reconnected
            if ZooKeeperState.DISCONNECTED in lower:
                ids: set[object] = {each.id for each in outbox.unsent(snapshot.alarms)}
                self._delegated = ids, time.monotonic()
                return
        # The other console needs until its next evaluation to store what it has sent.
        ids, delegated_at = self._delegated
        is_awaited = bool(lower) and time.monotonic() - delegated_at < _TAKEOVER_SECONDS
        self.notifier.start(snapshot, ids if is_awaited else ())

    async def _notification(self, alarm: Alarm) -> Notification:
        rule = (await self.rules()).get(alarm.rule)
        return Notification(
            event=alarm.state,
            text=summary_of(alarm, rule),
            cluster=self._cluster_id,
            rule=alarm.rule,
            name=alarm.name,
            level=alarm.level,
            figure=alarm.figure,
            series=series_of(alarm),
            value=alarm.value,
            threshold=None if rule is None else rule.threshold,
            description="" if rule is None else rule.description,
            advice="" if rule is None else rule.advice,
            raised_ms=alarm.raised_ms,
            cleared_ms=alarm.cleared_ms,
        )


def id_of(alarm: Alarm) -> str:
    """Return the ID that identifies an open alarm in URLs."""
    text = "\0".join((alarm.rule, *alarm.key))
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:_ID_CHARACTERS]
