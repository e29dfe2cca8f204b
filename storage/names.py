"""Names of partition directories and of the files in them."""

import re
import zlib
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    import random

LOG_SUFFIX: Final = ".log"
INDEX_SUFFIX: Final = ".index"
TIME_INDEX_SUFFIX: Final = ".timeindex"
TXN_INDEX_SUFFIX: Final = ".txnindex"
TXN_CHECKSUM_SUFFIX: Final = ".txncrc"  # shows that the transaction index exists and is whole
SNAPSHOT_SUFFIX: Final = ".snapshot"
GAP_SUFFIX: Final = ".gap"  # holds the first offset of a valid gap before this segment
ABSENT_SUFFIX: Final = ".absent"  # earlier segments were lost; holds a bound for deleted_before
INDEX_SUFFIXES: Final = (INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX)

DELETED_SUFFIX: Final = ".deleted"  # deleted after file.delete.delay.ms
CLEANED_SUFFIX: Final = ".cleaned"  # a compacted segment that is being written
SWAP_SUFFIX: Final = ".swap"  # a complete compacted segment that is being swapped in
REPLACED_SUFFIX: Final = f".{0:032}-stray"  # of a log directory while a rebuilt copy takes its name
SHORTENED: Final = "~"  # no topic name has it; see replaced_directory

_MAX_NAME: Final = 255
_UNIQUE: Final = r"(.+)\.[0-9a-f]{32}-(delete|future|stray)"
_OFFSET_DIGITS: Final = 20
_SEGMENT_SUFFIXES: Final = frozenset(
    {LOG_SUFFIX, SNAPSHOT_SUFFIX, GAP_SUFFIX, ABSENT_SUFFIX, TXN_CHECKSUM_SUFFIX, *INDEX_SUFFIXES}
)


class DirectoryName(NamedTuple):
    """The parsed name of a partition directory."""

    topic_partition: TopicPartition
    kind: str  # "delete", "future", "stray", or "" for a live partition


def segment_file(base_offset: int, suffix: str) -> str:
    """Return a segment's file name, such as ``00000000000000000042.log`` for offset 42."""
    return f"{base_offset:020d}{suffix}"


def parse_segment_file(name: str) -> tuple[int, str] | None:
    """Return the base offset and suffix of a segment file name, or None for any other name."""
    digits, suffix = name[:_OFFSET_DIGITS], name[_OFFSET_DIGITS:]
    return (int(digits), suffix) if suffix in _SEGMENT_SUFFIXES and digits.isdecimal() else None


def split_suffix(name: str) -> tuple[str, str]:
    """Split off the last suffix: ``…42.log.deleted`` gives ``("…42.log", ".deleted")``."""
    stem, dot, suffix = name.rpartition(".")
    return (stem, dot + suffix) if dot else (name, "")


def deletion_directory(topic_partition: TopicPartition, rng: "random.Random") -> str:
    """Return ``<topic>-<partition>.<32 hex>-delete``, shortening the topic name if necessary."""
    return _unique_directory(topic_partition, rng, "delete")


def stray_directory(topic_partition: TopicPartition, rng: "random.Random") -> str:
    """Return ``<topic>-<partition>.<32 hex>-stray``, shortening the topic name if necessary."""
    return _unique_directory(topic_partition, rng, "stray")


def future_directory(topic_partition: TopicPartition, rng: "random.Random") -> str:
    """Return ``<topic>-<partition>.<32 hex>-future``, shortening the topic name if necessary."""
    return _unique_directory(topic_partition, rng, "future")


def _unique_directory(topic_partition: TopicPartition, rng: "random.Random", kind: str) -> str:
    suffix = f"-{topic_partition.partition}.{rng.getrandbits(128):032x}-{kind}"
    return topic_partition.topic[: _MAX_NAME - len(suffix)] + suffix


def replaced_directory(topic_partition: TopicPartition) -> str:
    """Return the name that a log has while a rebuilt copy takes its place.

    After a crash, the name must lead back to the partition. So a topic name that has to be
    shortened ends with :data:`SHORTENED` and its checksum.
    """
    topic = topic_partition.topic
    suffix = f"-{topic_partition.partition}{REPLACED_SUFFIX}"
    if len(topic + suffix) > _MAX_NAME:
        suffix = f"{SHORTENED}{zlib.crc32(topic.encode()):08x}{suffix}"
    return topic[: _MAX_NAME - len(suffix)] + suffix


def parse_directory(name: str) -> DirectoryName | None:
    """Parse the name of a partition directory; return None for any other name.

    The topic is everything before the last ``-``: partition 2 of ``a-1`` is stored in ``a-1-2``.
    """
    kind = ""
    unique = name.endswith(("-delete", "-future", "-stray")) and re.fullmatch(_UNIQUE, name)
    if unique:
        name, kind = unique[1], unique[2]
    topic, dash, partition = name.rpartition("-")
    if not dash or not topic or not (partition.isascii() and partition.isdigit()):
        return None
    if partition != str(int(partition)):  # a date, such as backup-2024-01
        return None
    return DirectoryName(TopicPartition(topic, int(partition)), kind)


def kind_of(name: str) -> str | None:
    """Return the ``kind`` of a partition directory's name, or None for any other name."""
    found = parse_directory(name)
    return None if found is None else found.kind
