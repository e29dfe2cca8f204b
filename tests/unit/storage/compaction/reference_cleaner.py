"""A plain log cleaner, which decodes every record and keeps the keys in a dict."""

from typing import NamedTuple

from kavka.protocol.records import legacy
from kavka.protocol.records.batch import (
    DELETE_HORIZON_MASK,
    BatchHeader,
    Record,
    iter_batches,
    iter_records,
    read_header,
)
from kavka.protocol.records.control import read_end_txn_marker
from kavka.storage.compaction.record_filter import emptied_batch
from kavka.storage.compaction.transactions import CleanedTransactions
from kavka.storage.log.txn_index import decode_entries

LIMIT = 1 << 20


class Entry(NamedTuple):
    """A decoded batch or, without a header, a message set of an old format."""

    header: BatchHeader | None
    records: list[Record]
    marker: object = None


def decode(data):
    for at, size, magic in iter_batches(data):
        if magic < 2:
            yield Entry(None, [*legacy.read_records(data, at, size, magic, LIMIT)])
            continue
        header = read_header(data, at)
        records = [*iter_records(data, at, header, LIMIT)]
        marker = read_end_txn_marker(data, at, header) if header.is_control and records else None
        yield Entry(header._replace(batch_length=0, crc=0), records, marker)


class ReferencePass:
    """One pass of ``job`` over ``segments``, lists of entries by base offset."""

    def __init__(self, job, segments, most_keys, keeps_old_tombstones):
        self.job = job
        self.latest = {}
        self.keyless = 0
        self.purged_to = 0  # counts tombstones that were superseded too
        self.least_purged_to = 0  # does not
        self.end = self._map([e for each in segments.values() for e in each], most_keys)
        self.entries = []
        transactions = CleanedTransactions(decode_entries(job.aborted))
        for base, entries in segments.items():
            for entry in entries:
                if base >= self.end:
                    self.entries.append(entry)
                elif entry.header:
                    self.entries += self._clean_batch(entry, transactions)
                elif kept := self._kept(entry.records, keeps_old_tombstones(base)):
                    self.entries.append(Entry(None, kept))

    def _map(self, entries, most_keys):
        """Find the latest offset of each dirty key, and return the end of the range covered."""
        first = end = self.job.first_dirty
        transactions = CleanedTransactions(decode_entries(self.job.aborted))
        for header, records, marker in entries:
            if header and header.is_control:
                transactions.on_marker(header, marker)
            elif not header or (not transactions.on_data(header) and header.last_offset >= first):
                for offset, _, key, _, _ in records:
                    if key is not None and offset >= first:
                        if key not in self.latest and len(self.latest) == most_keys:
                            if header:
                                return max(end, first + 1, min(offset, header.last_offset))
                            return end
                        self.latest[key] = offset
                    if not header:
                        end = max(end, offset + 1)
            if header:
                end = max(end, header.next_offset)
        return self.job.first_uncleanable

    def _kept(self, records, keeps_tombstones):
        kept = []
        for record in records:
            is_latest = record.offset >= self.latest.get(record.key, -1)
            if record.offset >= self.end or record.offset == self.job.last_stable_offset - 1:
                kept.append(record)
            elif record.key is None:
                self.keyless += 1
            elif record.value is None and not keeps_tombstones:
                self.purged_to = max(self.purged_to, record.offset + 1)
                if is_latest:
                    self.least_purged_to = max(self.least_purged_to, record.offset + 1)
            elif is_latest:
                kept.append(record)
        return kept

    def _clean_batch(self, entry, transactions):
        job, (header, records, marker) = self.job, entry
        horizon = header.delete_horizon
        keeps_deletes = horizon is None or job.now_ms - job.hold_ms < horizon
        must_stay = header.next_offset == job.first_uncleanable or any(
            (each.producer_id, each.last_offset) == (header.producer_id, header.last_offset)
            for each in job.producers
        )
        kept, has_deletes = records, False
        if header.is_control:
            if transactions.on_marker(header, marker)[0] and header.base_offset < self.end:
                has_deletes = True
                if not (keeps_deletes or must_stay):
                    kept = []
                    self.purged_to = self.least_purged_to = header.next_offset
        elif transactions.on_data(header):
            reaches_marker = transactions.abort_offset(header) < job.first_uncleanable
            kept = [] if reaches_marker else self._kept(records, keeps_tombstones=True)
            has_deletes = any(each.value is None for each in kept)
        elif header.base_offset < self.end:
            kept = self._kept(records, keeps_deletes)
            has_deletes = any(each.value is None for each in kept)
        if not kept:
            return [*decode(emptied_batch(header))] if must_stay else []
        if has_deletes and horizon is None and header.last_offset < self.end:
            header = header._replace(
                attributes=header.attributes | DELETE_HORIZON_MASK,
                first_timestamp=job.now_ms + job.delete_retention_ms,
            )
        elif kept == records:
            return [entry]
        largest = max(-1, *(each.timestamp for each in kept))
        return [
            Entry(header._replace(records_count=len(kept), max_timestamp=largest), kept, marker)
        ]
