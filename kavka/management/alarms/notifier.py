"""The sender of unsent alarm notifications.

Each channel has its own task, so a slow mail server does not delay a webhook. A recipient gets the
notifications about one series in the order of their events.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from datetime import datetime
from typing import Final, NamedTuple

from msgspec.structs import replace

from kavka.management.alarms import outbox
from kavka.management.alarms.channels import Channel, Mail, Notification
from kavka.management.alarms.outbox import Outcome, Unsent
from kavka.management.alarms.rules import urgency
from kavka.management.alarms.sending import DeliveryError, send
from kavka.management.alarms.state import (
    ERROR_CHARACTERS,
    AlarmSnapshot,
    AlarmState,
    ChannelFailure,
    ChannelResult,
)
from kavka.management.store import Store
from kavka.protocol.errors import KafkaError
from kavka.runtime.loggers import get_logger
from kavka.wire_client import BrokerUnavailable

log = get_logger("kavka.alarms")

_FAILURES_MAX: Final = 5  # in one round, after which a channel waits for the next evaluation
_WAIT_SECONDS_MAX: Final = 10.0  # a longer pause is left to a later evaluation


class _Pause(NamedTuple):
    """The time for which a channel's target has asked not to be called."""

    target: object
    end: float
    error: str


class Notifier:
    """The sender of one console's notifications. The event loop owns it."""

    def __init__(
        self,
        state: AlarmState,
        channels: Store[Channel],
        describe: Callable[[Unsent], Awaitable[Notification]],
        command: str,
    ) -> None:
        self._state = state
        self._channels = channels
        self._describe = describe
        self._command = command
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by channel
        self._requested: set[str] = set()  # channels that need another round
        self._skipped: Collection[object] = ()
        # By notification, the recipients who need no further attempt while others still do.
        self._finished: dict[object, frozenset[str]] = {}
        self._pauses: dict[str, _Pause] = {}  # by channel

    def start(self, snapshot: AlarmSnapshot, skipped: Collection[object]) -> None:
        """Start to try each unsent notification once, except those whose ID is in ``skipped``."""
        unsent = outbox.unsent(snapshot.alarms)
        ids = {each.id for each in unsent}
        self._finished = {id: done for id, done in self._finished.items() if id in ids}
        now = time.monotonic()
        self._pauses = {name: each for name, each in self._pauses.items() if each.end > now}
        self._skipped = skipped
        for name in {each.channel for each in unsent}:
            self._requested.add(name)
            if name not in self._tasks:
                self._tasks[name] = asyncio.get_running_loop().create_task(self._run(name))

    async def wait(self) -> None:
        """Wait until the attempts that have been started are over."""
        await asyncio.gather(*self._tasks.values())

    async def record_result(self, name: str, error: str | None, *, is_test: bool = False) -> None:
        """Record that a channel has delivered a message, or else the ``error`` of its attempt.

        A failed test raises no alarm, because its sender sees the error.
        """
        result = ChannelResult(int(time.time() * 1000), error and error[:ERROR_CHARACTERS])

        def change(snapshot: AlarmSnapshot) -> AlarmSnapshot:
            failures = dict(snapshot.failures)
            if result.error is None:
                failures.pop(name, None)
            elif not is_test:
                earlier = failures.get(name, ChannelFailure(0, ""))
                failures[name] = ChannelFailure(earlier.rounds + 1, result.error)
            return replace(snapshot, failures=failures, results={**snapshot.results, name: result})

        await self._state.update(change)

    async def _run(self, name: str) -> None:
        try:
            while name in self._requested:
                self._requested.remove(name)
                await self._round(name)
        except (KafkaError, BrokerUnavailable) as error:
            log.warning("Failed to record alarm delivery status: %s", error)
        except Exception:  # nobody awaits this task, and the next evaluation starts a new one
            log.exception("Alarm notification failed")
        finally:
            del self._tasks[name]

    async def _round(self, name: str) -> None:
        channel = await self._channels.get(name)
        queues: dict[object, list[Unsent]] = {}
        for each in outbox.unsent((await self._state.read()).alarms):
            if each.channel == name:
                queues.setdefault(each.alarm.series, []).append(each)
        errors: list[str | None] = []  # of each attempt; None if it was delivered
        # Notifications that keep failing go last, so that they cannot block new ones.
        for queue in sorted(
            queues.values(), key=lambda q: (q[0].attempts, urgency(q[0].alarm.level))
        ):
            if channel is None or not channel.enabled:
                for each in queue:
                    await self._record(each, "dropped")
            elif channel.is_active(datetime.now().astimezone()):
                errors += await self._send_in_order(channel, queue)
            if len(errors) - errors.count(None) >= _FAILURES_MAX:
                break
        if errors:
            await self.record_result(name, None if None in errors else errors[-1])

    async def _send_in_order(self, channel: Channel, queue: list[Unsent]) -> list[str | None]:
        """Send the notifications about one series. Return why each reached nobody, or None."""
        target = channel.target
        everyone = frozenset(target.recipients if isinstance(target, Mail) else [channel.name])
        behind: frozenset[str] = frozenset()  # recipients who still lack an earlier notification
        errors: list[str | None] = []
        for each in queue:
            if each.id in self._skipped:
                break
            finished = self._finished.get(each.id, frozenset())
            if recipients := everyone - finished - behind:
                error = await self._attempt(channel, each, recipients)
                finished |= recipients if error is None else error.finished
                self._finished[each.id] = finished
                errors.append(None if finished else str(error))
            if recipients or finished >= everyone:
                await self._record(each, "sent" if finished >= everyone else "failed")
            if finished >= everyone:
                self._finished.pop(each.id, None)  # it may become due again
            behind |= everyone - finished
        return errors

    async def _attempt(
        self, channel: Channel, unsent: Unsent, recipients: frozenset[str]
    ) -> DeliveryError | None:
        """Send a notification, and return the error if it did not reach all ``recipients``."""
        pause = self._pauses.get(unsent.channel)
        if pause is not None and pause.target == channel.target:
            seconds = pause.end - time.monotonic()
            if seconds > _WAIT_SECONDS_MAX:
                return DeliveryError(pause.error)  # so that a long pause is reported
            await asyncio.sleep(seconds)
        try:
            message = await self._describe(unsent)
            await send(channel, message, self._command, recipients=recipients)
        except DeliveryError as error:
            log.warning("Alarm notification failed: %s channel=%r", error, channel.name)
            if error.retry_after:
                end = time.monotonic() + error.retry_after
                self._pauses[unsent.channel] = _Pause(channel.target, end, str(error))
            return error
        except KafkaError, BrokerUnavailable:
            raise  # the broker has failed, not the channel
        except Exception as error:  # a channel that fails in this way must stop the heartbeat too
            log.exception("Alarm notification failed channel=%r", channel.name)
            return DeliveryError(type(error).__name__)
        return None

    async def _record(self, attempt: Unsent, outcome: Outcome) -> None:
        def change(snapshot: AlarmSnapshot) -> AlarmSnapshot:
            now_ms = snapshot.checked_ms
            return snapshot.map(lambda each: outbox.record_attempt(each, attempt, outcome, now_ms))

        await self._state.update(change)
        self._state.keep_unsaved()
