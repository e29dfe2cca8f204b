"""The comparison of what a broker serves with a topic's ledger. Each check raises BrokenPromise."""

from math import inf
from typing import NamedTuple

from kavka.protocol.records.batch import Record
from tests.simulator.explorer.model import (
    NO_OFFSET,
    OFFSET_RETENTION,
    BrokenPromise,
    Ledger,
    Write,
)


class Content(NamedTuple):
    """The content that a replica serves."""

    offsets: dict[Write, int]
    hangs_from: float = inf  # the offset of a hanging transaction; later outcomes are unknown


def identify(ledger: Ledger, records: list[Record], now: float) -> dict[Write, int]:
    """Return the offset of each record's write. A record must be sent, unchanged and unique."""
    offsets = {}
    for record in records:
        write = ledger.writes.get(int(record.headers[0][1]))
        if write is None or (write.key, write.value) != (record.key, record.value):
            raise BrokenPromise(f"foreign record: {ledger.name} has {record}")
        if write in offsets and not write.may_be_duplicated(now):
            raise BrokenPromise(f"duplicate: {ledger.name} has {write} at {record.offset} again")
        offsets.pop(write, None)  # keeps the writes in the order of their latest copies
        offsets[write] = record.offset
    return offsets


def check_visible(ledger: Ledger, content: Content) -> None:
    """Check what a ``read_committed`` consumer gets, and learn which commits have succeeded."""
    for write, offset in content.offsets.items():
        if offset >= content.hangs_from:
            continue
        if not write.may_be_visible:
            raise BrokenPromise(f"aborted record: {ledger.name} serves {write}")
        if write.transaction and write.transaction.is_whole:
            write.transaction.committed = True


def check_same_offset(ledger: Ledger, write: Write, offset: int, now: float) -> None:
    """Check that a record is read or acknowledged at the offset that a client has seen before."""
    if write.offset in (None, offset) or write.may_be_lost or write.may_be_duplicated(now):
        return
    is_deleted = write.offset < ledger.deleted_before or now - write.sent_at >= ledger.retention
    if not is_deleted:  # or else a retry may have stored it again
        raise BrokenPromise(f"moved record: {ledger.name} has {write} at {offset}")


def check_complete(ledger: Ledger, content: Content, now: float) -> None:
    """Check that every promised record is at its offset, unless something was to delete it."""
    for write in ledger.writes.values():
        is_due = write.is_implied and write.offset is None and not write.may_be_lost
        is_missing = is_due and write not in content.offsets
        if is_missing and not may_be_deleted(ledger, write, 0, content, now):
            raise BrokenPromise(f"overtaken record: {ledger.name} lacks {write}")
        if not write.is_promised:
            continue
        if write in content.offsets:
            offset = content.offsets[write]
            # Of two copies, the broker may have acknowledged either.
            if offset != write.offset and not write.may_be_duplicated(now):
                raise BrokenPromise(f"moved record: {ledger.name} has {write} at {offset}")
        elif not may_be_deleted(ledger, write, write.offset, content, now):
            raise BrokenPromise(f"lost record: {ledger.name} lacks {write}")
        elif ledger.is_compacted:
            _check_not_revived(ledger, write, content)


def check_no_loss(ledger: Ledger, content: Content, now: float) -> None:
    """Check that not even a permitted loss has happened, for a topic that no alarm has named."""
    for write in ledger.writes.values():
        is_acknowledged = write.offset is not None and write.transaction is None
        is_expected = is_acknowledged and write.sent_at > ledger.since and write.missed_at == inf
        is_missing = is_expected and write not in content.offsets
        if is_missing and not may_be_deleted(ledger, write, write.offset, content, now):
            raise BrokenPromise(f"loss without an alarm: {ledger.name} lacks {write}")


def may_be_deleted(ledger: Ledger, write: Write, offset: int, content: Content, now: float) -> bool:
    """Return whether a request, retention or compaction explains a record's absence."""
    if offset < ledger.deleted_before or now - write.sent_at >= ledger.retention:
        return True
    if not ledger.is_compacted:
        return False
    for other in ledger.writes.values():
        if other.key != write.key or not other.may_be_visible:
            continue
        if content.offsets.get(other, -1) > offset:
            return True
        was_gone_before = other.missed_at <= write.sent_at
        may_be_later = other.offset is None or other.offset >= offset
        if ledger.may_be_expired_tombstone(other, now) and may_be_later and not was_gone_before:
            return True
    return False


def _check_not_revived(ledger: Ledger, removed: Write, content: Content) -> None:
    remaining = [at for each, at in content.offsets.items() if each.key == removed.key]
    if remaining and max(remaining) < removed.offset:
        raise BrokenPromise(f"revived key: {ledger.name} has {remaining} instead of {removed}")


def latest_values(
    ledger: Ledger, content: Content, start: int, ignored_keys: set[bytes]
) -> dict[object, int]:
    """Return what replicas must agree on from offset ``start``, although each compacts alone."""
    latest = {
        each.key if ledger.is_compacted else offset: each
        for each, offset in content.offsets.items()
        if offset >= start and each.key not in ignored_keys
    }
    return {key: each.serial for key, each in latest.items() if each.value is not None}


def check_position(ledger: Ledger, found: int, now: float) -> None:
    position = ledger.position
    position.expire(now)
    _check_offset(ledger, found, position.current | position.unconfirmed, "wrong offset")


def check_nothing_skipped(ledger: Ledger, committed: int) -> None:
    """Check that a group's offset covers no record that was sent after its latest commit."""
    if ledger.may_be_stale(committed):
        return
    for write in ledger.writes.values():
        if write.is_promised and write.sent_at > ledger.last_commit_at and write.offset < committed:
            raise BrokenPromise(f"offset skips a record: {ledger.name}@{committed} skips {write}")


def check_transactional_position(ledger: Ledger, found: int, now: float) -> None:
    allowed = {NO_OFFSET}
    for transaction, offset, sent_at in ledger.transactional_offsets:
        if transaction.is_whole and transaction.committed is False:
            continue
        if transaction.is_whole and transaction.committed:
            allowed.clear()
        allowed.add(offset)
        if now - sent_at >= OFFSET_RETENTION:
            allowed.add(NO_OFFSET)
    allowed |= ledger.late_transactional_offsets
    if ledger.may_have_lowered_offsets:
        allowed.update(range(max(allowed)))
    _check_offset(ledger, found, allowed, "wrong offset of a transaction")


def _check_offset(ledger: Ledger, found: int, allowed: set[int], promise: str) -> None:
    if found not in allowed:
        raise BrokenPromise(f"{promise}: {ledger.name} has {found}, and none of {sorted(allowed)}")
