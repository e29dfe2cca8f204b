"""Records that let the next coordinator finish removing the offsets of deleted topics.

A marker says that all earlier offsets of some topics in its log are void. That stays true, so a
marker is never withdrawn, and reading it needs no metadata. A recreated topic's offsets come later.

A marker is the tombstone of an offset that never existed. Kafka and older releases therefore ignore
it, and compaction removes it. Its key has these fields:

* group: ``__deleted_topics``;
* topic: ``deleted:`` and comma-separated names. No topic has a colon in its name, so deleting a
  client's offset never writes a marker;
* partition: the number of partitions that each of those topics had.
"""

from collections.abc import Iterable
from typing import Final

from kavka.broker.coordination.journal import KeyValue
from kavka.broker.groups.records import OffsetKey, offset_key
from kavka.protocol.topics import TopicPartition

GROUP_ID: Final = "__deleted_topics"
_PREFIX: Final = "deleted:"
_TOPICS_PER_MARKER: Final = 100  # so many of the longest names fit into a string field
_MARKERS_PER_BATCH: Final = 10


def batches(deleted: Iterable[TopicPartition]) -> list[list[KeyValue]]:
    """Return the markers for the partitions of deleted topics, divided into batches."""
    counts: dict[str, int] = {}
    for name, index in deleted:
        counts[name] = max(counts.get(name, 0), index + 1)
    names_by_count: dict[int, list[str]] = {}
    for name in sorted(counts):
        names_by_count.setdefault(counts[name], []).append(name)
    markers: list[KeyValue] = []
    for count, names in names_by_count.items():
        for at in range(0, len(names), _TOPICS_PER_MARKER):
            listed = _PREFIX + ",".join(names[at : at + _TOPICS_PER_MARKER])
            markers.append((offset_key(GROUP_ID, TopicPartition(listed, count)), None))
    starts = range(0, len(markers), _MARKERS_PER_BATCH)
    return [markers[at : at + _MARKERS_PER_BATCH] for at in starts]


class MarkerReader:
    """A collector of the markers in one log, and of the partitions that they may concern."""

    def __init__(self) -> None:
        self._positions: dict[str, dict[int, int]] = {}  # by topic name and partition count
        self._with_offsets: set[TopicPartition] = set()

    def read(self, key: OffsetKey, value: bytes | None, position: int) -> None:
        """Take note of an offset record or a tombstone. Tombstones must come in log order."""
        listed, count = key.partition
        if value is not None:
            self._with_offsets.add(key.partition)
        elif key.group == GROUP_ID and listed.startswith(_PREFIX):
            for name in listed.removeprefix(_PREFIX).split(","):
                self._positions.setdefault(name, {})[count] = position

    def add_to(self, deletions: dict[TopicPartition, int]) -> None:
        """Enter the position of the latest deletion for each partition that still has offsets."""
        if not self._positions:
            return
        for partition in self._with_offsets:
            for count, position in self._positions.get(partition.topic, {}).items():
                if partition.partition < count:
                    deletions[partition] = max(deletions.get(partition, 0), position)
