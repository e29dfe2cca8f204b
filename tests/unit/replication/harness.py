"""A test harness: a real controller and metadata store, with fake brokers."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from random import Random
from typing import Any

from kavka.config.broker import BrokerConfig
from kavka.config.listeners import Endpoint
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k04_leader_and_isr import (
    LeaderAndIsrPartitionError,
    LeaderAndIsrRequest,
    LeaderAndIsrResponse,
    LeaderAndIsrTopicError,
)
from kavka.protocol.messages.k05_stop_replica import (
    StopReplicaPartitionError,
    StopReplicaRequest,
    StopReplicaResponse,
)
from kavka.protocol.messages.k06_update_metadata import UpdateMetadataRequest
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.channels import ControlRequest, ControlResponse, LocalChannel
from kavka.replication.controller.controller import Controller
from kavka.replication.controller.operations import NewTopic
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.controller.producer_ids import ProducerIds
from kavka.replication.membership.registration import cluster_id, prepare_store, register
from kavka.replication.metadata import MetadataCache
from kavka.replication.store.local import LocalStore
from kavka.replication.znodes import Registration
from kavka.runtime.clock import ManualClock

NODE = 1
TIMEOUT_MS = 10_000
T0 = TopicPartition("t", 0)


class FakeReplicas:
    """A fake replica manager that records the controller's requests.

    Partitions in ``broken`` fail with KAFKA_STORAGE_ERROR.
    """

    def __init__(self) -> None:
        self.leaders: dict[TopicPartition, tuple[int, int]] = {}
        self.new: set[TopicPartition] = set()
        self.deleted: list[TopicPartition] = []
        self.stopped: list[TopicPartition] = []
        self.broken: set[TopicPartition] = set()
        self.undeletable: set[TopicPartition] = set()

    def apply_leader_and_isr(self, request: LeaderAndIsrRequest) -> LeaderAndIsrResponse:
        response = LeaderAndIsrResponse()
        for topic in request.topic_states:
            errors = LeaderAndIsrTopicError(topic_id=topic.topic_id, partition_errors=[])
            response.topics.append(errors)
            for state in topic.partition_states:
                tp = TopicPartition(topic.topic_name, state.partition_index)
                code = 56 if tp in self.broken else 0
                errors.partition_errors.append(
                    LeaderAndIsrPartitionError(
                        partition_index=state.partition_index, error_code=code
                    )
                )
                if not code:
                    self.leaders[tp] = (state.leader, state.leader_epoch)
                    if state.is_new:
                        self.new.add(tp)
        return response

    def stop_replica(self, request: StopReplicaRequest) -> StopReplicaResponse:
        response = StopReplicaResponse()
        for topic in request.topic_states:
            for state in topic.partition_states:
                tp = TopicPartition(topic.topic_name, state.partition_index)
                code = 56 if state.delete_partition and tp in self.undeletable else 0
                if not code:
                    (self.deleted if state.delete_partition else self.stopped).append(tp)
                    self.leaders.pop(tp, None)
                response.partition_errors.append(
                    StopReplicaPartitionError(
                        topic_name=topic.topic_name,
                        partition_index=state.partition_index,
                        error_code=code,
                    )
                )
        return response


class RecordingChannel(LocalChannel):
    """A channel that records every request."""

    def __init__(self, replicas: FakeReplicas, metadata: MetadataCache) -> None:
        super().__init__(replicas, metadata)
        self.requests: list[ControlRequest] = []
        self.closed = False

    def send(self, request: ControlRequest, on_response: Callable[[ControlResponse], None]) -> None:
        assert not self.closed
        self.requests.append(request)
        super().send(request, on_response)

    def close(self) -> None:
        self.closed = True

    def kinds(self) -> list[str]:
        return [type(request).__name__.removesuffix("Request") for request in self.requests]

    def last_metadata(self) -> UpdateMetadataRequest:
        return [r for r in self.requests if isinstance(r, UpdateMetadataRequest)][-1]


class Harness:
    """Broker 1 with the controller. Tests register and remove other brokers."""

    def __init__(self, directory: Path, settings: dict[str, str] | None = None) -> None:
        self.path = str(directory / "metadata.db")
        self.clock = ManualClock()
        self.config = BrokerConfig(settings or {})
        self.random = Random(1)  # survives restarts, so that topic ids are never reused
        self.replicas: dict[int, FakeReplicas] = {}
        self.channels: dict[int, RecordingChannel] = {}
        self.caches: dict[int, MetadataCache] = {}
        self.on_disk: dict[str, bytes] = {}  # topic ids stored in the logs
        self.wrap: Callable[[LocalStore], Any] = lambda store: store

    async def start(self, *others: int) -> None:
        self.store = self.wrap(await LocalStore.open(self.path, self.clock))
        await prepare_store(self.store)
        self.metadata = MetadataCache(await cluster_id(self.store, self.random))
        self.caches = {NODE: self.metadata}
        self.override_store = OverrideStore(self.store, self.clock)
        await self.override_store.start()
        self.producer_ids = ProducerIds(self.store, NODE)
        self.epoch = await register(self.store, NODE, registration(NODE), self.clock.wall_ms())
        for other in others:
            await self.start_broker(other)
        self.controller = Controller(
            NODE,
            self.store,
            self.metadata,
            self.override_store,
            self.config,
            self.clock,
            self.random,
            self.open_channel,
            self.on_disk.get,
        )
        await self.controller.start()

    def open_channel(self, broker_id: int, _: Registration) -> RecordingChannel:
        replicas = self.replicas.setdefault(broker_id, FakeReplicas())
        cache = self.caches.setdefault(broker_id, MetadataCache("other"))
        channel = self.channels[broker_id] = RecordingChannel(replicas, cache)
        return channel

    async def stop(self) -> None:
        await self.controller.stop()
        await self.override_store.stop()
        await self.store.close()
        self.replicas.clear()

    async def start_broker(self, broker_id: int, rack: str | None = None) -> None:
        """Register a freshly started broker, with no replicas or metadata."""
        self.replicas.pop(broker_id, None)
        self.caches.pop(broker_id, None)
        body = znodes.encode_registration(registration(broker_id, rack), 0)
        await self.store.create(znodes.broker_path(broker_id), body, ephemeral=True)

    async def kill_broker(self, broker_id: int) -> None:
        await self.store.delete(znodes.broker_path(broker_id))

    async def write_topic(self, name: str, *replicas: list[int]) -> None:
        """Write a topic straight into the store, without the checks of CreateTopics."""
        node = znodes.TopicNode(self.random.randbytes(16), dict(enumerate(replicas)))
        await self.store.create(znodes.topic_path(name), znodes.encode_topic(node))
        await self.settle()

    async def settle(self) -> None:
        """Wait until the controller has processed all pending events."""
        for _ in range(5):
            await self.store.exists("/")
            await self.controller._run_as_event(_nothing)

    async def state(self, topic: str, partition: int = 0) -> znodes.StateNode:
        path = znodes.state_path(topic, partition)
        data, _ = await self.store.get(path)
        return znodes.decode_state(path, data)

    async def shrink_isr(
        self, topic: str, partition: int, isr: tuple[int, ...], *, notify: bool = True
    ) -> None:
        """Write an ISR as its leader would, and notify the controller if ``notify``.

        Raises BadVersion if the controller has just written another state.
        """
        path = znodes.state_path(topic, partition)
        data, stat = await self.store.get(path)
        state = znodes.decode_state(path, data)
        assert state.leader == -1 or state.leader in isr
        await self.store.set(path, znodes.encode_state(state._replace(isr=isr)), stat.version)
        if not notify:
            return
        body = znodes.encode_partitions([TopicPartition(topic, partition)])
        await self.store.create(f"{znodes.ISR_CHANGES}/isr_change_", body, sequence=True)


async def _nothing() -> None:
    pass


def registration(broker_id: int, rack: str | None = None) -> Registration:
    return Registration((Endpoint("PLAINTEXT", "PLAINTEXT", f"host{broker_id}", 9092),), rack)


def run(harness: Harness, scenario: Callable[[], Coroutine[Any, Any, None]], *others: int) -> None:
    """Run a scenario against a started controller."""

    async def whole() -> None:
        await harness.start(*others)
        try:
            await scenario()
        finally:
            await harness.stop()

    asyncio.run(whole())


async def create(
    harness: Harness, name: str = "t", *replicas: list[int], timeout_ms: int = TIMEOUT_MS
) -> None:
    topic = NewTopic(name, assignment=dict(enumerate(replicas or ([NODE],))))
    (created,) = await harness.controller.create_topics([topic], timeout_ms=timeout_ms)
    assert created.error is None


def code(error: KafkaError | None) -> ErrorCode:
    return ErrorCode.NONE if error is None else error.code
