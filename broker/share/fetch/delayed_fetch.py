"""The fetch of a ShareFetch request: waiting for records, acquiring them, and responding."""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Final, NamedTuple

from kavka.broker.fetch.conversion import INLINE_DECRYPTION_BYTES_MAX, verify_slice
from kavka.broker.fetch.min_bytes import MUST_READ, ByteCount
from kavka.broker.network.writer import memory_to_send
from kavka.broker.requests.deferred import run_in_background
from kavka.broker.requests.request import Part, Pending, Raw, Request
from kavka.broker.share.fetch.in_flight import AcquiredRange, Claim, InFlightRecords
from kavka.broker.share.fetch.manager import AcknowledgeResults, SharePartitionManager
from kavka.broker.share.fetch.partition import SharePartition
from kavka.broker.share.fetch.reader import ReadableBatches, without
from kavka.broker.share.fetch.response import LeaderHints, PartitionResult, encode_response
from kavka.broker.share.fetch.services import ShareFetchServices
from kavka.broker.share.fetch.sessions import SessionPartition, ShareSession, TopicIdPartition
from kavka.broker.statistics.missed_offsets import note_missed
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import iter_batches, read_header
from kavka.replication.partitions.purgatory import DelayedOperation
from kavka.runtime.loggers import get_logger
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice

log = get_logger("kavka.share")

SHARE_FETCH: Final = 78  # the API key

_READS_PER_TURN: Final = 8  # of one partition, while they find only aborted or removed records


class FetchLimits(NamedTuple):
    """The parameters of a request, capped by the broker and by quotas."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    max_records: int
    batch_size: int
    record_limit: bool
    charge: Callable[[Sequence[Part]], bool] | None
    """Function that charges records to the client's quotas, or None if no quota applies.

    The function returns False if the client is throttled.
    """


class DelayedShareFetch(DelayedOperation):
    """A ShareFetch request from its arrival to its response (Kafka's ``DelayedShareFetch``).

    Fetching starts once the acknowledgements in the request are stored. A waiting request is woken
    when new records arrive, when a member releases records, or when the start offset of a share
    partition advances and makes room for more in-flight records. While the response budget is
    exhausted, the request waits for memory without locking any record.
    """

    checked_just_before_parking = True

    def __init__(
        self,
        broker: ShareFetchServices,
        manager: SharePartitionManager,
        request: Request,
        session: ShareSession,
        limits: FetchLimits,
        *,
        is_full: bool,
    ) -> None:
        """Set up the fetch. With ``is_full``, the response also lists partitions without news."""
        super().__init__()
        self.pending = Pending()
        self._broker = broker
        self._manager = manager
        self._request = request
        self._session = session
        self._limits = limits
        self._is_full = is_full
        self._config = broker.group_configs.get(session.group_id)
        self._entries = session.rotated() if limits.max_records > 0 and limits.max_bytes > 0 else []
        self._acknowledged: AcknowledgeResults = {}
        self._results: dict[TopicIdPartition, PartitionResult] = {}
        self._watched: dict[Hashable, SharePartition] = {}
        self._unfinished: list[SharePartition] = []  # to be read again in the next turn
        self._count: ByteCount[SharePartition] | None = None  # set while min_bytes are lacking
        self._counted_in_round = -1  # of the purgatory
        self._budget = request.connection.response_budget
        self._memory = 0  # bytes that the acquired records occupy until they are sent
        self._lacks_memory = False
        session.interrupt = self._interrupt
        self.pending.on_disconnect(self._interrupt)

    def start(self, acknowledged: AcknowledgeResults) -> None:
        """Respond at once if possible, and otherwise enter the purgatory."""
        self._acknowledged = acknowledged
        may_wait = self._limits.max_wait_ms > 0
        if self._fetch(may_wait) or not may_wait:
            self._complete()
        else:
            self._broker.purgatory.park(self, self._watched, self._limits.max_wait_ms / 1000)
            self._broker.waiting_fetches.track(self._request.connection, self)
            self._continue_soon()

    def try_complete(self, key: Hashable) -> bool:
        if self._count is not None and self._still_lacks_bytes(self._count):
            return False
        share = self._watched[key]
        if share.check() is None and not (share.ready and self._next_offset(share) is not None):
            return False
        return self._try_fetch()

    def _still_lacks_bytes(self, count: ByteCount[SharePartition]) -> bool:
        """Count this round's changed partitions, and drop the count if the fetch may complete."""
        purgatory = self._broker.purgatory
        if self._counted_in_round == purgatory.round:
            return True
        self._counted_in_round = purgatory.round
        changed = [self._watched[key] for key in purgatory.notified_among(self._watched)]
        if count.is_outdated or count.update(changed, self._available):
            self._count = None
            return False
        return True

    def _memory_freed(self) -> None:
        if self.parked:
            self._try_fetch()

    def _try_fetch(self) -> bool:
        if self._fetch(may_wait=True):
            self._broker.purgatory.leave(self)
            self._complete()
            return True
        self._continue_soon()
        return False

    def expire(self) -> None:
        self._fetch(may_wait=False)
        self._complete()

    def _interrupt(self) -> None:
        """Stop acquiring records, because the client has sent a newer request or is gone.

        If the request is waiting, it gets a response without records at once.
        """
        self._entries = []
        if self.parked:
            self._broker.purgatory.leave(self)
            self._results = {}
            self._complete()

    def _continue_soon(self) -> None:
        while self._unfinished:
            self._broker.purgatory.notify(self._unfinished.pop())
        if self._lacks_memory:
            self._budget.wait(self._request.connection, self._memory_freed)

    # -- acquiring --------------------------------------------------------------------------

    def _fetch(self, may_wait: bool) -> bool:
        """Try to acquire records, and return whether the response should be sent now.

        With ``may_wait``, nothing is acquired while less than the request's minimum bytes are
        available, unless a partition error has to be reported at once.
        """
        self._results = results = {}
        self._count = None
        self._memory, self._lacks_memory = 0, False
        ready: list[tuple[SessionPartition, SharePartition]] = []
        is_urgent, is_worth_waiting = False, False
        for entry in self._entries:
            try:
                share = self._manager.share_partition(self._request, self._session.group_id, entry)
            except KafkaError as error:
                results[entry.id] = PartitionResult(error.with_traceback(None))
                is_urgent |= not entry.failed  # a lasting error must not end every long poll
                # Clients retry this error without a backoff, so a repeated one is held back.
                is_worth_waiting |= error.code is ErrorCode.UNKNOWN_SERVER_ERROR
                continue
            is_worth_waiting = True
            if not self.parked:
                self._watched[share] = self._watched[share.partition] = share
            if share.ready:
                ready.append((entry, share))
        is_urgent |= not is_worth_waiting
        if may_wait and not is_urgent and not self._has_min_bytes(ready):
            return False
        return self._acquire_all(ready) or is_urgent

    def _next_offset(self, share: SharePartition) -> int | None:
        """Return the first offset to acquire, or None if there is none yet."""
        records, partition_log = share.records, share.partition.log
        if records.end_offset < partition_log.log_start_offset:
            missed = self._broker.missed_offsets
            note_missed(missed, partition_log.topic_partition, records.end_offset)
        records.advance_start(partition_log.log_start_offset)
        offset = records.next_offset(self._config.share_partition_max_record_locks)
        return offset if offset is not None and offset < self._bound(share) else None

    def _bound(self, share: SharePartition) -> int:
        if self._config.share_isolation_level == "read_committed":
            return share.partition.log.last_stable_offset
        return share.partition.log.high_watermark

    def _has_min_bytes(self, ready: Sequence[tuple[SessionPartition, SharePartition]]) -> bool:
        """Count all partitions. If they have too few bytes, keep the count for later changes."""
        min_bytes = self._limits.min_bytes
        if min_bytes <= 1:
            return True  # acquiring will tell
        shares = [share for _, share in ready]
        count: ByteCount[SharePartition] = ByteCount(self._broker, self._request, min_bytes)
        if count.update(shares, self._available):
            return True
        # A partition that had an error can recover, and get records, without a notification.
        if not self._results and all(entry.share in self._watched for entry in self._entries):
            self._count = count
        return False

    def _available(self, share: SharePartition) -> int:
        """Return the bytes of one partition that count towards ``min_bytes``."""
        if share.check() is not None:
            return MUST_READ
        if not share.ready or (offset := self._next_offset(share)) is None:
            return 0
        try:
            records = share.partition.log.read(offset, self._limits.min_bytes, self._bound(share))
        except KafkaError:
            return MUST_READ
        return MUST_READ if records.in_older_segment else records.available

    def _acquire_all(self, ready: Sequence[tuple[SessionPartition, SharePartition]]) -> bool:
        """Acquire from the partitions in order; return whether any has records or an error.

        Suspected poison records get a response of their own, because a consumer that fails on one
        uses up a delivery attempt of every record in the response.
        """
        limits, config = self._limits, self._config
        claim = Claim(
            member_id=self._session.member_id,
            deadline=self._broker.clock.monotonic() + config.share_record_lock_duration_ms / 1000,
            max_records=limits.max_records,
            batch_size=limits.batch_size,
            record_limit=limits.record_limit,
            delivery_limit=config.share_delivery_count_limit,
            max_locks=config.share_partition_max_record_locks,
        )
        max_bytes, size, found = limits.max_bytes, 0, False
        for entry, share in ready:
            try:
                result = self._acquire(share, claim, max_bytes - size, min_one=not size)
            except KafkaError as error:
                if _awaits_repair(share, error):
                    continue
                share.partition.traffic.failed_fetches += 1
                result = PartitionResult(error.with_traceback(None))
            if result is None:
                share.store_start_offset()
                continue
            self._results[entry.id], found = result, True
            size += result.size
            if isinstance(result.records, EncryptedSlice):
                max_bytes = min(max_bytes, self._budget.allowance)
            count = sum(last - first + 1 for first, last, _ in result.acquired)
            is_suspect = count > 0 and result.acquired[0].delivery_count > claim.suspect_count
            if is_suspect or count >= claim.max_records or size >= max_bytes:
                break
            claim = claim._replace(max_records=claim.max_records - count)
        return found

    def _acquire(
        self, share: SharePartition, claim: Claim, max_bytes: int, *, min_one: bool
    ) -> PartitionResult | None:
        """Acquire records of one partition; return the result, or None if none were acquired.

        ``min_one`` says that the response has no records yet. The first record batch is then taken
        even if it exceeds ``max_bytes``.
        """
        partition_log, records = share.partition.log, share.records
        for _ in range(_READS_PER_TURN):
            if (offset := self._next_offset(share)) is None:
                return None
            if not min_one and records.is_next_suspect(claim):
                self._session.passed_over = self._session.passed_over or share.key[1:]
                return None
            readable = self._read(share, offset, max_bytes, min_one)
            if readable is None:
                return None
            acquired: list[AcquiredRange] = []
            try:
                with partition_log.health.during("read"):
                    batches = ReadableBatches(partition_log, readable)
                    if batches.first_offset > offset:
                        records.skip_to(batches.first_offset)
                        continue
                    acquired = records.acquire(claim, batches.batch_end)
                    if acquired and self._config.share_isolation_level == "read_committed":
                        acquired = _drop_aborted(records, batches, claim.member_id, acquired)
                    if not acquired:
                        continue
                    sent = batches.slice(acquired[0].first_offset, acquired[-1].last_offset)
            except KafkaError:
                records.cancel(claim.member_id, acquired)
                again = self._read(share, offset, max_bytes, min_one)
                if again is not None and again.size < readable.size:
                    continue  # damage was just found, and the batches before it are intact
                raise
            share.expire_locks_at(claim.deadline)
            result = PartitionResult()
            result.share, result.acquired = share, acquired
            result.records, result.size = sent, sent.size
            self._memory += self._memory_needed(sent)
            return result
        self._unfinished.append(share)
        return None

    def _read(
        self, share: SharePartition, offset: int, max_bytes: int, min_one: bool
    ) -> FetchSlice | None:
        """Return the records from ``offset`` on that the response has room and memory for."""
        read, bound, budget = share.partition.log.read, self._bound(share), self._budget
        records = read(offset, max_bytes, bound, min_one)
        if isinstance(records, EncryptedSlice):
            room = max(budget.allowance - self._memory, 0)
            if records.size > room:
                records = read(offset, room, bound, min_one)
        if budget.is_exhausted and not budget.admits(self._memory + self._memory_needed(records)):
            self._lacks_memory = True
            return None
        return records if records.size else None

    def _memory_needed(self, records: FetchSlice) -> int:
        if isinstance(records, EncryptedSlice):
            return records.size
        return memory_to_send((records,), self._request.connection.encrypted)

    def _cancel(self, result: PartitionResult, from_offset: int = 0) -> None:
        """Unlock the acquired records from ``from_offset`` on, because they will not be sent."""
        assert result.share is not None
        rest = (from_offset, result.acquired[-1].last_offset)
        result.acquired, unsent = without(result.acquired, [rest])
        result.share.records.cancel(self._session.member_id, unsent)
        self._broker.purgatory.notify(result.share)
        if not result.acquired:
            result.records, result.size = b"", 0

    # -- responding -------------------------------------------------------------------------

    def _complete(self) -> None:
        self._broker.waiting_fetches.forget(self._request.connection, self)
        if self._session.interrupt == self._interrupt:
            self._session.interrupt = None
        self._budget.cancel_wait(self._request.connection, self._memory_freed)
        results = [result for result in self._results.values() if result.size]
        slices = [each.records for each in results if isinstance(each.records, FetchSlice)]
        charge = self._limits.charge
        is_over_limit = bool(slices) and charge is not None and not charge(slices)
        if is_over_limit:
            for result in results:
                self._cancel(result)
            self._respond([], [])
        elif self._needs_thread(results, slices):
            self._budget.reserve(self._memory)
            run_in_background(self._broker, self._respond_later(results, slices))
        else:
            self._respond(results, [_load(each) for each in slices])

    def _needs_thread(
        self, results: Sequence[PartitionResult], slices: Sequence[FetchSlice]
    ) -> bool:
        """Return whether the records are too costly to load, verify or decrypt on the loop."""
        encrypted_size = sum(each.size for each in slices if isinstance(each, EncryptedSlice))
        if encrypted_size > INLINE_DECRYPTION_BYTES_MAX:
            return True
        return any(map(self._must_verify, results, slices, strict=False))

    def _must_verify(self, result: PartitionResult, records: FetchSlice) -> bool:
        assert result.share is not None
        scrubber = self._broker.logs.scrubber
        return not records.is_cached() or scrubber.must_verify(result.share.partition.log, records)

    async def _prepare(self, result: PartitionResult, records: FetchSlice) -> "_Loaded":
        """Load, verify and decrypt records in their disk's threads, as far as they need it."""
        assert result.share is not None
        logs, end_offset = self._broker.logs, None
        if self._must_verify(result, records):
            try:
                end_offset = await verify_slice(logs, result.share.partition.log, records)
            except KafkaError as error:
                return _Loaded(b"", 0, None if _awaits_repair(result.share, error) else error)
        if not isinstance(records, EncryptedSlice):
            return _Loaded(records, end_offset)
        disk = logs.directories.disk_of(records.file.path)
        return await disk.reads.run(partial(_load, records, end_offset))

    async def _respond_later(
        self, results: Sequence[PartitionResult], slices: Sequence[FetchSlice]
    ) -> None:
        try:
            self._respond(
                results, await asyncio.gather(*map(self._prepare, results, slices, strict=False))
            )
        except Exception as error:
            self.pending.fail(error)
        finally:
            self._budget.release(self._memory)

    def _respond(
        self, with_records: Sequence[PartitionResult], loaded: Sequence["_Loaded"]
    ) -> None:
        for result, (records, end_offset, error) in zip(with_records, loaded, strict=True):
            assert result.share is not None
            partition = result.share.partition
            result.records = records
            result.size = records.size if isinstance(records, FetchSlice) else len(records)
            if end_offset is not None:  # or the client would acknowledge the rest as gaps
                self._cancel(result, end_offset)
            if error is not None:
                name = partition.topic_partition
                log.error("Failed to read records: %s partition=%s", error, name)
                result.error = error
                partition.traffic.failed_fetches += 1
            else:
                partition.traffic.fetches += 1
                partition.traffic.bytes_out += result.size
        results = self._results
        for entry in self._entries:
            if (found := results.get(entry.id)) is None and (self._is_full or entry.failed):
                found = results[entry.id] = PartitionResult()
            entry.failed = found is not None and found.error is not None
        for partition_id, error in self._acknowledged.items():
            results.setdefault(partition_id, PartitionResult()).acknowledge_error = error
        hints, failed = LeaderHints(self._broker, self._request.listener), False
        for partition_id, result in results.items():
            if error := result.error or result.acknowledge_error:
                result.leader, failed = hints.add(partition_id, error), True
        self._broker.apis[SHARE_FETCH].errors += failed
        lock_duration_ms = self._config.share_record_lock_duration_ms
        endpoints = list(hints.endpoints.values())
        self.pending.complete(Raw(encode_response(lock_duration_ms, results, endpoints)))


class _Loaded(NamedTuple):
    """Records that are ready to be sent."""

    records: Part
    end_offset: int | None = None  # set if the records from this offset on may be missing
    error: KafkaError | None = None


def _drop_aborted(
    records: InFlightRecords,
    batches: ReadableBatches,
    member_id: str,
    acquired: list[AcquiredRange],
) -> list[AcquiredRange]:
    """Finish the aborted records among those just acquired, and return the ranges to send."""
    ranges, end = batches.aborted(acquired)
    checked, unchecked = without(acquired, [(end, acquired[-1].last_offset)])
    records.cancel(member_id, unchecked)
    committed, aborted = without(checked, ranges)
    records.discard(aborted)
    begins_aborted = bool(ranges) and ranges[0][0] <= batches.first_offset
    if begins_aborted:
        # Finish the whole batch, or the read of each further part would verify it again.
        records.skip_to(ranges[0][1] + 1)
    return committed


def _awaits_repair(share: SharePartition, error: KafkaError) -> bool:
    """Return whether a read has met damage that the consumer need not hear of."""
    partition = share.partition
    is_damage = error.code is ErrorCode.CORRUPT_MESSAGE and partition.log.is_damaged
    return is_damage and partition.awaits_repair


def _load(records: FetchSlice, end_offset: int | None = None) -> _Loaded:
    """Prepare a range of the log for sending, and return its records or the read error.

    Encrypted records are decrypted up to the first corrupt batch.
    """
    try:
        if not isinstance(records, EncryptedSlice):
            return _Loaded(records)
        try:
            return _Loaded(records.view(), end_offset)
        except KafkaError:
            intact = records.intact_batches()
            position = max(position for position, _, _ in iter_batches(intact))
            return _Loaded(intact, read_header(intact, position).next_offset)
    except KafkaError as error:
        return _Loaded(b"", 0, error)
    except OSError as error:
        return _Loaded(b"", 0, KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, error.strerror))
