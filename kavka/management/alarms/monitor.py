"""The alarm monitor, which evaluates the rules every minute and sends notifications.

Only one console in the cluster evaluates the rules, normally the console of the controller. Another
console takes over if that console's broker is down, or if the stored alarm state has not changed
for 150 seconds. The state is updated by compare-and-set, so each alarm is raised only once even if
two consoles compete. It includes the unsent notifications, so another console can send them after
a crash.

Without ZooKeeper, every console evaluates the rules for its own pages, and the running console with
the lowest broker ID sends the notifications. The others keep theirs, and send them if that console
stops, or has not reported them as sent after the outage. In doubt, a notification is sent twice.

The console that sends the notifications also calls the heartbeat URL.
"""

import asyncio
import hashlib
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from kavka.client.diagnostics.health_checks import current_reports
from kavka.management.alarms import heartbeat, outbox
from kavka.management.alarms.causes import Causes
from kavka.management.alarms.channels import Channel, Notification
from kavka.management.alarms.cluster_name import ClusterName
from kavka.management.alarms.console_problems import ConsoleProblems
from kavka.management.alarms.evaluation import Alarm, Evaluation, MetricWindow, evaluate
from kavka.management.alarms.facts import Gaps, alarm_values, as_baseline
from kavka.management.alarms.grace import PlannedStop, excused_series, removed_brokers
from kavka.management.alarms.notifier import Notifier
from kavka.management.alarms.rules import BUILT_IN_RULES, Rule, with_built_in_texts
from kavka.management.alarms.sending import DeliveryError, ping, send
from kavka.management.alarms.spare_file import SpareFile
from kavka.management.alarms.state import (
    ERROR_CHARACTERS,
    AlarmSnapshot,
    AlarmState,
    HeartbeatResult,
)
from kavka.management.alarms.wording import series_of, summary_of
from kavka.management.metrics.health import facts_of
from kavka.management.store import Store
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30007_describe_health import ZooKeeperState
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.admin.statistics import Reading
    from kavka.management.any_broker import AnyBroker
    from kavka.management.metrics.values import Key, Values

log = get_logger("kavka.alarms")

_MINUTE: Final = 60
_TAKEOVER_SECONDS: Final = 150.0
_ID_CHARACTERS: Final = 16
_MS: Final = 1000


class _Observation(NamedTuple):
    """The input of one evaluation."""

    values: "Values"
    gaps: Gaps
    causes: Causes
    excused: "set[tuple[str, Key]]"


class AlarmMonitor:
    """Alarm service of the management process. Methods raise KafkaError and BrokerUnavailable."""

    def __init__(self, brokers: "AnyBroker", cluster_id: str, command: str) -> None:
        """Create the monitor. ``command`` is the program that command channels run."""
        self.rule_store = Store(brokers, "alarm-rules", Rule, skips_invalid=True)
        """Custom rules and modified built-in rules."""
        self.channels = Store(brokers, "channels", Channel, skips_invalid=True)
        self.heartbeats = Store(brokers, "heartbeat", heartbeat.Heartbeat)
        self.problems = ConsoleProblems(brokers)
        self._stops = Store(brokers, "planned-stops", PlannedStop)
        self._state = AlarmState(brokers)
        self._brokers = brokers
        self._cluster_id = cluster_id
        self._name = ClusterName(cluster_id)
        self._command = command
        self._window = MetricWindow()
        self._reading: Reading | None = None
        self._seen = -1, 0.0  # last seen minute of the snapshot, and when it was first seen
        self.notifier = Notifier(self._state, self.channels, self._notification, command)
        # The notifications that were last left to another console, and when that was.
        self._delegated: tuple[set[object], float] = set(), 0.0
        self._undertaken: set[object] = set()  # what this console began to send without ZooKeeper
        self._saving: asyncio.Task[None] | None = None

    async def restore(self, directory: str) -> None:
        """Take up the alarms that an earlier process kept in the log ``directory``."""

        async def save() -> None:  # before another console raises the same alarms again
            with suppress(KafkaError, BrokerUnavailable):
                await self._state.update(lambda snapshot: snapshot)

        if await self._state.restore(SpareFile(directory)):
            self._saving = start_logged(save())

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

    async def on_redirected(self, channel: str) -> None:
        """Treat a channel whose destination has changed as a new channel."""
        others = (await self.channels.all()).keys() - {channel}
        await self._state.update(lambda snapshot: snapshot.with_results_of(others))
        await self._state.update_alarms(lambda alarm: outbox.forget_channel(alarm, channel))

    async def record_heartbeat(self, result: HeartbeatResult | None) -> None:
        """Store the result of the last heartbeat, or None after a change of its URL."""
        await self._state.update(lambda each: msgspec.structs.replace(each, heartbeat=result))

    async def test(self, channel: Channel) -> None:
        """Send a test notification. Raises DeliveryError."""
        text = "This is a test notification from Kavka"
        message = Notification(
            event="test", text=text, cluster=self._cluster_id, rule="", name="Test", level="info",
            figure="", series={}, value=0, threshold=None, description="", advice="",
            raised_ms=None, cleared_ms=None, cluster_name=await self._name.current(),
        )  # fmt: skip
        await send(channel, message, self._command)

    # -- evaluation -----------------------------------------------------------------------------

    async def on_minute(self, minute: int, values: "Values", reading: "Reading") -> None:
        """Record a minute's metrics, and evaluate the alarm rules if that is this console's job.

        A cluster can have several consoles, but only one of them evaluates the rules.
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
        seen = await self._observe(None, reading, values)
        window = MetricWindow()
        window.add(minute, seen.values, rules.values(), seen.gaps)

        def step(snapshot: AlarmSnapshot) -> tuple[Evaluation, int, int]:
            evaluation = evaluate(
                rules,
                snapshot.open,
                window,
                minute,
                early_ms=int(now * _MS),
                cause_of=seen.causes,
                excused=seen.excused,
            )
            if not snapshot.minute:
                return evaluation, self._brokers.own.broker_id, minute - _MINUTE
            return evaluation, snapshot.broker, snapshot.minute

        await self._evaluate(step, reading)

    async def _process_minute(self, minute: int, values: "Values", reading: "Reading") -> None:
        rules = await self.rules()
        before = self._reading
        self._reading = as_baseline(reading, before)
        seen = await self._observe(before, reading, values)
        enabled = (rule for rule in rules.values() if rule.enabled)
        self._window.add(minute, seen.values, enabled, seen.gaps)
        if not self._is_evaluator(await self._state.read(), reading):
            return

        def step(snapshot: AlarmSnapshot) -> tuple[Evaluation, int, int] | None:
            # If the snapshot is further ahead than this, the clock was set back, so evaluate
            # anyway.
            if 0 <= snapshot.minute - minute < _TAKEOVER_SECONDS:
                return None  # another console has evaluated this minute
            evaluation = evaluate(
                rules,
                snapshot.open,
                self._window,
                minute,
                cause_of=seen.causes,
                excused=seen.excused,
            )
            return evaluation, self._brokers.own.broker_id, minute

        if await self._evaluate(step, reading):
            await self._send_heartbeat()

    async def _observe(
        self, before: "Reading | None", reading: "Reading", values: "Values"
    ) -> _Observation:
        snapshot, channels, stops = await asyncio.gather(
            self._state.read(), self.channels.all(), self._stops.all()
        )
        errors = {channels[name].name: error for name, error in snapshot.failing(channels).items()}
        last = snapshot.heartbeat  # which outlives a deleted URL by one evaluation
        if last is not None and last.repeated and await self.heartbeats.get(heartbeat.KEY):
            errors[tr("Heartbeat URL")] = last.error or ""
        await self.problems.search(before, reading, errors)
        facts = facts_of(reading)._replace(console_problems=self.problems.current())
        current, gaps = alarm_values(before, reading, values, facts)
        for kind in self.problems.unknown:
            current[kind] = {}
        removed = removed_brokers(stops, reading)  # which do not count as down
        current["broker_alive"] = {
            key: 1.0 if key in removed else value
            for key, value in current.get("broker_alive", {}).items()
        }
        causes = Causes(before, reading, facts, stops)
        return _Observation(current, gaps, causes, excused_series(stops, reading))

    async def _evaluate(
        self,
        step: Callable[[AlarmSnapshot], tuple[Evaluation, int, int] | None],
        reading: "Reading",
    ) -> bool:
        """Evaluate the rules, store the new alarm snapshot, and start sending notifications.

        The function ``step`` does the evaluation. It takes the current snapshot and returns the
        result, with the broker ID and minute to store in the new snapshot. It returns None to leave
        the snapshot unchanged. If another console updates the snapshot concurrently, ``step`` is
        called again. Return whether this console has evaluated the rules and is the one to send.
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
            now_ms = (minute + _MINUTE) * _MS
            snapshot = snapshot.with_results_of(channels)
            busy = {each.channel for each in outbox.unsent(snapshot.alarms)}
            probes = {name: name not in busy for name in snapshot.failures}
            cleared = [
                outbox.enqueue_cleared(each, before[each.series], channels, now)
                for each in evaluation.changed
                if each.state == "cleared"
            ]
            open_ = [
                outbox.enqueue_open(each, channels, probes, now, now_ms) for each in evaluation.open
            ]
            past, given_up = outbox.trim([*cleared, *snapshot.past], minute * _MS)
            return msgspec.structs.replace(
                snapshot, broker=broker, minute=minute, open=open_, past=past
            )

        was_shared = self._state.is_shared
        after = await self._state.update(change)
        for each in given_up:
            summary = summary_of(each.alarm, None)
            log.error("Gave up on an alarm notification: %r channel=%r", summary, each.channel)
        if after is not None:
            return self._notify(after, reading)
        if not was_shared:
            self._resume_sending(await self._state.read(), reading)
        return False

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

    def _notify(self, snapshot: AlarmSnapshot, reading: "Reading") -> bool:
        """Start sending the unsent notifications. Return False if they are another console's."""
        others = self._other_consoles(reading)
        lower = [state for node, state in others.items() if node < self._brokers.own.broker_id]
        self._undertaken = set()
        if not self._state.is_reachable:
            if ZooKeeperState.CONNECTED in others.values():
                return False  # that console takes over, or this one sends after it has reconnected
            if ZooKeeperState.DISCONNECTED in lower:
                self._delegated = _unsent_ids(snapshot), time.monotonic()
                return False
            self._undertaken = _unsent_ids(snapshot)
        # The other console needs until its next evaluation to store what it has sent.
        ids, delegated_at = self._delegated
        is_awaited = bool(lower) and time.monotonic() - delegated_at < _TAKEOVER_SECONDS
        self.notifier.start(snapshot, ids if is_awaited else ())
        return True

    def _resume_sending(self, snapshot: AlarmSnapshot, reading: "Reading") -> None:
        """Send what is left from an outage. The console that has evaluated sends the rest."""
        if snapshot.broker == self._brokers.own.broker_id:
            self._notify(snapshot, reading)
        else:
            self.notifier.start(snapshot, _unsent_ids(snapshot) - self._undertaken)

    async def _send_heartbeat(self) -> None:
        target = await self.heartbeats.get(heartbeat.KEY)
        result = None if target is None else await self._try_heartbeat(target.url)
        if result != (await self._state.read()).heartbeat:
            await self.record_heartbeat(result)

    async def _try_heartbeat(self, url: str) -> HeartbeatResult:
        """Call the heartbeat URL, unless only its silence can report a failing channel."""
        channels = await self.channels.all()
        snapshot = await self._state.read()
        rule = (await self.rules())["channel-failing"]
        now = datetime.now().astimezone()
        if heartbeat.is_withheld(channels, snapshot.failing(channels), rule, now):
            log.warning("Withheld the heartbeat because no channel can report a failing channel")
            return HeartbeatResult("withheld")
        try:
            await ping(url)
        except DeliveryError as error:
            log.warning("Heartbeat failed: %s", error)
            has_failed = snapshot.heartbeat is not None and snapshot.heartbeat.state == "failed"
            return HeartbeatResult("failed", str(error)[:ERROR_CHARACTERS], repeated=has_failed)
        return HeartbeatResult("delivered")

    async def _notification(self, unsent: outbox.Unsent) -> Notification:
        alarm = unsent.alarm
        rule = (await self.rules()).get(alarm.rule)
        cluster_name = await self._name.current()
        summary = summary_of(alarm, rule)
        if unsent.is_reminder:
            summary = tr("Still open: %(alarm)s", alarm=summary)
        return Notification(
            event=alarm.state,
            text=f"{summary} [{cluster_name}]",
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
            cluster_name=cluster_name,
            reminder=unsent.is_reminder,
        )


def _unsent_ids(snapshot: AlarmSnapshot) -> set[object]:
    return {each.id for each in outbox.unsent(snapshot.alarms)}


def id_of(alarm: Alarm) -> str:
    """Return the ID that identifies an open alarm in URLs."""
    text = "\0".join((alarm.rule, *alarm.key))
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:_ID_CHARACTERS]
