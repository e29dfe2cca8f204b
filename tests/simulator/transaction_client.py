"""A transactional producer whose coordinator does not lead its partitions."""

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import (
    ProduceRequest,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from tests.simulator.cluster import Cluster
from tests.simulator.steps import pass_time
from tests.support.wire_producer import TransactionalProducer

NONE = ErrorCode.NONE
LEADER = 1
COORDINATOR = 3
PARTITIONS = 2


class Client:
    """A producer whose transaction has all partitions."""

    def __init__(self):
        self.cluster = cluster = Cluster(
            PARTITIONS,
            log_segment_bytes=str(1 << 20),
            transaction_state_log_num_partitions="3",
            log_message_timestamp_after_max_ms=str(2**62),  # the producer has the real time
        )
        cluster.network.delay = lambda: 0.005
        self.partition = 0
        cluster.wait(lambda: self.find("a", key_type=0) > 0 and self.find("a") > 0)
        pass_time(cluster, 2)
        name = next(name for name in "abc" if self.find(name) == COORDINATOR)
        self.producer = TransactionalProducer(self, name).init()
        for index in range(PARTITIONS):
            assert self.producer.add("t", partition=index) == [NONE]

    def find(self, key, key_type=1):
        request = FindCoordinatorRequest(key=key, key_type=key_type)
        return self.call(request, FindCoordinatorResponse, 1).node_id

    def call(self, request, response_class, version):
        if not isinstance(request, ProduceRequest):
            return self.cluster.call(COORDINATOR, request, response_class, version)
        request.topic_data[0].partition_data[0].index = self.partition
        return self.cluster.call(LEADER, request, response_class, version)

    def write(self, partition):
        """Send a partition's first batch, and return the error code."""
        self.partition = partition
        self.producer.sequences.clear()
        return self.producer.produce("t", b"value")
