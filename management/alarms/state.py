"""Storage of the alarm state, which the web consoles of all brokers share.

The state is a single value in the metadata store. While a console cannot write to the store, it
keeps its changes in memory, and writes them when the store is available again. An alarm that was
raised during the outage is therefore not lost, and neither are its unsent notifications.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from kavka.management.alarms import outbox
from kavka.management.alarms.evaluation import Alarm, within_limit
from kavka.management.store import Store
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30003_write_management_data import NEW
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.management.any_broker import AnyBroker

log = get_logger("kavka.alarms")

_KEY: Final = "now"


class AlarmSnapshot(msgspec.Struct, frozen=True):
    """Stored state of all open and recently cleared alarms."""

    broker: int  # broker whose console evaluates the rules
    minute: int
    open: list[Alarm] = []
    past: list[Alarm] = []

    @property
    def alarms(self) -> list[Alarm]:
        """The cleared alarms, oldest first, and then the open ones."""
        return [*reversed(self.past), *self.open]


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
        await self.update(
            lambda snapshot: msgspec.structs.replace(
                snapshot,
                open=list(map(change, snapshot.open)),
                past=list(map(change, snapshot.past)),
            )
        )

    async def _current(self) -> _Versioned:
        stored = _Versioned(
            *await self._store.get_with_version(_KEY) or (AlarmSnapshot(-1, 0), NEW)
        )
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
                await self._store.put(_KEY, *new)
            except KafkaError as error:
                if error.code == ErrorCode.INVALID_UPDATE_VERSION:
                    return False
                log.warning("Failed to store the alarms, keeping them in memory: %s", error)
            else:
                self._unsaved = None
                return True
        self._unsaved = new
        return True


def _merged(stored: AlarmSnapshot, unsaved: AlarmSnapshot) -> AlarmSnapshot:
    """Return the ``stored`` snapshot, completed with what only ``unsaved`` knows.

    ``stored`` was written by another console while this console kept ``unsaved`` in memory.
    """
    alarms = outbox.merge(stored.alarms, unsaved.alarms)
    open_ = within_limit(each for each in alarms if each.state != "cleared")
    cleared = [each for each in alarms if each.state == "cleared"]
    past, _ = outbox.trim(cleared, stored.minute * 1000)
    return msgspec.structs.replace(stored, open=open_, past=past)
