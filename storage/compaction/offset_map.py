"""The log cleaner's offset map: the latest offset of each key, in a fixed amount of memory.

Like Kafka's ``SkimpyOffsetMap``, it is a flat open-addressing table whose entries have one size:
a key's *name* and a relative offset. The name of a key of up to 15 bytes is the key itself, and
that of a longer key is its MD5 digest. Two long keys with the same digest would count as one, but
only deliberate collisions are known. A dict is faster, but holds at most a fifth of the keys, and
each further pass reads the whole clean part of the log again.

Python's own hash of a key selects its slot, and a one-byte *tag*. Probing reads only the tags,
so a key that is missing rarely needs a digest.

Unlike Kafka's, the map also keeps a one-byte *mark* for each offset, which says whether a later
record has superseded it. Marked records need no lookup, and their keys are not decoded again.
Marks take up to an eighth of the memory, which the relative offsets save.
"""

from collections.abc import Sequence
from math import isqrt
from operator import lt
from struct import Struct
from typing import Final

from kavka.runtime.platform import table_memory
from kavka.storage.compaction.record_filter import GOES, TOMBSTONE, BatchKeys

try:
    from _md5 import md5  # type: ignore[import-not-found]  # half the time of OpenSSL's at the size of a key
except ImportError:  # Python was built without _md5
    from hashlib import md5

LARGEST_MEMORY: Final = 2**31 - 1  # bytes; the same limit as Kafka's

KEYLESS: Final = 3  # one more mark; an offset without a record has the mark STAYS

_DIGEST_SIZE: Final = 16  # keys of this size are digested too, so that no key is another's name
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
        self._entry = Struct("=17pI" if is_narrow else "=17pQ")  # a name is stored with its size
        self._first = first
        self._last = -1  # the last offset of the latest batch
        self._marked = min(span, memory // 8) if is_narrow else 0  # offsets that have a mark
        slots = min((memory - self._marked) // (self._entry.size + 1), span * 2)
        self.slots = _prime_up_to(max(slots, _FEWEST_SLOTS))  # prime, so probing visits every slot
        self._most = max(1, min(int(self.slots * load), self.slots - 1))
        self._entries = table_memory(self.slots * self._entry.size)
        self._tags = table_memory(self.slots)  # 0 for a free slot
        self._marks = table_memory(self._marked)
        self.size = 0  # number of keys

    def put(self, batch: BatchKeys, base_offset: int, last_offset: int) -> int | None:
        """Add a batch's records. If the map fills up, return the first offset left out."""
        keys, deltas, nulls = batch
        start, span = base_offset - self._first, last_offset - base_offset + 1
        relatives: Sequence[int] = range(start, start + span)
        if len(deltas) != span or deltas != [*range(span)]:
            relatives = [start + delta for delta in deltas]
            if not all(map(lt, [-1, *deltas], [*deltas, span], strict=False)):
                self._marked = 0  # a producer's wrong offset could mark another record
        if base_offset <= self._last:
            self._marked = 0  # overlapping batches would share marks
        self._last = last_offset
        entries, tags, marks, slots = self._entries, self._tags, self._marks, self.slots
        read, write, width = self._entry.unpack_from, self._entry.pack_into, self._entry.size
        marked = self._marked
        for index in nulls:
            if 0 <= relatives[index] < marked:
                marks[relatives[index]] = KEYLESS if keys[index] is None else TOMBSTONE
        for key, relative in zip(keys, relatives):  # noqa: B905 (strict is slow for small batches)
            if key is None or relative < 0:
                continue
            name = key if len(key) < _DIGEST_SIZE else md5(key).digest()
            code = hash(key)
            slot, tag = code % slots, code & 0xFF or 1
            while found := tags[slot]:
                if found == tag:
                    stored, older = read(entries, slot * width)
                    if stored == name:
                        if older < marked:
                            marks[older] = GOES
                        break
                slot = (slot + tag) % slots
            else:
                if self.size >= self._most:
                    self._marked = min(marked, start)
                    return self._first + relative
                tags[slot] = tag
                self.size += 1
            write(entries, slot * width, name, relative)
        return None

    def superseded(self, keys: list[bytes | None], deltas: list[int], base: int) -> bytearray:
        """Return a mark for each record: ``GOES`` if the map has a later offset for its key."""
        tags, slots, marks = self._tags, self.slots, bytearray(len(keys))
        for index, key in enumerate(keys):
            code = hash(key)
            slot, tag = code % slots, code & 0xFF or 1
            while found := tags[slot]:
                if found == tag and key is not None:
                    stored, latest = self._entry.unpack_from(self._entries, slot * self._entry.size)
                    if stored == (key if len(key) < _DIGEST_SIZE else md5(key).digest()):
                        if base + deltas[index] < self._first + latest:
                            marks[index] = GOES
                        break
                slot = (slot + tag) % slots
        return marks

    def marks(self, base_offset: int, last_offset: int) -> bytes:
        """Return the marks of a batch, or nothing unless all its offsets have one."""
        start, last = base_offset - self._first, last_offset - self._first
        return self._marks[start : last + 1] if 0 <= start <= last < self._marked else b""

    @property
    def utilization(self) -> float:
        """The fraction of slots in use."""
        return self.size / self.slots


def _prime_up_to(limit: int) -> int:
    """Return the largest prime not above ``limit``, which must be at least 5."""
    candidate = limit if limit % 2 else limit - 1
    while any(candidate % divisor == 0 for divisor in range(3, isqrt(candidate) + 1, 2)):
        candidate -= 2
    return candidate
