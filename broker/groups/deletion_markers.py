"""Records that let the next coordinator finish removing the offsets of deleted topics.

A marker says that all earlier offsets of some topics in its log are void. That stays true, so a
marker is never withdrawn, and reading it needs no metadata. A recreated topic's offsets come later.

A marker is the tombstone of an offset that never existed. Kafka and older releases therefore ignore
it, and compaction removes it. Its key has these fields:

* group: ``__deleted_topics``;
* topic: ``deleted:`` and comma-separated names. No topic has a colon in its name, so deleting a
  client's offset never writes a marker;
* partition: the number of partitions that each of those topics had.

A coordinator that misses a deletion writes no marker. An offset with the id of a deleted topic
therefore counts as one too, for its partition, and includes itself.
"""

from collections.abc import Callable, Iterable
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
    """A collector of the markers in one log, and of the offsets that they may concern."""

    def __init__(self) -> None:
        self._positions: dict[str, dict[int, int]] = {}  # by topic name and partition count
        # the position of the last offset record, by partition and topic id
        self._last_offsets: dict[tuple[TopicPartition, bytes], int] = {}

    def read_offset(self, partition: TopicPartition, topic_id: bytes, position: int) -> None:
        """Take note of an offset record."""
        key = partition, topic_id
        if position > self._last_offsets.get(key, -1):
            self._last_offsets[key] = position

    def read_tombstone(self, key: OffsetKey, position: int) -> None:
        """Take note of a tombstone, which may be a marker. Tombstones must come in log order."""
        listed, count = key.partition
        if key.group == GROUP_ID and listed.startswith(_PREFIX):
            for name in listed.removeprefix(_PREFIX).split(","):
                self._positions.setdefault(name, {})[count] = position

    def add_to(
        self, deletions: dict[TopicPartition, int], is_deleted: Callable[[bytes], bool]
    ) -> None:
        """Enter the position of the latest deletion for each partition that still has offsets.

        ``is_deleted`` says whether a topic id is known to have been deleted.
        """
        for (partition, topic_id), last in self._last_offsets.items():
            markers = self._positions.get(partition.topic, {})
            positions = [at for count, at in markers.items() if partition.partition < count]
            if is_deleted(topic_id):
                positions.append(last + 1)
            if positions:
                deletions[partition] = max(deletions.get(partition, 0), *positions)
