"""Change tracking for fetch sessions, so that a Fetch costs nothing for its idle partitions.

A session's partition is read if the request names it, if the purgatory was notified of it, or if it
was not idle in the last read. Nobody notifies the purgatory of retention or of new ACLs, and a
follower counts as caught up only when its partition is read. So a request reads all partitions if
none has done that for :data:`FULL_READ_SECONDS`.
"""

from typing import Final, Generic, TypeVar

from kavka.replication.partitions.partition import Partition
from kavka.replication.partitions.purgatory import KeyGroup, Purgatory

FULL_READ_SECONDS: Final = 0.25

Entry = TypeVar("Entry")


class SessionChanges(Generic[Entry]):
    """The entries of a fetch session that its next read must include."""

    __slots__ = ("_entries", "_full_read_at", "_purgatory", "due", "group", "is_open")

    def __init__(self, purgatory: Purgatory, entries: dict[Partition, Entry], now: float) -> None:
        """Start tracking, just after all ``entries`` have been read."""
        self._purgatory = purgatory
        self._entries = entries
        self._full_read_at = now + FULL_READ_SECONDS
        self.is_open = True
        self.due: set[Entry] = set()
        self.group = KeyGroup(entries)
        purgatory.take_changes(self.group)

    def on_request(self, named: list[Entry], now: float) -> None:
        """Make the entries due that a new request names, or all of them if it is time for that."""
        if self._purgatory.is_watched(self.group):
            self.close()  # two fetches would take each other's changes
        elif now >= self._full_read_at:
            self._full_read_at = now + FULL_READ_SECONDS
            self.due.update(self._entries.values())
        else:
            self.due.update(named)

    def collect(self) -> list[Partition]:
        """Return the partitions that have changed since the last call, and make them due."""
        changed = self._purgatory.take_changes(self.group)
        for partition in changed:
            self.due.add(self._entries[partition])
            if partition.deleted:  # another object may take its place
                self.close()
        return changed

    def close(self) -> None:
        """Stop tracking. A fetch that waits for these changes is completed."""
        self.is_open = False
        self._purgatory.dissolve(self.group)
