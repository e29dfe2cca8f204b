"""Storage of the alarm state, which the web consoles of all brokers share.

The state is a single value in the metadata store. While a console cannot write to the store, it
keeps its changes in memory, and writes them when the store is available again. An alarm that was
raised during the outage is therefore not lost, and neither are its unsent notifications. Once
the console has sent such an alarm, a spare file also keeps it, so that it clears after a restart.
"""

import asyncio
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import msgspec

from kavka.client.diagnostics.standing import MEANINGS
from kavka.management.alarms import outbox
from kavka.management.alarms.channels import Channel
from kavka.management.alarms.evaluation import Alarm, within_limit
from kavka.management.alarms.spare_file import SpareFile
from kavka.management.store import Store
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30003_write_management_data import NEW
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import plain

if TYPE_CHECKING:
    from kavka.management.any_broker import AnyBroker

log = get_logger("kavka.alarms")

_KEY: Final = "now"
_FAILING_ROUNDS: Final = 2
ERROR_CHARACTERS: Final = 200

# Release 1.0.0 stored the alarms of these rules with this metric instead of their own.
_STAND_IN: Final = "setting_not_applied"
_METRIC_OF_RULE: Final = {
    kind.replace("_", "-"): kind.value for kind, each in MEANINGS.items() if not each.from_console
}


class ChannelFailure(msgspec.Struct, frozen=True):
    """The rounds of delivery in which a channel reached nobody, since it last did."""

    rounds: int
    error: str


class ChannelResult(msgspec.Struct, frozen=True):
    """Result of a channel's last delivery or test. ``error`` is null if it succeeded."""

    time_ms: int
    error: str | None


class HeartbeatResult(msgspec.Struct, frozen=True):
    """Result of the last heartbeat. ``repeated`` marks a failure that followed another one."""

    state: Literal["delivered", "failed", "withheld"]
    error: str | None = None
    repeated: bool = False


class AlarmSnapshot(msgspec.Struct, frozen=True):
    """Stored state of all open and recently cleared alarms."""

    broker: int  # broker whose console evaluates the rules
    minute: int
    open: list[Alarm] = []
    past: list[Alarm] = []
    failures: dict[str, ChannelFailure] = {}  # by channel
    results: dict[str, ChannelResult] = {}  # by channel
    heartbeat: HeartbeatResult | None = None  # has no time, which would cost a write every minute

    @property
    def checked_ms(self) -> int:
        """The end of the minute that was last evaluated."""
        return (self.minute + 60) * 1000

    def failing(self, channels: Mapping[str, Channel]) -> dict[str, str]:
        """Return the last error of each enabled channel that keeps failing."""
        return {
            name: each.error
            for name, each in self.failures.items()
            if each.rounds >= _FAILING_ROUNDS and name in channels and channels[name].enabled
        }

    @property
    def alarms(self) -> list[Alarm]:
        """The cleared alarms, oldest first, and then the open ones."""
        return [*reversed(self.past), *self.open]

    def with_results_of(self, channels: Container[str]) -> "AlarmSnapshot":
        """Return a copy that has the failures and results of only these channels."""
        return msgspec.structs.replace(
            self,
            failures={name: each for name, each in self.failures.items() if name in channels},
            results={name: each for name, each in self.results.items() if name in channels},
        )

    def map(self, change: Callable[[Alarm], Alarm]) -> "AlarmSnapshot":
        """Return a copy in which each alarm is replaced with ``change(alarm)``."""
        return msgspec.structs.replace(
            self, open=list(map(change, self.open)), past=list(map(change, self.past))
        )


class _Versioned(NamedTuple):
    snapshot: AlarmSnapshot
    version: int  # the version in the store that this snapshot is based on


class AlarmState:
    """Reader and writer of the snapshot of all alarms, which is kept in the metadata store.

    Methods raise KafkaError and BrokerUnavailable.
    """

    def __init__(self, brokers: "AnyBroker") -> None:
        self._store = Store(brokers, "alarms", AlarmSnapshot)
        self._unsaved: _Versioned | None = None
        self._updating = asyncio.Lock()
        self._spare: SpareFile | None = None

    async def restore(self, spare: SpareFile) -> bool:
        """Use ``spare`` from now on, and return whether an earlier process left changes in it."""
        self._spare = spare
        content = await asyncio.to_thread(spare.read)
        with suppress(msgspec.DecodeError):
            self._unsaved = msgspec.json.decode(content, type=_Versioned)
        self.keep_unsaved()
        return self._unsaved is not None

    def keep_unsaved(self) -> None:
        """Copy the changes that the metadata store lacks, if any, to the spare file."""
        if self._spare is not None:
            self._spare.replace(msgspec.json.encode(self._unsaved, enc_hook=plain))

    @property
    def is_reachable(self) -> bool:
        """Whether the metadata store responded to the last read."""
        return self._store.is_writable

    @property
    def is_shared(self) -> bool:
        """Whether all consoles see the same alarm snapshot as this one.

        This is false if the metadata store is unreachable, or if this console has unsaved changes.
        """
        return self.is_reachable and self._unsaved is None

    async def read(self) -> AlarmSnapshot:
        """Return the current snapshot."""
        return (await self._current()).snapshot

    async def update(
        self, change: Callable[[AlarmSnapshot], AlarmSnapshot]
    ) -> AlarmSnapshot | None:
        """Replace the snapshot with ``change(snapshot)``, retrying after a concurrent update.

        Return the new snapshot, or None if ``change`` changed nothing.
        """
        async with self._updating:
            while True:
                before, version = await self._current()
                after = change(before)
                is_saved = after == before and self._unsaved is None
                if is_saved or await self._write(_Versioned(after, version)):
                    return None if after == before else after

    async def update_alarms(self, change: Callable[[Alarm], Alarm]) -> None:
        """Replace each alarm with ``change(alarm)``, retrying after a concurrent update."""
        await self.update(lambda snapshot: snapshot.map(change))

    async def _current(self) -> _Versioned:
        snapshot, version = await self._store.get_with_version(_KEY) or (AlarmSnapshot(-1, 0), NEW)
        stored = _Versioned(snapshot.map(_as_loaded), version)
        unsaved = self._unsaved
        if unsaved is None:
            return stored
        if unsaved.version == stored.version:
            return unsaved
        return _Versioned(_merged(stored.snapshot, unsaved.snapshot), stored.version)

    async def _write(self, new: _Versioned) -> bool:
        """Write a snapshot to the metadata store, or keep it in memory if the write is impossible.

        Return False only if another console has updated the stored snapshot in the meantime.
        """
        if self._store.is_writable:
            try:
                await self._store.put(_KEY, new.snapshot, new.version)
            except KafkaError as error:
                if error.code == ErrorCode.INVALID_UPDATE_VERSION:
                    return False
                log.warning("Failed to store the alarms, keeping them in memory: %s", error)
            else:
                self._unsaved = None
                self.keep_unsaved()
                return True
        self._unsaved = new
        return True


def _as_loaded(alarm: Alarm) -> Alarm:
    if alarm.figure != _STAND_IN:
        return alarm
    return msgspec.structs.replace(alarm, figure=_METRIC_OF_RULE.get(alarm.rule, _STAND_IN))


def _merged(stored: AlarmSnapshot, unsaved: AlarmSnapshot) -> AlarmSnapshot:
    """Return the ``stored`` snapshot, completed with what only ``unsaved`` knows.

    ``stored`` was written by another console while this console kept ``unsaved`` in memory.
    """
    alarms = outbox.merge(stored.alarms, unsaved.alarms)
    open_ = within_limit(each for each in alarms if each.state != "cleared")
    cleared = [each for each in alarms if each.state == "cleared"]
    past, _ = outbox.trim(cleared, stored.minute * 1000)
    return msgspec.structs.replace(stored, open=open_, past=past)
