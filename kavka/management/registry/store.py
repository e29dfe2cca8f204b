"""The storage interface of the registry, and an in-memory implementation for tests."""

from collections.abc import Hashable, Sequence
from typing import Protocol

from kavka.management.registry.errors import RegistryError
from kavka.management.registry.records import Record
from kavka.management.registry.state import DEFAULT_LEVEL, State


class Store(Protocol):
    """The log that holds the registry's records. Methods raise RegistryError.

    Other registries may read and write the same log.
    """

    state: State
    """The state built from the records read so far.

    It is replaced with a new object if the log has to be read again from the beginning.
    """

    is_loaded: bool
    """Whether ``state`` has caught up with the log at least once."""

    is_foreign: bool
    """Whether the log's last record was written by a registry that is not part of this cluster."""

    @property
    def position(self) -> Hashable:
        """The position up to which the log has been read, as an opaque value for :meth:`append`."""

    @property
    def has_unconfirmed_write(self) -> bool:
        """Whether a write that ``state`` lacks may still take effect, as far as is known."""

    async def sync(self) -> None:
        """Update ``state`` with all records whose write was acknowledged before this call.

        Calls to this method must not overlap.
        """

    async def fence_lost_write(self) -> None:
        """Keep an :meth:`append` whose request got no response from being stored later."""

    async def recall_ids(self) -> None:
        """Make ``state.highest_id`` cover the ids of records that the log has lost."""

    async def append(
        self, records: Sequence[Record], position: Hashable, *, take_over: bool = False
    ) -> bool:
        """Write records atomically, but only if the log still ends at ``position``.

        Returns False if the log ends elsewhere. Raises :class:`OutcomeUnknown` if the records may
        or may not have been written. If a registry outside this cluster uses the log, the write is
        rejected unless ``take_over`` is true.
        """

    def has_landed(self) -> bool:
        """Return whether :meth:`sync` has found the records of the last :meth:`append` in the
        log.
        """


class TemporaryFailure(RegistryError):
    """The log is unavailable for a reason that usually passes, such as a leader election."""


class OutcomeUnknown(Exception):
    """A write was interrupted, for example by a leader change, and may or may not be stored.

    It is safe to sync and then plan the write again.
    """


class MemoryStore:
    """A :class:`Store` that keeps the state only in memory, for test fixtures."""

    is_loaded = True
    is_foreign = False
    has_unconfirmed_write = False

    def __init__(self, default_level: str | None = None) -> None:
        self._default_level = default_level or DEFAULT_LEVEL
        self.state = State(default_level=self._default_level)
        self.position = 0

    def clear(self) -> None:
        self.state = State(default_level=self._default_level)
        self.position += 1

    async def sync(self) -> None:
        """Do nothing, because no other registry writes to this store."""

    async def fence_lost_write(self) -> None:
        """Do nothing, because every write is stored at once."""

    async def recall_ids(self) -> None:
        """Do nothing, because :meth:`clear` is meant to start the ids over."""

    async def append(
        self, records: Sequence[Record], position: Hashable, *, take_over: bool = False
    ) -> bool:
        if position != self.position:
            return False
        for each in records:
            self.state.apply(each)
        self.position += 1
        return True

    def has_landed(self) -> bool:
        return True
