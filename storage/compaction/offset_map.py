"""The log cleaner's offset map: the latest offset of each key, in a fixed amount of memory.

Like Kafka's ``SkimpyOffsetMap``, it stores MD5 digests instead of keys. Each entry is a 16-byte
digest and a relative offset, in a flat open-addressing table. Two keys with the same digest would
count as one, but only deliberate collisions are known. A dict would need six times the memory, and
one object per key.

Python's own hash of a key selects its slot, and a one-byte *tag*. Probing reads only the tags,
so a key that is missing rarely needs a digest.

Unlike Kafka's, the map also keeps a one-byte *mark* for each offset, which says whether a later
record has superseded it. Marked records need no lookup, and a batch that stays or goes as a whole
is not decoded again. Marks take up to an eighth of the memory, which the relative offsets save.
"""

from collections.abc import Iterable
from math import isqrt
from mmap import ACCESS_COPY, mmap
from struct import Struct
from typing import Final

from kavka.storage.compaction.record_filter import RecordSpan

try:
    from _md5 import md5  # type: ignore[import-not-found]  # half the time of OpenSSL's at the size of a key
except ImportError:  # Python was built without _md5
    from hashlib import md5

LARGEST_MEMORY: Final = 2**31 - 1  # bytes; the same limit as Kafka's

LATEST: Final = 0  # the mark of a key's latest value, or of an offset without a record
SUPERSEDED: Final = 1
_INCOMPLETE: Final = 2  # a key's latest record is a tombstone, or a record has no key

_FEWEST_SLOTS: Final = 257  # a prime above every tag, because the tag is also the probing step


class OffsetMap:
    """A fixed-size hash table from each record key to its latest offset."""

    __slots__ = ("_entries", "_entry", "_first", "_last", "_marked", "_marks", "_most", "_tags",
                 "size", "slots")  # fmt: skip

    def __init__(self, memory: int, load: float, first: int, end: int) -> None:
        """Allocate up to ``memory`` bytes for the records from offset ``first`` up to ``end``.

        The map is full when the fraction ``load`` of its slots is in use.
        """
        memory, span = min(memory, LARGEST_MEMORY), end - first
        is_narrow = span < 2**31  # leaves room for any offset delta in the last batch
        self._entry = Struct("=16sI" if is_narrow else "=16sQ")
        self._first = first
        self._last = -1  # the last offset of the latest batch
        self._marked = min(span, memory // 8) if is_narrow else 0  # offsets that have a mark
        slots = min((memory - self._marked) // (self._entry.size + 1), span * 2)
        self.slots = _prime_up_to(max(slots, _FEWEST_SLOTS))  # prime, so probing visits every slot
        self._most = max(1, min(int(self.slots * load), self.slots - 1))
        self._entries = _zeros(self.slots * self._entry.size)
        self._tags = bytearray(self.slots)  # 0 for a free slot
        self._marks = _zeros(self._marked)
        self.size = 0  # number of keys

    def put(self, records: Iterable[RecordSpan], base_offset: int, last_offset: int) -> int | None:
        """Add a batch's records. If the map fills up, return the first offset left out."""
        if base_offset <= self._last:
            self._marked = 0  # overlapping batches would share marks
        self._last = last_offset
        entries, tags, marks, slots = self._entries, self._tags, self._marks, self.slots
        read, write, width = self._entry.unpack_from, self._entry.pack_into, self._entry.size
        first, previous = self._first, base_offset - 1
        for _, _, offset, _, key, has_value in records:
            if not previous < offset <= last_offset:
                self._marked = 0  # a producer's wrong offset could mark another record
            previous = offset
            relative = offset - first
            if relative < 0:
                continue
            if (key is None or not has_value) and relative < self._marked:
                marks[relative] = _INCOMPLETE
            if key is None:
                continue
            if self.size >= self._most:
                self._marked = min(self._marked, base_offset - first)
                return offset
            code, digest = hash(key), md5(key).digest()
            slot, tag = code % slots, code & 0xFF or 1
            while found := tags[slot]:
                if found == tag:
                    stored, older = read(entries, slot * width)
                    if stored == digest:
                        if older < self._marked:
                            marks[older] = SUPERSEDED
                        break
                slot = (slot + tag) % slots
            else:
                tags[slot] = tag
                self.size += 1
            write(entries, slot * width, digest, relative)
        return None

    def get(self, key: bytes) -> int:
        """Return the latest offset of ``key``, or -1 if it is not in the map."""
        tags, slots, code = self._tags, self.slots, hash(key)
        slot, tag = code % slots, code & 0xFF or 1
        while found := tags[slot]:
            if found == tag:
                stored, relative = self._entry.unpack_from(self._entries, slot * self._entry.size)
                if stored == md5(key).digest():
                    offset: int = self._first + relative
                    return offset
            slot = (slot + tag) % slots
        return -1

    def marks(self, base_offset: int, last_offset: int) -> bytes:
        """Return the marks of a batch, or nothing unless all its offsets have one."""
        start, last = base_offset - self._first, last_offset - self._first
        return self._marks[start : last + 1] if 0 <= start <= last < self._marked else b""

    @property
    def utilization(self) -> float:
        """The fraction of slots in use."""
        return self.size / self.slots


def _zeros(size: int) -> mmap:
    """Return a buffer whose pages use no memory until they are touched."""
    return mmap(-1, max(size, 1), access=ACCESS_COPY)


def _prime_up_to(limit: int) -> int:
    """Return the largest prime not above ``limit``, which must be at least 5."""
    candidate = limit if limit % 2 else limit - 1
    while any(candidate % divisor == 0 for divisor in range(3, isqrt(candidate) + 1, 2)):
        candidate -= 2
    return candidate
