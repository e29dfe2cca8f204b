"""Change tracking, so that a Fetch does not read its idle partitions.

The partitions outlive a request, in a fetch session or a repeated fetch (:mod:`.repeats`). One is
read if the request names it, if the purgatory was notified of it, or if it was not idle in the last
read. All are read when a *condition* changes that is not a partition's own, such as the ACLs.

All are also read from time to time. A follower needs that often, because it counts as caught up
only when its partition is read. For a consumer, it merely limits the harm of a missed notification.
"""

from collections.abc import Sequence
from typing import Final

from kavka.replication.partitions.partition import Partition
from kavka.replication.partitions.purgatory import KeyGroup, Purgatory

FOLLOWER_FULL_READ_SECONDS: Final = 0.25
FULL_READ_SECONDS: Final = 30.0
TRACKED_PARTITIONS_MIN: Final = 9


def is_wide(partitions: int) -> bool:
    """Return whether so many partitions are tracked faster than read, even if some are busy."""
    return partitions >= TRACKED_PARTITIONS_MIN


class FetchChanges[Entry]:
    """The entries that a client's next read must include."""

    __slots__ = (
        "_conditions",
        "_entries",
        "_full_read_at",
        "_interval",
        "_purgatory",
        "due",
        "group",
        "is_open",
    )

    def __init__(
        self,
        purgatory: Purgatory,
        entries: dict[Partition, Entry],
        conditions: object,
        now: float,
        *,
        is_follower: bool,
    ) -> None:
        """Start tracking, just after all ``entries`` have been read under ``conditions``."""
        self._purgatory = purgatory
        self._entries = entries
        self._conditions = conditions
        self._interval = FOLLOWER_FULL_READ_SECONDS if is_follower else FULL_READ_SECONDS
        self._full_read_at = now + self._interval
        self.is_open = True
        self.due: set[Entry] = set()
        self.group = KeyGroup(entries)
        purgatory.take_changes(self.group)

    def on_request(self, named: Sequence[Entry], now: float) -> None:
        """Make the entries due that a new request names, or all of them if it is time for that."""
        if self._purgatory.is_watched(self.group):
            self.close()  # two fetches would take each other's changes
        elif named and not is_wide(len(self._entries)):
            self.close()  # a narrow session is tracked only for its empty polls
        elif now >= self._full_read_at:
            self._full_read_at = now + self._interval
            self.due.update(self._entries.values())
        else:
            self.due.update(named)

    def on_read(self, conditions: object) -> None:
        """Make all entries due if the conditions differ from those of the last read."""
        if conditions != self._conditions:
            self._conditions = conditions
            self.due.update(self._entries.values())

    def is_quiet(self, conditions: object, now: float) -> bool:
        """Return whether a request that names no partition would have nothing to read."""
        if self.due or self.group.changed:
            return False
        return self.is_open and conditions == self._conditions and now < self._full_read_at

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
