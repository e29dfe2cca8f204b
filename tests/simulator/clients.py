"""Simulated clients, which record every acknowledgement and every record that they read."""

import asyncio
import contextlib
import functools
from typing import TYPE_CHECKING, Any

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from kavka.protocol.records.batch import (
    Record,
    build_batch,
    iter_batches,
    iter_records,
    read_header,
)
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerClient, BrokerUnavailable
from tests.simulator.network import Network, NetworkLoop
from tests.simulator.world import World

if TYPE_CHECKING:
    from tests.simulator.node import Node

CLIENT_IDS = 1000  # first network id of the clients
ACKS_ONE_PREFIX = b"careless "  # prefix of acks=1 values, which may be lost
BUSY_PERIOD = 0.3  # virtual seconds of high client activity after a cluster change

DATA_LOSS_ERRORS = (
    ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
    ErrorCode.UNKNOWN_PRODUCER_ID,
    ErrorCode.INVALID_PRODUCER_EPOCH,
)
"""Errors that an idempotent producer with unlimited retries gets only after data loss."""


def values_of(batches: bytes) -> list[tuple[int, bytes]]:
    """Return the offset and value of each record."""
    found: list[tuple[int, bytes]] = []
    for pos, size, _ in iter_batches(batches):
        found += _values_of_batch(batches[pos : pos + size])
    return found


@functools.lru_cache(2000)  # the same batches are read again after every schedule
def _values_of_batch(batch: bytes) -> list[tuple[int, bytes]]:
    records = iter_records(batch, 0, read_header(batch), 1 << 20)
    return [(record.offset, record.value or b"") for record in records]


class History:
    """The writes acknowledged to clients and the records that they have read."""

    def __init__(self, world: World) -> None:
        self.world = world
        # value to offset, or to -1 if the offset is unknown
        self.acknowledged: dict[TopicPartition, dict[bytes, int]] = {}
        self.consumed: dict[tuple[TopicPartition, int], bytes] = {}
        self.kept_from: dict[TopicPartition, int] = {}  # the highest offset passed to DeleteRecords

    def acknowledge(self, tp: TopicPartition, values: list[bytes], base_offset: int) -> None:
        known = self.acknowledged.setdefault(tp, {})
        for index, value in enumerate(values):
            offset = base_offset + index if base_offset >= 0 else -1
            if value in known:
                self.world.violation(f"{value!r} of {tp} was acknowledged twice")
            known[value] = offset

    def record_read(self, tp: TopicPartition, offset: int, value: bytes) -> None:
        before = self.consumed.setdefault((tp, offset), value)
        if before != value:
            self.world.violation(f"{tp} returned {before!r} at {offset}, and now {value!r}")


class Client:
    """Base class of clients. Finds leaders in the metadata cache of a random broker."""

    def __init__(
        self, number: int, world: World, network: Network, nodes: "dict[int, Node]"
    ) -> None:
        self.number = number
        self.world = world
        self.network = network
        self.nodes = nodes
        self.loop = NetworkLoop(network, CLIENT_IDS + number, f"client {number}")
        self.stopping = False
        self._links: dict[tuple[int, str], BrokerClient] = {}
        self._requested_at: dict[object, float] = {}  # time of each task's latest request

    def leader(self, tp: TopicPartition) -> int | None:
        candidates = [node for node in self.nodes.values() if node.process and node.process.ready]
        if not candidates:
            return None
        node = self.world.random.choice(candidates)
        assert node.process is not None
        state = node.process.broker.metadata.partition(*tp)
        return None if state is None or state.leader < 0 else state.leader

    async def link(self, broker_id: int, purpose: str = "") -> BrokerClient:
        """Return this client's connection to a broker. Each ``purpose`` has its own."""
        link = self._links.get((broker_id, purpose))
        if link is None or link.closed:
            link = await self.network.connect(broker_id, timeout=3.0)
            self._links[broker_id, purpose] = link
        self._requested_at[asyncio.current_task()] = self.world.now
        return link

    def is_the_leader(self, tp: TopicPartition, broker_id: int) -> bool:
        """Return whether a broker has been the leader ever since this task's last request.

        Only then are its responses checked. A stale leader may return outdated results, although it
        cannot acknowledge writes.
        """
        zookeeper = next(iter(self.nodes.values())).zookeeper
        return zookeeper.has_led(tp, broker_id, self._requested_at[asyncio.current_task()])

    async def pause(self) -> None:
        """Sleep for a random time, which is shorter just after a cluster change."""
        calm = self.world.now - self.world.last_change > BUSY_PERIOD
        await asyncio.sleep(self.world.random.uniform(0.005, 0.6 if calm else 0.1))


class Sender(Client):
    """The part of an idempotent producer that retries its batches until they are acknowledged."""

    pipelines = False  # whether several batches are in flight at once

    def __init__(
        self,
        number: int,
        tp: TopicPartition,
        history: History,
        world: World,
        network: Network,
        nodes: "dict[int, Node]",
    ) -> None:
        super().__init__(number, world, network, nodes)
        self.tp = tp
        self.history = history
        self.sent = 0  # records acknowledged so far

    async def _send(self, values: list[bytes]) -> None:
        # A leader accepts any sequence from an unknown producer, so send the first batch alone.
        size = 1 if self.pipelines and self.sent else len(values)
        left = {self.sent + at: values[at : at + size] for at in range(0, len(values), size)}
        while True:
            leader = self.leader(self.tp)
            if leader is not None:
                with contextlib.suppress(BrokerUnavailable):
                    await self._try(await self.link(leader), left)
            if not left:
                return
            await self.pause()

    async def _try(self, link: BrokerClient, left: dict[int, list[bytes]]) -> None:
        """Send the batches in ``left``, keyed by sequence, and remove the acknowledged ones."""
        self.world.sending()
        requests = [self._request(values, sequence) for sequence, values in left.items()]
        sendings = [link.send(request, ProduceResponse, 7) for request in requests]
        responses = await asyncio.gather(*sendings, return_exceptions=True)
        codes = []
        for sequence, response in zip(list(left), responses, strict=True):
            if isinstance(response, BaseException):
                raise response
            result = response.responses[0].partition_responses[0]
            codes.append(ErrorCode(result.error_code))
            if codes[-1] in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
                # Earlier batches are stored too, but a restarted leader remembers only the last
                # one.
                for earlier in [each for each in left if each < sequence]:
                    self.history.acknowledge(self.tp, left.pop(earlier), -1)
                self.history.acknowledge(self.tp, left.pop(sequence), result.base_offset)
        self._check_errors(codes, link.address.node_id)

    def _check_errors(self, codes: list[ErrorCode], leader: int) -> None:
        if all(code in DATA_LOSS_ERRORS for code in codes) and self.is_the_leader(self.tp, leader):
            self.world.violation(
                f"producer {self.number} got {codes[0].name} from {leader}: "
                f"acknowledged records are missing from {self.tp}"
            )

    def _request(
        self, values: list[bytes], sequence: int | None = None, acks: int = -1
    ) -> ProduceRequest:
        now = self.network.world.now
        identity = (-1, -1, -1) if sequence is None else (self.number, 0, sequence)
        batch = build_batch(
            [
                Record(index, 1_600_000_000_000 + int(now * 1000), None, value)
                for index, value in enumerate(values)
            ],
            base_offset=0,
            producer_id=identity[0],
            producer_epoch=identity[1],
            base_sequence=identity[2],
        )
        return ProduceRequest(
            acks=acks,
            timeout_ms=1500,
            topic_data=[
                TopicProduceData(
                    name=self.tp.topic,
                    partition_data=[PartitionProduceData(index=self.tp.partition, records=batch)],
                )
            ],
        )


class Producer(Sender):
    """An idempotent producer with acks=all that keeps sending."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.idle = True
        self.loop.start(self._run())

    async def _run(self) -> None:
        while True:
            self.idle = True
            await self.pause()
            if self.stopping:
                continue
            self.idle = False
            count = self.world.random.randint(1, 4)
            values = [f"{self.number}.{self.sent + index}".encode() for index in range(count)]
            await self._send(values)
            self.sent += count


class AcksOneProducer(Producer):
    """A producer with acks=1 and no retries.

    Many of its records reach only the leader and are lost, which makes logs diverge.
    """

    async def _send(self, values: list[bytes]) -> None:
        leader = self.leader(self.tp)
        if leader is not None:
            batch = [ACKS_ONE_PREFIX + value for value in values]
            with contextlib.suppress(BrokerUnavailable):
                link = await self.link(leader)
                await link.send(self._request(batch, acks=1), ProduceResponse, 7)


class RecordDeleter(Client):
    """A client that sends DeleteRecords for acknowledged records, often for all of them.

    A returning follower then finds that its whole log is below the leader's log start offset.
    """

    def __init__(
        self,
        number: int,
        tp: TopicPartition,
        history: History,
        world: World,
        network: Network,
        nodes: "dict[int, Node]",
    ) -> None:
        super().__init__(number, world, network, nodes)
        self.tp = tp
        self.history = history
        self.loop.start(self._run())

    async def _run(self) -> None:
        rng, tp, kept_from = self.world.random, self.tp, self.history.kept_from
        while True:
            await asyncio.sleep(rng.uniform(0.0, 3.0))
            leader = self.leader(tp)
            if leader is None:
                continue
            end = max(self.history.acknowledged.get(tp, {}).values(), default=-1) + 1
            offset = max(end - rng.choice((0, 3, 30, 100)), 0)
            kept_from[tp] = max(kept_from.get(tp, 0), offset)
            candidates = DeleteRecordsPartition(partition_index=tp.partition, offset=offset)
            request = DeleteRecordsRequest(
                topics=[DeleteRecordsTopic(name=tp.topic, partitions=[candidates])], timeout_ms=500
            )
            with contextlib.suppress(BrokerUnavailable):
                await (await self.link(leader)).send(request, DeleteRecordsResponse, 1)


class Consumer(Client):
    """A consumer that reads a partition, seeks back at random and checks the end offset."""

    def __init__(
        self,
        number: int,
        tp: TopicPartition,
        history: History,
        world: World,
        network: Network,
        nodes: "dict[int, Node]",
    ) -> None:
        super().__init__(number, world, network, nodes)
        self.tp = tp
        self.history = history
        self.offset = 0
        self._last_leader: int | None = None  # the leader of the previous fetch
        self.loop.start(self._run())

    async def _run(self) -> None:
        while True:
            leader = self.leader(self.tp)
            if leader is not None:
                try:
                    link = await self.link(leader)
                    if leader != self._last_leader or self.world.random.random() < 0.1:
                        await self._check_end_offset(link)
                    self._last_leader = leader
                    await self._read(link)
                except BrokerUnavailable:
                    pass
            await self.pause()

    async def _check_end_offset(self, link: BrokerClient) -> None:
        response = await link.send(
            ListOffsetsRequest(
                replica_id=-1,
                topics=[
                    ListOffsetsTopic(
                        name=self.tp.topic,
                        partitions=[
                            ListOffsetsPartition(partition_index=self.tp.partition, timestamp=-1)
                        ],
                    )
                ],
            ),
            ListOffsetsResponse,
            5,
        )
        result = response.topics[0].partitions[0]
        leader = link.address.node_id
        if (
            result.error_code == ErrorCode.NONE
            and result.offset < self.offset
            and self.is_the_leader(self.tp, leader)
        ):
            self.world.violation(
                f"{self.tp} ends at {result.offset} according to its leader {leader}, but "
                f"{self.offset} was read before"
            )

    async def _read(self, link: BrokerClient) -> None:
        future: asyncio.Future[int] = self.loop.create_future()

        def on_response(body: memoryview) -> None:
            response = codec.decode(FetchResponse, body, 11)
            code = 0
            for topic in response.responses:
                for data in topic.partitions:
                    code = data.error_code
                    if data.records is not None:
                        self._take(bytes(data.records))
            if not future.done():
                future.set_result(code)

        def failed(error: Exception) -> None:
            if not future.done():
                future.set_exception(error)

        link.exchange(
            FetchRequest(
                replica_id=-1,
                max_wait_ms=200,
                min_bytes=1,
                max_bytes=1 << 20,
                session_epoch=-1,
                topics=[
                    FetchTopic(
                        topic=self.tp.topic,
                        partitions=[
                            FetchPartition(
                                partition=self.tp.partition,
                                fetch_offset=self.offset,
                                partition_max_bytes=1 << 16,
                            )
                        ],
                    )
                ],
            ),
            11,
            on_response,
            failed,
        )
        code = await future
        kept_from = self.history.kept_from.get(self.tp, 0)
        if code == ErrorCode.OFFSET_OUT_OF_RANGE and self.offset < kept_from:
            self.offset = kept_from
        elif code == ErrorCode.OFFSET_OUT_OF_RANGE and self.is_the_leader(
            self.tp, link.address.node_id
        ):
            self.world.violation(
                f"{self.tp} was read up to {self.offset}, and its leader "
                f"{link.address.node_id} reports that offset as out of range"
            )
        if self.world.random.random() < 0.05:
            self.offset = self.world.random.randint(0, self.offset)

    def _take(self, records: bytes) -> None:
        for offset, value in values_of(records):
            if offset >= self.offset:
                self.history.record_read(self.tp, offset, value)
                self.offset = offset + 1
