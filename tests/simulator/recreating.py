"""A client that repeatedly deletes and recreates a topic while brokers fail."""

import contextlib

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.records.batch import iter_batches, iter_records, read_header
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create, SetData
from kavka.replication.znodes import TopicNode
from kavka.wire_client import BrokerUnavailable
from tests.simulator.clients import Producer
from tests.simulator.coordinated import GroupClient
from tests.simulator.store import ZooKeeper

RECREATED = TopicPartition("passing", 0)
_LONG_RETENTION_MS = 10**13  # deletes nothing, and identifies a generation if its number is added


def change_configs(zookeeper: ZooKeeper, topic: str, configs: dict[str, str]) -> None:
    """Replace a topic's configs, and notify the brokers."""
    change = SetData(znodes.config_path("topics", topic), znodes.encode_config(configs))
    zookeeper.tree.set(change, zookeeper.now_ms())
    body = znodes.encode_config_change("topics", topic)
    notification = Create(f"{znodes.CONFIG_CHANGES}/config_change_", body, sequence=True)
    zookeeper.tree.create(notification, zookeeper.now_ms())
    zookeeper.fire_watches()


class Recreator(Producer):
    """Creates a topic, writes a few records and deletes it, in a loop.

    Each generation has its own configs and partition count. It must accept writes, inherit no
    records, configs or offsets, and eventually be deleted.
    """

    generation = 0
    group: GroupClient | None = None

    async def _run(self) -> None:
        zookeeper = next(iter(self.nodes.values())).zookeeper
        rng, path = self.world.random, znodes.topic_path(RECREATED.topic)

        def write(path: str, data: bytes = b"") -> None:
            zookeeper.tree.create(Create(path, data), zookeeper.now_ms())
            zookeeper.fire_watches()

        while True:
            self.idle = True
            await self.pause()
            if self.stopping:
                continue
            self.idle = False
            self.generation += 1
            replicas = rng.sample(list(self.nodes), rng.choice((2, 3)))
            assignment = dict.fromkeys(range(rng.choice((1, 1, 2, 3))), replicas)
            configs = {"retention.ms": str(_LONG_RETENTION_MS + self.generation)}
            write(znodes.config_path("topics", RECREATED.topic), znodes.encode_config(configs))
            topic_id = rng.randbytes(16)
            write(path, znodes.encode_topic(TopicNode(topic_id, assignment)))
            while zookeeper.state(RECREATED) is None:  # wait for the controller
                await self.pause()
            consumed = RECREATED._replace(partition=rng.randrange(len(assignment)))
            if self.group is not None:
                await self._check_offset(consumed, -1)
                await self.group.commit(consumed, self.generation)
            for _ in range(rng.choice((0, 1, 5))):
                await self._write_one()
                self._check(topic_id, zookeeper.state(RECREATED).isr)
            while rng.random() < 0.8 and len(zookeeper.state(RECREATED).isr) < len(replicas):
                await self.pause()
            self._check_configs(topic_id)
            if self.group is not None:
                await self._check_offset(consumed, self.generation)
                await self.pause()  # lets the coordinator fail before the deletion
            write(znodes.delete_topic_path(RECREATED.topic))
            if rng.random() < 0.3:
                change_configs(zookeeper, RECREATED.topic, {"retention.ms": "1"})
            while zookeeper.tree.exists(path) is not None:
                await self.pause()
            self.sent += 1

    async def _write_one(self) -> None:
        while True:
            await self.pause()
            leader = self.leader(RECREATED)
            if leader is None:
                continue
            request = self._request([b"%d" % self.generation])
            with contextlib.suppress(BrokerUnavailable):
                response = await (await self.link(leader)).send(request, ProduceResponse, 7)
                if response.responses[0].partition_responses[0].error_code == ErrorCode.NONE:
                    return

    async def _check_offset(self, tp: TopicPartition, expected: int) -> None:
        found = await self.group.fetch(tp)
        if found != expected:
            self.world.violation(
                f"the group has offset {found} instead of {expected} in topic {self.generation}"
            )

    def _check_configs(self, topic_id: bytes) -> None:
        for node in self.nodes.values():
            partition = node.partition(RECREATED)
            if partition is None or partition.topic_id != topic_id:
                continue
            found = partition.log.config.retention_ms
            if found != _LONG_RETENTION_MS + self.generation:
                self.world.violation(
                    f"{node.broker_id} has retention.ms={found} in topic {self.generation}"
                )

    def _check(self, topic_id: bytes, isr: tuple[int, ...]) -> None:
        """Check that the first record of each replica is this topic's.

        Deletion does not wait for a broker without a session. That broker may still hold the old
        topic, but only under the old id, and outside the new topic's ISR.
        """
        for node in self.nodes.values():
            partition = node.partition(RECREATED)
            if partition is None or partition.log.offline or node.fs.failures:
                continue
            if partition.topic_id != topic_id and node.broker_id not in isr:
                continue
            if not partition.log.log_end_offset:
                continue
            data = bytes(partition.log.read(0, 1, partition.log.log_end_offset).view())
            position, _, _ = next(iter_batches(data))
            header = read_header(data, position)
            value = next(iter_records(data, position, header, 1 << 20)).value
            if int(value) != self.generation:
                self.world.violation(f"{node.broker_id} has {value!r} in topic {self.generation}")
