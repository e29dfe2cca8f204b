"""The requests of the applications, which are retried as a real client would."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k00_produce as k00
from kavka.protocol.messages import k01_fetch as k01
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k09_offset_fetch as k09
from kavka.protocol.messages import k10_find_coordinator as k10
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k22_init_producer_id as k22
from kavka.protocol.messages import k24_add_partitions_to_txn as k24
from kavka.protocol.messages import k25_add_offsets_to_txn as k25
from kavka.protocol.messages import k26_end_txn as k26
from kavka.protocol.messages import k28_txn_offset_commit as k28
from kavka.protocol.messages import k42_delete_groups as k42
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k76_share_group_heartbeat as k76
from kavka.protocol.messages import k78_share_fetch as k78
from kavka.protocol.messages import k79_share_acknowledge as k79
from kavka.protocol.records.batch import (
    BatchHeader,
    Record,
    build_batch,
    crc_ok,
    iter_batches,
    iter_records,
    read_header,
)
from kavka.protocol.topics import GROUP_METADATA_TOPIC as OFFSETS
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC as TRANSACTIONS
from kavka.wire_client import BrokerClient, BrokerUnavailable
from tests.simulator.blackouts.site import Site
from tests.simulator.clients import values_of
from tests.simulator.coordinated import RETRIABLE
from tests.simulator.world import START_MS

GROUP = "group"
SYNCED = {"flush.messages": "1"}
TOPIC_RESOURCE, GROUP_RESOURCE = 2, 32
GAP = 0  # the acknowledgement type of an offset without a record


def errors_in(value: Any) -> Iterator[int]:
    """Yield the error codes of a response, at any depth."""
    if isinstance(value, list):
        for each in value:
            yield from errors_in(each)
    for name in getattr(value, "__slots__", ()):
        if name.endswith("error_code"):
            yield getattr(value, name)
        else:
            yield from errors_in(getattr(value, name))


class Client:
    """A client of topics with one partition, and of one group."""

    group = GROUP
    pause = 0.05  # seconds between attempts
    retriable = RETRIABLE

    def __init__(self, site: Site) -> None:
        self.site = site

    async def connect(self, topic: str | None) -> BrokerClient:
        """Connect to the leader of ``topic``, or else to the first broker."""
        while (node := self.site.leader(topic) if topic else self.site.nodes[1]) is None:
            await asyncio.sleep(self.pause)
        return await self.site.network.connect(node.broker_id, 3.0)

    async def exchange(self, link: BrokerClient, request: Any, kind: Any, version: int) -> Any:
        """Send a request once. Raises BrokerUnavailable, and KafkaError for any error code."""
        received = asyncio.get_running_loop().create_future()
        link.exchange(
            request, version, lambda body: received.set_result(bytes(body)), received.set_exception
        )
        response = codec.decode(kind, await received, version)
        if code := next(filter(None, errors_in(response)), 0):
            raise KafkaError(ErrorCode(code), f"{ErrorCode(code).name} for {request}")
        self.site.on_step()
        return response

    async def call(self, topic: str | None, request: Any, kind: Any, version: int) -> Any:
        """Send a request until it succeeds. Raises KafkaError if a client would not retry."""
        while True:
            try:
                with suppress(BrokerUnavailable), closing(await self.connect(topic)) as link:
                    return await self.exchange(link, request, kind, version)
            except KafkaError as error:
                if error.code not in self.retriable:
                    raise
            await asyncio.sleep(self.pause)

    async def create(self, name: str, configs: dict[str, str], replicas: int = 3) -> bytes:
        topic = k19.CreatableTopic(
            name=name,
            num_partitions=1,
            replication_factor=min(replicas, len(self.site.nodes)),
            configs=[k19.CreatableTopicConfig(name=k, value=v) for k, v in configs.items()],
        )
        request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=2000)
        return (await self.call(None, request, k19.CreateTopicsResponse, 7)).topics[0].topic_id

    async def configure(self, resource_type: int, name: str, configs: dict[str, str]) -> None:
        resource = k44.AlterConfigsResource(
            resource_type=resource_type,
            resource_name=name,
            configs=[k44.AlterableConfig(name=k, value=v) for k, v in configs.items()],
        )
        request = k44.IncrementalAlterConfigsRequest(resources=[resource])
        await self.call(None, request, k44.IncrementalAlterConfigsResponse, 1)

    async def find_coordinators(self) -> None:
        for key_type in (0, 1):
            request = k10.FindCoordinatorRequest(key=self.group, key_type=key_type)
            await self.call(None, request, k10.FindCoordinatorResponse, 2)

    def records_of(self, value: Any) -> list[Record]:
        """Return the records of the batch that ``produce`` sends for ``value``."""
        return [Record(0, START_MS, b"key", value)]

    async def produce(
        self, topic: str, value: Any, name: str | None = None, version: int = 7, **producer: Any
    ) -> int:
        """Write a batch with ``acks=all`` and return its offset."""
        batch = build_batch(self.records_of(value), base_offset=0, **producer)
        data = k00.PartitionProduceData(records=batch)
        request = k00.ProduceRequest(
            transactional_id=name,
            acks=-1,
            timeout_ms=1500,
            topic_data=[k00.TopicProduceData(name=topic, partition_data=[data])],
        )
        response = await self.call(topic, request, k00.ProduceResponse, version)
        return response.responses[0].partition_responses[0].base_offset

    async def read(self, topic: str) -> list[bytes]:
        """Return the values that a ``read_committed`` consumer gets. No transaction may hang."""
        end = await self.produce(topic, b"end")
        wanted = k01.FetchTopic(
            topic=topic, partitions=[k01.FetchPartition(partition_max_bytes=1 << 20)]
        )
        request = k01.FetchRequest(isolation_level=1, topics=[wanted])
        for _ in range(200):
            response = await self.call(topic, request, k01.FetchResponse, 11)
            data = response.responses[0].partitions[0]
            if data.last_stable_offset > end:
                return [each for each in committed_values(data) if each != b"end"]
            await asyncio.sleep(self.pause)
        raise AssertionError(f"a transaction hangs in {topic}")

    async def commit(self, topic: str, offset: int) -> None:
        partition = k08.OffsetCommitRequestPartition(committed_offset=offset)
        topics = [k08.OffsetCommitRequestTopic(name=topic, partitions=[partition])]
        request = k08.OffsetCommitRequest(group_id=self.group, topics=topics)
        await self.call(OFFSETS, request, k08.OffsetCommitResponse, 7)

    async def committed(self, topic: str) -> int:
        """Return the group's stable offset, or -1 if it has none."""
        topics = [k09.OffsetFetchRequestTopic(name=topic, partition_indexes=[0])]
        request = k09.OffsetFetchRequest(group_id=self.group, topics=topics, require_stable=True)
        response = await self.call(OFFSETS, request, k09.OffsetFetchResponse, 7)
        return response.topics[0].partitions[0].committed_offset

    async def delete_group(self) -> None:
        request = k42.DeleteGroupsRequest(groups_names=[self.group])
        await self.call(OFFSETS, request, k42.DeleteGroupsResponse, 1)


def committed_values(data: k01.PartitionData) -> Iterator[bytes]:
    return (each.value for _, records in committed_batches(data) for each in records)


def committed_batches(data: k01.PartitionData) -> Iterator[tuple[BatchHeader, list[Record]]]:
    """Yield each batch's header, and those of its records that an application gets."""
    content = bytes(data.records or b"")
    aborted = sorted(data.aborted_transactions or (), key=lambda each: each.first_offset)
    hidden = set()
    for position, size, _ in iter_batches(content):
        header = read_header(content, position)
        if not crc_ok(content, position, size):
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"corrupt batch at {header.base_offset}")
        while aborted and aborted[0].first_offset < header.next_offset:
            hidden.add(aborted.pop(0).producer_id)
        if header.is_control:
            hidden.discard(header.producer_id)
        is_visible = not header.is_control and header.producer_id not in hidden
        yield header, [*iter_records(content, position, header, 1 << 20)] if is_visible else []


class TransactionalProducer(Client):
    """A producer with transaction version 1, as librdkafka's, or 2, as Java's."""

    name = "producer"

    def __init__(self, site: Site, version: int) -> None:
        super().__init__(site)
        self.is_v2 = version == 2

    async def initialize(self) -> None:
        request = k22.InitProducerIdRequest(
            transactional_id=self.name, transaction_timeout_ms=600_000
        )
        self._begin_epoch(await self.call(TRANSACTIONS, request, k22.InitProducerIdResponse, 4))

    def _begin_epoch(self, response: Any) -> None:
        self.identity = {
            "producer_id": response.producer_id,
            "producer_epoch": response.producer_epoch,
        }
        self._sequences: dict[str, int] = {}

    async def send(self, topic: str, value: Any) -> int:
        if not self.is_v2:
            request = k24.AddPartitionsToTxnRequest(
                v3_and_below_transactional_id=self.name,
                v3_and_below_topics=[k24.AddPartitionsToTxnTopic(name=topic, partitions=[0])],
                **{f"v3_and_below_{field}": each for field, each in self.identity.items()},
            )
            await self.call(TRANSACTIONS, request, k24.AddPartitionsToTxnResponse, 3)
        sequence = self._sequences.get(topic, 0)
        batch = {"base_sequence": sequence, "transactional": True, **self.identity}
        offset = await self.produce(topic, value, self.name, 12 if self.is_v2 else 7, **batch)
        self._sequences[topic] = sequence + len(self.records_of(value))
        return offset

    async def send_offset(self, topic: str, offset: int) -> None:
        sender = {"transactional_id": self.name, "group_id": self.group, **self.identity}
        if not self.is_v2:
            adding = k25.AddOffsetsToTxnRequest(**sender)
            await self.call(TRANSACTIONS, adding, k25.AddOffsetsToTxnResponse, 3)
        partition = k28.TxnOffsetCommitRequestPartition(committed_offset=offset)
        topics = [k28.TxnOffsetCommitRequestTopic(name=topic, partitions=[partition])]
        request = k28.TxnOffsetCommitRequest(topics=topics, **sender)
        await self.call(OFFSETS, request, k28.TxnOffsetCommitResponse, 5 if self.is_v2 else 3)

    async def end(self, *, commit: bool) -> None:
        request = k26.EndTxnRequest(transactional_id=self.name, committed=commit, **self.identity)
        response = await self.call(
            TRANSACTIONS, request, k26.EndTxnResponse, 5 if self.is_v2 else 3
        )
        if self.is_v2:
            self._begin_epoch(response)


class ShareConsumer(Client):
    """A member of a share group, with a new share session for each poll."""

    wait_ms = 1000
    max_records = 100
    heartbeat_interval = 5.0

    def __init__(self, site: Site, topic: str, topic_id: bytes, member_id: str) -> None:
        super().__init__(site)
        self.topic = topic
        self.topic_id = topic_id
        self.member = {"group_id": self.group, "member_id": member_id}

    async def join(self) -> None:
        """Wait until the member has an assignment."""
        request = k76.ShareGroupHeartbeatRequest(subscribed_topic_names=[self.topic], **self.member)
        while True:
            response = await self.call(OFFSETS, request, k76.ShareGroupHeartbeatResponse, 1)
            if response.assignment and response.assignment.topic_partitions:
                return
            await asyncio.sleep(0.5)

    async def poll(self, process: Any) -> None:
        """Fetch once, and acknowledge each record with the type that ``process`` returns."""
        heartbeat_at = self.site.world.now + self.heartbeat_interval
        while True:
            with (
                suppress(BrokerUnavailable, KafkaError),
                closing(await self.connect(self.topic)) as link,
            ):
                return await self._poll(link, process)
            await asyncio.sleep(self.pause)
            if self.site.world.now >= heartbeat_at:  # which lets the group recover lost state
                await self.join()
                heartbeat_at = self.site.world.now + self.heartbeat_interval

    async def acquire(self, link: BrokerClient) -> k78.ShareFetchResponse:
        """Open a share session, and fetch once."""
        wanted = k78.FetchTopic(topic_id=self.topic_id, partitions=[k78.FetchPartition()])
        request = k78.ShareFetchRequest(
            max_wait_ms=self.wait_ms,
            min_bytes=1,
            max_records=self.max_records,
            topics=[wanted],
            **self.member,
        )
        return await self.exchange(link, request, k78.ShareFetchResponse, 2)

    async def _poll(self, link: BrokerClient, process: Any) -> None:
        response = await self.acquire(link)
        batches = []
        for data in (each for topic in response.responses for each in topic.partitions):
            values = dict(values_of(bytes(data.records or b"")))
            for each in data.acquired_records:
                offsets = range(each.first_offset, each.last_offset + 1)
                kinds = [process(values[at]) if at in values else GAP for at in offsets]
                batches.append(
                    k79.AcknowledgementBatch(
                        first_offset=offsets[0], last_offset=offsets[-1], acknowledge_types=kinds
                    )
                )
        partition = k79.AcknowledgePartition(acknowledgement_batches=batches)
        topics = [k79.AcknowledgeTopic(topic_id=self.topic_id, partitions=[partition])]
        last = k79.ShareAcknowledgeRequest(
            share_session_epoch=-1, topics=topics if batches else [], **self.member
        )
        await self.exchange(link, last, k79.ShareAcknowledgeResponse, 2)
