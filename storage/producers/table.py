"""The producer entries of one partition, most of which may belong to producers that are gone.

Each short-lived idempotent producer leaves an entry for a day. Once there are many, the older ones
are packed into pages, in the format of a snapshot. A snapshot then encodes only the active entries,
a view of the whole table takes one step per page, and expiry skips the pages that are too young.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, repeat
from math import inf
from typing import Final

from kavka.storage.producers.entry import ROW, PackedEntry, ProducerEntry, save_entries, save_packed

ACTIVE_ENTRIES: Final = 1_024  # from this number on, a new producer displaces older ones
PAGE_ENTRIES: Final = 128


class _Page:
    """Packed entries. A change replaces the values, because views of the table share them."""

    __slots__ = ("histories", "ids", "oldest_ms", "rows")

    def __init__(self) -> None:
        self.ids: tuple[int, ...] = ()
        self.rows = b""
        self.histories: tuple[bytes, ...] = ()
        self.oldest_ms = inf  # no entry's timestamp is lower

    def get(self, producer_id: int) -> ProducerEntry:
        slot = self.ids.index(producer_id)
        start = slot * ROW.size
        return ProducerEntry.unpack(self.rows[start : start + ROW.size], self.histories[slot])

    def rows_with(self, newer: Mapping[int, ProducerEntry]) -> bytes:
        """Return the rows, with the entries in ``newer`` in place of their packed copies."""
        rows = bytearray(self.rows)
        size = ROW.size
        for slot, entry in enumerate(map(newer.get, self.ids)):
            if entry is not None:
                start = slot * size
                rows[start : start + size] = entry.pack_row()
        return bytes(rows)

    def extend(self, entries: Sequence[PackedEntry]) -> None:
        ids, timestamps, _, rows, histories = zip(*entries, strict=True)
        self.ids += ids
        self.rows += b"".join(rows)
        self.histories += histories
        self.oldest_ms = min(self.oldest_ms, *timestamps)

    def update(self, entries: Sequence[ProducerEntry]) -> None:
        rows = bytearray(self.rows)
        histories = [*self.histories]
        for entry in entries:
            slot = self.ids.index(entry.producer_id)
            start = slot * ROW.size
            rows[start : start + ROW.size] = entry.pack_row()
            histories[slot] = entry.pack_history()
        self.rows = bytes(rows)
        self.histories = tuple(histories)
        self.oldest_ms = min(self.oldest_ms, *[entry.last_timestamp for entry in entries])

    def remove(self, producer_id: int) -> None:
        slot = self.ids.index(producer_id)
        start = slot * ROW.size
        self.ids = self.ids[:slot] + self.ids[slot + 1 :]
        self.rows = self.rows[:start] + self.rows[start + ROW.size :]
        self.histories = self.histories[:slot] + self.histories[slot + 1 :]


class ProducerTable:
    """Entries by producer id, in the order in which they were added."""

    __slots__ = ("_page_of", "_pages", "_unpaged", "active")

    def __init__(self) -> None:
        self.active: dict[int, ProducerEntry] = {}
        """The entries that may be changed in place, until the next :meth:`add`.

        They take precedence over their copies in the pages. Only new producers displace them, so
        any number of long-lived producers stay here.
        """
        self._unpaged: dict[int, ProducerEntry] = {}  # the active entries that follow the pages
        self._pages: dict[_Page, None] = {}
        self._page_of: dict[int, _Page] = {}

    def __len__(self) -> int:
        return len(self._page_of) + len(self._unpaged)

    def __contains__(self, producer_id: int) -> bool:
        return producer_id in self.active or producer_id in self._page_of

    def __iter__(self) -> Iterator[int]:
        return chain(self._page_of, self._unpaged)

    def get(self, producer_id: int) -> ProducerEntry | None:
        """Return a producer's entry for reading, or None."""
        entry = self.active.get(producer_id)
        if entry is None and producer_id in self._page_of:
            return self._page_of[producer_id].get(producer_id)
        return entry

    def activate(self, producer_id: int) -> ProducerEntry | None:
        """Return a producer's entry for changing, or None."""
        entry = self.active.get(producer_id)
        if entry is None and producer_id in self._page_of:
            entry = self.active[producer_id] = self._page_of[producer_id].get(producer_id)
        return entry

    def add(self, entry: ProducerEntry) -> None:
        """Add an active entry, or replace its producer's."""
        if len(self.active) >= ACTIVE_ENTRIES:
            self._pack_oldest()
        self.active[entry.producer_id] = entry
        if entry.producer_id not in self._page_of:
            self._unpaged[entry.producer_id] = entry

    def load(self, entries: Iterable[PackedEntry]) -> Iterator[list[PackedEntry]]:
        """Fill an empty table in steps, and yield the entries of each step."""
        remaining = iter(entries)
        while step := [*islice(remaining, PAGE_ENTRIES)]:
            if len(step) == PAGE_ENTRIES:
                self._append_to_pages(step)
            else:
                for _, _, _, row, history in step:
                    self.add(ProducerEntry.unpack(row, history))
            yield step

    def remove(self, producer_id: int) -> None:
        """Remove a producer."""
        self.active.pop(producer_id, None)
        self._unpaged.pop(producer_id, None)
        if page := self._page_of.pop(producer_id, None):
            page.remove(producer_id)
            if not page.ids:
                del self._pages[page]

    def idle_since(self, time_ms: int, among: Iterable[int]) -> Iterator[ProducerEntry]:
        """Yield the entries of the ids ``among`` whose timestamp is at most ``time_ms``."""
        for producer_id in among:
            entry = self.active.get(producer_id)
            if entry is None:
                page = self._page_of.get(producer_id)
                if page is None or page.oldest_ms > time_ms:
                    continue
                entry = page.get(producer_id)
            if entry.last_timestamp <= time_ms:
                yield entry

    def rows(self) -> list[bytes]:
        """Return the present rows of all producers, page by page."""
        outdated = set(map(self._page_of.get, self.active))
        rows = [
            page.rows_with(self.active) if page in outdated else page.rows for page in self._pages
        ]
        rows.append(b"".join([entry.pack_row() for entry in self._unpaged.values()]))
        return rows

    def save(self) -> Iterator[bytes]:
        """Copy the state now, and return an iterator that encodes a savepoint in any thread."""
        active_ids = [*self.active]
        unpaged_ids = [*self._unpaged]
        saved_active = save_entries(self.active.values())
        rows = [page.rows for page in self._pages]
        histories = [page.histories for page in self._pages]

        def encode() -> Iterator[bytes]:
            active = dict(zip(active_ids, saved_active, strict=True))
            yield from map(save_packed, rows, histories, repeat(active))
            yield b"".join([active[producer_id] for producer_id in unpaged_ids])

        return encode()

    def _pack_oldest(self) -> None:
        oldest = [*islice(self.active.values(), PAGE_ENTRIES)]
        self._update_pages(oldest)
        if new := [entry.pack() for entry in oldest if entry.producer_id in self._unpaged]:
            self._append_to_pages(new)
        for entry in oldest:
            del self.active[entry.producer_id]
            self._unpaged.pop(entry.producer_id, None)

    def _append_to_pages(self, entries: Sequence[PackedEntry]) -> None:
        page = next(reversed(self._pages), None)
        if page is None or len(page.ids) + len(entries) > PAGE_ENTRIES:
            page = _Page()
            self._pages[page] = None
        page.extend(entries)
        self._page_of.update(zip(page.ids, repeat(page)))

    def _update_pages(self, entries: Iterable[ProducerEntry]) -> None:
        """Bring the packed copies of ``entries`` up to date, for those that have one."""
        by_page: dict[_Page, list[ProducerEntry]] = {}
        for entry in entries:
            if page := self._page_of.get(entry.producer_id):
                by_page.setdefault(page, []).append(entry)
        for page, changed in by_page.items():
            page.update(changed)
