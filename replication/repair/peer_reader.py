"""Reads of committed batches from the other replicas of a partition, followers included.

They are Fetch requests with Kafka's debugging replica id, which every release serves. They count
towards the replication throttles of both brokers, as a follower's fetches do.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError, error_name
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.records.batch import BatchHeader, crc_ok
from kavka.protocol.records.replicated import iter_headers
from kavka.replication.fetching.deletions import source_bounds
from kavka.replication.fetching.hidden_epochs import source_epochs
from kavka.replication.fetching.leader_queries import FETCH_VERSION
from kavka.replication.partitions.partition import DEBUGGING_REPLICA_ID, Partition
from kavka.replication.partitions.throttling import ReplicationThrottle
from kavka.storage.checkpoints import EpochEntry
from kavka.storage.log.compaction_bounds import Bounds
from kavka.wire_client import BrokerClient, BrokerUnavailable

CHUNK: Final = 1 << 20
_RETRY_SECONDS: Final = 0.5  # after an empty response
_ATTEMPTS: Final = 2  # the leader may learn of a throttle first
_THROTTLED_ATTEMPTS: Final = 120  # several times the longest pause of a throttle
_TIMEOUT_SECONDS: Final = 5.0
_LACKING: Final = (ErrorCode.CORRUPT_MESSAGE, ErrorCode.OFFSET_OUT_OF_RANGE)

Batches = list[tuple[BatchHeader, bytes]]
ConnectToBroker = Callable[[int], Awaitable[BrokerClient]]


class NoIntactCopy(Exception):
    """A replica could not supply the batches. The message says why."""


class PeerReader:
    """A reader of one other replica. Close it after use."""

    def __init__(
        self,
        partition: Partition,
        broker_id: int,
        connect: ConnectToBroker,
        throttle: ReplicationThrottle,
        *,
        in_sync: bool,
    ) -> None:
        self.broker_id = broker_id
        self.in_sync = in_sync
        self.lacks_batches = False  # it has answered that it is damaged too, or has deleted them
        # As of the last read:
        self.high_watermark = 0
        self.pause = 0.0  # the seconds that the throttles require before the next read
        self.bounds = Bounds()
        self.epochs: list[EpochEntry] = []
        self._throttle = throttle
        self._partition = partition
        self._connect = connect
        self._client: BrokerClient | None = None

    def close(self) -> None:
        if self._client is not None:
            self._client.close()

    async def read(self, offset: int, end: int) -> Batches:
        """Return the next verified batches in ``[offset, end)``, or none if the rest is a gap.

        An empty range only updates the peer's offsets. Raises NoIntactCopy.
        """
        try:
            data = await self._fetch(offset, CHUNK if offset < end else 1)
            if offset >= end:
                return []
            if not data and self._partition.lacks_compacted_records:
                return await self._read_uncommitted(offset, end)
            is_past_old_log = offset >= self._partition.log.log_end_offset
            if not data and self._partition.repair.is_outdated and is_past_old_log:
                return []  # the replica fetches the rest afterwards
            return self._verified(data, offset, end)
        except (BrokerUnavailable, KafkaError, OSError) as error:
            raise NoIntactCopy(f"broker {self.broker_id}: {error}") from None

    async def _read_uncommitted(self, offset: int, end: int) -> Batches:
        """Continue an overcompacted log's copy, after the last batch below the high watermark.

        After an unclean election, that can be outdated until this replica is in the ISR. Only a
        follower may read beyond it. Its request claims the offsets before, which the old log has.
        """
        log = self._partition.log
        first = max(offset, self.high_watermark)
        end = min(end, log.log_end_offset)  # the replica fetches the rest afterwards
        if first >= end:
            return []
        # An empty response means a gap or a throttle, so a gap needs time and local confirmation.
        may_be_throttled = bool(log.config.leader_replication_throttled_replicas)
        for _ in range(_THROTTLED_ATTEMPTS if may_be_throttled else _ATTEMPTS):
            if data := await self._fetch(first, CHUNK, self._partition.node_id):
                return self._verified(data, offset, end)
            await asyncio.sleep(_RETRY_SECONDS)
        if not log.read(first, 1, end).empty:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"it sent no batch at {first}")
        return []

    async def _fetch(
        self, offset: int, max_bytes: int, replica_id: int = DEBUGGING_REPLICA_ID
    ) -> bytes:
        """Return the records from ``offset``, and count them towards the follower throttle."""
        response = await self._send(offset, max_bytes, replica_id)
        # Kafka, and Kavka before 0.8.0, respond as to a consumer that is over its quota.
        while response.throttle_time_ms > 0 and not response.responses:
            await asyncio.sleep(response.throttle_time_ms / 1000)
            response = await self._send(offset, max_bytes, replica_id)
        records = self._take(response, offset)
        self.pause = response.throttle_time_ms / 1000
        self._partition.traffic.replicated_in += len(records)
        if self._throttle.covers(self._partition):
            self._throttle.record(len(records))
            self.pause = max(self.pause, self._throttle.wait)
        return records

    async def _send(self, offset: int, max_bytes: int, replica_id: int) -> FetchResponse:
        if self._client is None or self._client.closed:
            self._client = await self._connect(self.broker_id)
        partition = self._partition
        wanted = FetchPartition(
            partition=partition.index,
            current_leader_epoch=partition.leader_epoch,
            fetch_offset=offset,
            partition_max_bytes=max_bytes,
        )
        topics = [FetchTopic(topic=partition.topic, partitions=[wanted])]
        request = FetchRequest(replica_id=replica_id, topics=topics)
        timeout = _TIMEOUT_SECONDS + self.pause  # a client quota mutes the connection for so long
        return await self._client.send(request, FetchResponse, FETCH_VERSION, timeout)

    def _take(self, response: FetchResponse, offset: int) -> bytes:
        for data in (each for topic in response.responses for each in topic.partitions):
            if data.error_code in _LACKING:
                self.lacks_batches = True
                self._partition.repair.note_lacking(self.broker_id, offset)
            if data.error_code:
                raise BrokerUnavailable(error_name(data.error_code))
            self.high_watermark = data.high_watermark
            if offset < data.high_watermark:  # other responses may lack the bounds
                self.bounds = source_bounds(self._partition.log, data)
            self.epochs = source_epochs(data)
            return bytes(data.records or b"")
        return b""

    def _verified(self, data: bytes, offset: int, end: int) -> Batches:
        found = Batches()
        for at, header in iter_headers(data, offset):
            is_old_format = header.magic < 2  # already verified, and only its last offset is exact
            if not is_old_format and not crc_ok(data, at, header.size):
                break
            if (header.last_offset if is_old_format else header.base_offset) >= end:
                return found
            if not self._fits(header, offset, end):
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"its batch at {offset} does not fit")
            found.append((header, data[at : at + header.size]))
            offset = header.next_offset
            if offset == end:
                break
        if not found:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"it has no intact batch at {offset}")
        return found

    def _fits(self, header: BatchHeader, offset: int, end: int) -> bool:
        """Return whether a batch belongs into ``[offset, end)`` of the local log."""
        log, replace_from = self._partition.log, self._partition.repair.replace_from
        may_start_inside_batch = offset in (log.log_start_offset, replace_from)
        starts_too_early = header.base_offset < offset and not may_start_inside_batch
        ends_too_late = header.next_offset > end
        if starts_too_early or ends_too_late:
            return False
        is_committed = header.last_offset < log.high_watermark or replace_from is not None
        if self.in_sync and is_committed:
            return True
        # Either replica may not have truncated its diverging records yet.
        return header.leader_epoch == log.leader_epochs.epoch_for_offset(header.last_offset)
