"""A caller of the share state persister in a simulated cluster."""

from kavka.broker.share.state.model import ACKNOWLEDGED, SharePartitionKey, ShareState, StateBatch
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC, TopicPartition
from tests.simulator.cluster import Cluster

STATE = TopicPartition(SHARE_GROUP_STATE_TOPIC, 0)
KEYS = [SharePartitionKey("g", b"0123456789abcdef", index) for index in range(3)]


class Caller:
    """The persister of a broker that is not the coordinator of the initialized ``KEYS``."""

    def __init__(self) -> None:
        self.cluster = Cluster(3, share_coordinator_state_topic_num_partitions="1")
        self.broker = self.cluster.nodes[1].process.broker
        errors = self.run(self.broker.share_persister.initialize(dict.fromkeys(KEYS, 0), 1))
        assert errors == dict.fromkeys(KEYS)
        self.cluster.wait(lambda: self.cluster.isr(STATE) == {1, 2, 3})
        self.coordinator, own, self.third = sorted(
            self.cluster.nodes.values(), key=lambda n: not self.cluster.leads(n.broker_id, STATE)
        )
        self.broker = own.process.broker
        self.results = []

    def run(self, work):
        task = self.broker.loop.start(work)
        self.cluster.wait(task.done, 60)
        return task.result()

    def acknowledge(self, offsets, keys=KEYS[:1]):
        async def write():
            for offset in offsets:
                update = ShareState(1, 0, 0, 0, [StateBatch(offset, offset, ACKNOWLEDGED, 1)])
                for key in keys:
                    self.broker.share_persister.write(
                        key, update, lambda e, n=offset: self.results.append((n, e and e.code))
                    )

        self.run(write())

    def wait_for_results(self, count):
        self.cluster.wait(lambda: len(self.results) == count, 60)
