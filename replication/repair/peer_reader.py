"""Reads of committed batches from the other replicas of a partition, followers included.

They are Fetch requests with Kafka's debugging replica id, which every release serves.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError, error_name
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.records.batch import BatchHeader, crc_ok, iter_batches, read_header
from kavka.replication.fetching.absence import source_bounds
from kavka.replication.fetching.leader_queries import FETCH_VERSION
from kavka.replication.partition import DEBUGGING_REPLICA_ID, Partition
from kavka.storage.log.compaction_bounds import Bounds
from kavka.wire_client import BrokerClient, BrokerUnavailable

CHUNK: Final = 1 << 20
_TIMEOUT_SECONDS: Final = 5.0
_LACKING: Final = (ErrorCode.CORRUPT_MESSAGE, ErrorCode.OFFSET_OUT_OF_RANGE)

Batches = list[tuple[BatchHeader, bytes]]
ConnectToBroker = Callable[[int], Awaitable[BrokerClient]]


class NoIntactCopy(Exception):
    """A replica could not supply the batches. The message says why."""


class PeerReader:
    """A reader of one other replica. Close it after use."""

    def __init__(
        self, partition: Partition, broker_id: int, connect: ConnectToBroker, *, in_sync: bool
    ) -> None:
        self.broker_id = broker_id
        self.in_sync = in_sync
        self.lacks_batches = False  # it has answered that it is damaged too, or has deleted them
        self.high_watermark, self.bounds = 0, Bounds()  # as of the last read
        self._partition = partition
        self._connect = connect
        self._client: BrokerClient | None = None

    def close(self) -> None:
        if self._client is not None:
            self._client.close()

    async def read(self, offset: int, end: int) -> Batches:
        """Return the next verified batches in ``[offset, end)``, or none if the rest is a gap.

        An empty range only updates ``high_watermark``. Raises NoIntactCopy.
        """
        try:
            data = await self._fetch(offset)
            return self._verified(data, offset, end) if offset < end else []
        except (BrokerUnavailable, KafkaError, OSError) as error:
            raise NoIntactCopy(f"broker {self.broker_id}: {error}") from None

    async def _fetch(self, offset: int) -> bytes:
        if self._client is None or self._client.closed:
            self._client = await self._connect(self.broker_id)
        partition = self._partition
        wanted = FetchPartition(
            partition=partition.index,
            current_leader_epoch=partition.leader_epoch,
            fetch_offset=offset,
            partition_max_bytes=CHUNK,
        )
        topics = [FetchTopic(topic=partition.topic, partitions=[wanted])]
        request = FetchRequest(replica_id=DEBUGGING_REPLICA_ID, topics=topics)
        response = await self._client.send(request, FetchResponse, FETCH_VERSION, _TIMEOUT_SECONDS)
        for data in (each for topic in response.responses for each in topic.partitions):
            if data.error_code:
                self.lacks_batches |= data.error_code in _LACKING
                raise BrokerUnavailable(error_name(data.error_code))
            self.high_watermark = data.high_watermark
            self.bounds = source_bounds(partition.log, data)
            return bytes(data.records or b"")
        return b""

    def _verified(self, data: bytes, offset: int, end: int) -> Batches:
        log, replace_from, found = self._partition.log, self._partition.replace_from, Batches()
        for at, size, magic in iter_batches(data):
            if magic != 2 or not crc_ok(data, at, size):
                break
            header = read_header(data, at)
            if header.base_offset >= end:
                return found
            # Only the log start offset can lie inside a batch. Either replica may not have
            # truncated its diverging records yet.
            is_common = self.in_sync and (
                header.last_offset < log.high_watermark or replace_from is not None
            )
            epoch = log.leader_epochs.epoch_for_offset(header.last_offset)
            if (
                (header.base_offset < offset not in (log.log_start_offset, replace_from))
                or header.next_offset > end
                or not (is_common or header.leader_epoch == epoch)
            ):
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"its batch at {offset} does not fit")
            found.append((header, data[at : at + size]))
            if (offset := header.next_offset) == end:
                break
        if not found:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"it has no intact batch at {offset}")
        return found
