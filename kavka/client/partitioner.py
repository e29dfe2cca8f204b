"""Default partitioner, compatible with the Java client's for records with a key."""

import random
import zlib
from bisect import bisect_right
from collections.abc import Callable, Sequence
from struct import unpack_from
from typing import Final

STICKY_BYTES: Final = 128 << 10
"""The amount of records without a key that a producer keeps together in one partition."""

_SEED: Final = 0x9747B28C
_M: Final = 0x5BD1E995
_FNV_BASIS: Final = 0x811C9DC5
_FNV_PRIME: Final = 0x01000193
_MASK: Final = 0xFFFFFFFF


def murmur2(data: bytes) -> int:
    """Return the 32-bit murmur2 hash that Kafka uses for keys."""
    size = len(data)
    value = _SEED ^ size
    words = size >> 2
    for word in unpack_from(f"<{words}I", data):
        word = word * _M & _MASK
        word = (word ^ word >> 24) * _M & _MASK
        value = value * _M & _MASK ^ word
    rest = data[words << 2 :]
    if rest:
        value = (value ^ int.from_bytes(rest, "little")) * _M & _MASK
    value = (value ^ value >> 13) * _M & _MASK
    return value ^ value >> 15


def _fnv1a(data: bytes) -> int:
    """Return the magnitude of the signed 32-bit FNV-1a hash, as librdkafka does."""
    value = _FNV_BASIS
    for byte in data:
        value = (value ^ byte) * _FNV_PRIME & _MASK
    return min(value, -value & _MASK)


_KEY_HASHES: Final[dict[str, Callable[[bytes], int]]] = {
    "murmur2": lambda key: murmur2(key) & 0x7FFFFFFF,
    "crc32": zlib.crc32,
    "fnv1a": _fnv1a,
}


class Partitioner:
    """Partitioner for one topic. Records without a key stick to one partition per batch."""

    def __init__(self, partitions: Sequence[int], key_hash: str = "murmur2") -> None:
        self._hash = _KEY_HASHES[key_hash]
        self.partitions = self._available = sorted(partitions)
        self._without_key = random.choice(partitions)
        self._turn = -1

    def update(self, partitions: Sequence[int], available: Sequence[int]) -> None:
        """Adopt new metadata. ``available`` are the partitions that have a leader."""
        self.partitions = sorted(partitions)
        self._available = sorted(available or partitions)

    @property
    def available_count(self) -> int:
        """The number of partitions that take records without a key."""
        return len(self._available)

    def next_in_turn(self) -> int:
        """Return each available partition in turn, like Kafka's ``RoundRobinPartitioner``."""
        self._turn += 1
        return self._available[self._turn % len(self._available)]

    def partition_of(self, key: bytes | None) -> int:
        """Return the partition for a record with this key."""
        if key is None:
            return self._without_key
        return self.partitions[self._hash(key) % len(self.partitions)]

    def next_batch(self) -> None:
        """Start a new batch in the next available partition. Random choices would skip some."""
        following = bisect_right(self._available, self._without_key)
        self._without_key = self._available[following % len(self._available)]
