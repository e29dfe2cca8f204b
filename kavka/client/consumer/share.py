"""A share consumer (KIP-932), like Kafka's ``KafkaShareConsumer`` in explicit mode."""

import asyncio
import uuid
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import IntEnum
from typing import Final, NamedTuple

from kavka.client.admin.topics import Topic, describe_topics, id_text
from kavka.client.connection import RETRIABLE_ERRORS, ClusterClient
from kavka.client.errors import error_for_code, error_or_none, raise_on_error, unwrap
from kavka.client.routing import NO_RETRIES, send_to_coordinators, send_to_leaders
from kavka.client.transient import suppress_transient
from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k78_share_fetch as fetch
from kavka.protocol.messages import k79_share_acknowledge as ack
from kavka.protocol.messages.k68_consumer_group_heartbeat import Assignment
from kavka.protocol.messages.k76_share_group_heartbeat import (
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from kavka.protocol.records.batch import TIMESTAMP_TYPE_MASK, iter_batches, read_header
from kavka.protocol.records.legacy import read_records
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable

_FIRST_EPOCH: Final = 0  # joins the group, or opens a share session
_LAST_EPOCH: Final = -1  # leaves the group, or closes a share session
_EPOCH_MAX: Final = 2**31 - 1
_RECORDS_PER_FETCH: Final = 500
_BYTES_PER_FETCH: Final = 16 << 20
_WAIT_MS: Final = 500
_BACKOFF_SECONDS: Final = 0.1
_REJOIN_ERRORS: Final = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH)
_TRANSIENT_FETCH_ERRORS: Final = RETRIABLE_ERRORS | {
    ErrorCode.SHARE_SESSION_NOT_FOUND,
    ErrorCode.INVALID_SHARE_SESSION_EPOCH,
    ErrorCode.SHARE_SESSION_LIMIT_REACHED,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.UNKNOWN_SERVER_ERROR,  # also means that the partition's state is not initialized
}


class AcknowledgeType(IntEnum):
    """Outcome of a delivery, with its protocol code."""

    GAP = 0  # the offset has no record
    ACCEPT = 1
    RELEASE = 2  # deliver the record again
    REJECT = 3  # archive the record


class Delivery(NamedTuple):
    """One acquired record."""

    record: Record
    timestamp_type: int
    delivery_count: int  # 1 for the first delivery


class Acquired(NamedTuple):
    """The records that one fetch acquired in one partition."""

    partition: TopicPartition
    topic_id: bytes
    leader: int
    deliveries: list[Delivery]
    ranges: list[fetch.AcquiredRecords]  # may include offsets without a record


class _Session:
    """The client's side of a share session on one broker."""

    def __init__(self) -> None:
        self._epoch = _FIRST_EPOCH
        self.partitions: set[tuple[bytes, int]] = set()

    def next_epoch(self) -> int:
        epoch, self._epoch = self._epoch, self._epoch % _EPOCH_MAX + 1
        return epoch


class ShareConsumer:
    """A member of a share group.

    Use the consumer as an async context manager: entering joins the group, and exiting leaves the
    group. On exit, records that were acquired but not acknowledged are released for redelivery.
    """

    def __init__(self, cluster: ClusterClient, group: str, topics: Sequence[str]) -> None:
        self._cluster = cluster
        self._group = group
        self._topics = list(topics)
        self._member = str(uuid.uuid4())
        self._epoch = _FIRST_EPOCH
        self._assigned: dict[TopicPartition, bytes] = {}  # with the topic id
        self._sessions: dict[int, _Session] = {}
        self._had_records = False

    async def __aenter__(self) -> "ShareConsumer":
        self._heartbeats = asyncio.create_task(self._run_heartbeats(await self._heartbeat()))
        return self

    async def __aexit__(self, *_: object) -> None:
        self._heartbeats.cancel()
        await asyncio.gather(
            self._heartbeats, *map(self._close_session, self._sessions), return_exceptions=True
        )
        with suppress(KafkaError, BrokerUnavailable):  # the member then times out
            await self._send_heartbeat(_LAST_EPOCH)

    # -- membership -------------------------------------------------------------------------

    async def _run_heartbeats(self, seconds: float) -> None:
        while True:
            await asyncio.sleep(seconds)
            with suppress_transient():
                seconds = await self._heartbeat()

    async def _heartbeat(self) -> float:
        """Send a heartbeat, and adopt any new assignment in the response.

        Return the number of seconds until the next heartbeat is due.
        """
        response = await self._send_heartbeat(self._epoch)
        if response.error_code in _REJOIN_ERRORS:
            self._epoch, self._assigned = _FIRST_EPOCH, {}
            return _BACKOFF_SECONDS
        raise_on_error(response.error_code, response.error_message)
        self._epoch = response.member_epoch
        if response.assignment is not None:
            self._assigned = await self._resolve(response.assignment)
        return response.heartbeat_interval_ms / 1000

    async def _send_heartbeat(self, epoch: int) -> ShareGroupHeartbeatResponse:
        # A heartbeat with topics gets the whole assignment, so a lost response loses nothing.
        request = ShareGroupHeartbeatRequest(
            group_id=self._group,
            member_id=self._member,
            member_epoch=epoch,
            subscribed_topic_names=self._topics,
        )

        async def send(node: int, names: list[str]) -> Mapping[str, ShareGroupHeartbeatResponse]:
            response = await self._cluster.send(request, ShareGroupHeartbeatResponse, node)
            if response.error_code in RETRIABLE_ERRORS:
                raise error_for_code(response.error_code)
            return {self._group: response}

        return unwrap(await send_to_coordinators(self._cluster, [self._group], send), self._group)

    async def _resolve(self, assignment: Assignment) -> dict[TopicPartition, bytes]:
        """Convert an assignment that uses topic ids to a map from partition to topic id.

        The topic names are looked up in the metadata. A topic that is not in the metadata yet is
        left out.
        """
        names = {id_text(topic_id): tp.topic for tp, topic_id in self._assigned.items()}
        if any(id_text(each.topic_id) not in names for each in assignment.topic_partitions):
            topics = (await describe_topics(self._cluster, self._topics)).values()
            names = {each.id: each.name for each in topics if isinstance(each, Topic) and each.id}
        return {
            TopicPartition(name, index): each.topic_id
            for each in assignment.topic_partitions
            if (name := names.get(id_text(each.topic_id))) is not None
            for index in each.partitions
        }

    # -- records ----------------------------------------------------------------------------

    async def poll(self, limit: int | None = None) -> list[Acquired]:
        """Acquire records, waiting briefly if there are none. Raises KafkaError.

        ``limit`` is the maximum number of records to acquire from each broker. Brokers before Kafka
        4.2 may exceed the limit, because they hand out only whole batches.
        """
        if self._heartbeats.done():
            self._heartbeats.result()
        assigned = self._assigned

        async def send(
            node: int, tps: list[TopicPartition]
        ) -> Mapping[TopicPartition, Acquired | KafkaError | None]:
            return await self._fetch(node, {(assigned[tp], tp.partition): tp for tp in tps}, limit)

        results = (await send_to_leaders(self._cluster, assigned, send, NO_RETRIES)).values()
        errors = [each for each in results if isinstance(each, KafkaError)]
        for error in errors:
            if error.code not in _TRANSIENT_FETCH_ERRORS:
                raise error
        if errors:
            self._cluster.invalidate_metadata()
        acquired = [each for each in results if isinstance(each, Acquired)]
        self._had_records = bool(acquired)
        if not acquired and (errors or not assigned):
            await asyncio.sleep(_BACKOFF_SECONDS)
        return acquired

    async def _fetch(
        self, node: int, tps: Mapping[tuple[bytes, int], TopicPartition], limit: int | None
    ) -> dict[TopicPartition, Acquired | KafkaError | None]:
        session = self._sessions.setdefault(node, _Session())
        is_limited = limit is not None and limit < _RECORDS_PER_FETCH
        request = fetch.ShareFetchRequest(
            group_id=self._group,
            member_id=self._member,
            share_session_epoch=session.next_epoch(),
            max_wait_ms=0 if self._had_records else _WAIT_MS,  # an idle broker delays the others
            min_bytes=1,
            max_bytes=_BYTES_PER_FETCH,
            max_records=min(limit or _RECORDS_PER_FETCH, _RECORDS_PER_FETCH),
            batch_size=_RECORDS_PER_FETCH,
            share_acquire_mode=int(is_limited),
            topics=[
                fetch.FetchTopic(
                    topic_id=topic_id,
                    partitions=[fetch.FetchPartition(partition_index=each) for each in indexes],
                )
                for topic_id, indexes in _by_topic(tps.keys() - session.partitions).items()
            ],
            forgotten_topics_data=[
                fetch.ForgottenTopic(topic_id=topic_id, partitions=indexes)
                for topic_id, indexes in _by_topic(session.partitions - tps.keys()).items()
            ],
        )
        session.partitions = set(tps)
        try:
            response = await self._cluster.send(request, fetch.ShareFetchResponse, node)
            raise_on_error(response.error_code, response.error_message)
        except KafkaError, BrokerUnavailable:
            del self._sessions[node]
            raise
        results: dict[TopicPartition, Acquired | KafkaError | None] = dict.fromkeys(tps.values())
        for topic in response.responses:
            for data in topic.partitions:
                tp = tps.get((topic.topic_id, data.partition_index))
                if tp is not None and data.error_code:
                    results[tp] = error_for_code(data.error_code, data.error_message)
                elif tp is not None and data.acquired_records:
                    # Decode in a thread: a batch may decompress to 100 times its size.
                    found = await asyncio.to_thread(deliveries_of, data)
                    results[tp] = Acquired(tp, topic.topic_id, node, found, data.acquired_records)
        return results

    async def acknowledge(
        self,
        acquired: Acquired,
        count: int,
        outcome: AcknowledgeType,
        rejected: Container[int] = (),
    ) -> KafkaError | None:
        """Acknowledge the first ``count`` records of ``acquired`` with the given outcome.

        The offsets in ``rejected`` are rejected instead. Return None on success, and otherwise the
        error. After an error, the broker may deliver the records again.
        """
        batches = list(acknowledgement_batches(acquired, count, outcome, rejected))
        session = self._sessions.get(acquired.leader)
        if not batches:
            return None
        if session is None:
            return error_for_code(ErrorCode.SHARE_SESSION_NOT_FOUND)
        partition = ack.AcknowledgePartition(
            partition_index=acquired.partition.partition, acknowledgement_batches=batches
        )
        topic = ack.AcknowledgeTopic(topic_id=acquired.topic_id, partitions=[partition])
        try:
            response = await self._send_acknowledge(acquired.leader, session.next_epoch(), [topic])
        except (KafkaError, BrokerUnavailable) as error:
            del self._sessions[acquired.leader]
            if isinstance(error, KafkaError):
                return error
            return KafkaError(ErrorCode.NETWORK_EXCEPTION, str(error))
        result = response.responses[0].partitions[0]
        return error_or_none(result.error_code, result.error_message)

    async def _close_session(self, node: int) -> None:
        await self._send_acknowledge(node, _LAST_EPOCH, [])

    async def _send_acknowledge(
        self, node: int, epoch: int, topics: list[ack.AcknowledgeTopic]
    ) -> ack.ShareAcknowledgeResponse:
        request = ack.ShareAcknowledgeRequest(
            group_id=self._group, member_id=self._member, share_session_epoch=epoch, topics=topics
        )
        response = await self._cluster.send(request, ack.ShareAcknowledgeResponse, node)
        raise_on_error(response.error_code, response.error_message)
        return response


def _by_topic(partitions: Iterable[tuple[bytes, int]]) -> dict[bytes, list[int]]:
    topics: defaultdict[bytes, list[int]] = defaultdict(list)
    for topic_id, index in sorted(partitions):
        topics[topic_id].append(index)
    return topics


def deliveries_of(data: fetch.PartitionData) -> list[Delivery]:
    """Decode the records that this consumer acquired in one partition of a ShareFetch response.

    The response contains whole batches, so it may include records that were not acquired. Those
    records are skipped.
    """
    buf, ranges = data.records, data.acquired_records
    firsts = [each.first_offset for each in ranges]
    deliveries = []
    for pos, size, magic in iter_batches(buf):
        timestamp_type = 0
        if magic >= 2:
            header = read_header(buf, pos)
            if header.is_control:
                continue
            timestamp_type = (header.attributes & TIMESTAMP_TYPE_MASK) >> 3
        for record in read_records(buf, pos, size, magic, DECOMPRESSED_BATCH_BYTES_MAX):
            at = bisect_right(firsts, record.offset) - 1
            if at >= 0 and record.offset <= ranges[at].last_offset:
                deliveries.append(Delivery(record, timestamp_type, ranges[at].delivery_count))
    return deliveries


def acknowledgement_batches(
    acquired: Acquired, count: int, outcome: AcknowledgeType, rejected: Container[int] = ()
) -> Iterator[ack.AcknowledgementBatch]:
    """Yield the offset ranges with which to acknowledge the first ``count`` acquired records.

    These records get the type ``outcome``. Acquired offsets that hold no record get the type GAP.
    """
    offsets = [each.record.offset for each in acquired.deliveries]
    runs: list[tuple[int, int, AcknowledgeType]] = []
    for each in acquired.ranges:
        position = each.first_offset
        for at in range(bisect_left(offsets, position), bisect_right(offsets, each.last_offset)):
            offset = offsets[at]
            if offset > position:
                runs.append((position, offset - 1, AcknowledgeType.GAP))
            if at < count:
                kind = AcknowledgeType.REJECT if offset in rejected else outcome
                continues = bool(runs) and runs[-1][1:] == (offset - 1, kind)
                runs.append((runs.pop()[0] if continues else offset, offset, kind))
            position = offset + 1
        if position <= each.last_offset:
            runs.append((position, each.last_offset, AcknowledgeType.GAP))
    for first, last, kind in runs:
        yield ack.AcknowledgementBatch(
            first_offset=first, last_offset=last, acknowledge_types=[kind]
        )
