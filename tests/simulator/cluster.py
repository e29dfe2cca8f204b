"""A simulated three-broker cluster that tests control directly."""

from collections.abc import Callable
from typing import Any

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
    PartitionData,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.znodes import TopicNode
from kavka.storage.log.log import Log
from tests.simulator.network import Network, NetworkLoop
from tests.simulator.node import Node
from tests.simulator.store import SimStore, ZooKeeper
from tests.simulator.world import Loop, World

TP = TopicPartition("t", 0)
CLIENT = 1000


class Cluster:
    """Brokers 1, 2 and 3 without a nemesis. Broker 1 is the preferred leader of all partitions.

    ``machines`` has one letter for each broker, which names its machine. It can add brokers.
    """

    def __init__(
        self, partitions: int = 1, *, seed: int = 1, machines: str = "", **settings: str
    ) -> None:
        self.world = World(seed)
        self.network = Network(self.world)
        self.outside = NetworkLoop(self.network, CLIENT, "outside")
        self.zookeeper = ZooKeeper(self.world, Loop(self.world, "zookeeper"))
        given = {name.replace("_", "."): value for name, value in settings.items()}
        self.nodes = {
            number: Node(self.world, number, self.network, self.zookeeper, given)
            for number in range(1, max(3, len(machines)) + 1)
        }
        for number, name in enumerate(machines, start=1):
            self.nodes[number].settings["broker.machine"] = name
        self.tps = [TopicPartition("t", index) for index in range(partitions)]
        for node in self.nodes.values():
            node.start()
        self.wait(lambda: all(n.process and n.process.ready for n in self.nodes.values()))
        self.run(self._create())
        self.wait(lambda: all(self.isr(tp) == {1, 2, 3} for tp in self.tps))
        self.wait(lambda: all(self.leads(1, tp) for tp in self.tps))
        self.wait(lambda: all(self.nodes[n].partition(self.tps[-1]) for n in (1, 2, 3)))

    async def _create(self) -> None:
        store = SimStore(self.zookeeper, 0, self.outside)
        await store.create(znodes.config_path("topics", "t"), znodes.encode_config({}))
        replicas = {tp.partition: [1, 2, 3] for tp in self.tps}
        await store.create(
            znodes.topic_path("t"), znodes.encode_topic(TopicNode(b"0123456789abcdef", replicas))
        )

    def wait(self, condition: Callable[[], Any], seconds: float = 20.0) -> float:
        """Advance time until ``holds()`` is true, and return the elapsed virtual seconds."""
        began = self.world.now
        while not condition():
            assert self.world.now - began < seconds, "timed out waiting for the condition"
            self.world.run(self.world.now + 0.01)
        return self.world.now - began

    def run(self, coro: Any) -> Any:
        task = self.outside.start(coro)
        self.wait(task.done)
        return task.result()

    def call(self, broker_id: int, message: Any, response_class: Any, version: int) -> Any:
        """Send a request and advance time until its response arrives."""
        return self.run(self.request(broker_id, message, response_class, version))

    async def request(self, broker_id: int, message: Any, response_class: Any, version: int) -> Any:
        link = await self.network.connect(broker_id, 10.0)
        try:
            return await link.send(message, response_class, version, 15.0)
        finally:
            link.close()

    def controller(self) -> int | None:
        """Return the id of the newest controller. An isolated older one may still be active."""
        epochs = {
            node.process.broker.controller.epoch: number
            for number, node in self.nodes.items()
            if node.is_ready and node.process.broker.controller.active
        }
        return epochs[max(epochs)] if epochs else None

    def isr(self, tp: TopicPartition = TP) -> set[int]:
        path = znodes.state_path(*tp)
        if self.zookeeper.tree.exists(path) is None:
            return set()
        return set(znodes.decode_state(path, self.zookeeper.tree.get(path)[0]).isr)

    def leads(self, number: int, tp: TopicPartition = TP) -> bool:
        partition = self.nodes[number].partition(tp)
        return partition is not None and partition.is_leader

    def log(self, number: int, tp: TopicPartition = TP) -> Log:
        log = self.nodes[number].log(tp)
        assert log is not None
        return log

    def produce(self, *values: bytes, **how: Any) -> ErrorCode:
        """Send a batch, advance time until the response arrives, and return its error code."""
        return ErrorCode(self.run(self.send(*values, **how)))

    async def send(
        self, *values: bytes, tp: TopicPartition = TP, acks: int = -1, to: int = 1, **producer: int
    ) -> int:
        link = await self.network.connect(to, 10.0)
        records = [Record(index, 1, None, value) for index, value in enumerate(values)]
        batch = build_batch(records, base_offset=0, **producer)
        response = await link.send(
            ProduceRequest(
                acks=acks,
                timeout_ms=3000,
                topic_data=[
                    TopicProduceData(
                        name=tp.topic,
                        partition_data=[PartitionProduceData(index=tp.partition, records=batch)],
                    )
                ],
            ),
            ProduceResponse,
            7,
            10.0,
        )
        link.close()
        return response.responses[0].partition_responses[0].error_code

    def consume(self, broker_id: int, offset: int, rack: str = "", wait_ms: int = 0) -> Any:
        """Fetch as a consumer and return the response's data for partition 0."""
        return self.run(self.fetch(broker_id, offset, rack, wait_ms))

    async def fetch(self, broker_id: int, offset: int, rack: str, wait_ms: int) -> PartitionData:
        link = await self.network.connect(broker_id, 10.0)
        response = await link.send(
            FetchRequest(
                replica_id=-1,
                max_wait_ms=wait_ms,
                min_bytes=1,
                max_bytes=1 << 20,
                rack_id=rack,
                topics=[
                    FetchTopic(
                        topic="t",
                        partitions=[
                            FetchPartition(
                                partition=0, fetch_offset=offset, partition_max_bytes=1 << 20
                            )
                        ],
                    )
                ],
            ),
            FetchResponse,
            11,
            10.0,
        )
        link.close()
        return response.responses[0].partitions[0]

    def replicas_match(self, tp: TopicPartition = TP) -> bool:
        logs = [self.log(number, tp) for number in self.nodes]
        return len({(log.log_end_offset, log.high_watermark) for log in logs}) == 1
