"""Readings and a management store of a cluster that loses a broker or ZooKeeper."""

from kavka.client.admin.statistics import Reading
from kavka.client.admin.topics import Partition, Topic
from kavka.protocol.messages.k30002_read_management_data import ReadManagementDataResponse
from kavka.protocol.messages.k30003_write_management_data import WriteManagementDataRequest
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse, ZooKeeperState
from kavka.protocol.topics import TopicPartition
from tests.support.memory_store import MemoryStore
from tests.support.monitoring_samples import broker

LOST = ZooKeeperState.DISCONNECTED
OUTAGE = {("outage", ""): (b"", 0)}


def report(node: int, zookeeper: int = ZooKeeperState.CONNECTED, **fields):
    return DescribeHealthResponse(broker_id=node, zookeeper=zookeeper, has_console=True, **fields)


def reading(*, second_is_up: bool = True, zookeeper: int = ZooKeeperState.CONNECTED) -> Reading:
    """Return a reading in which group g lags by 10 in each broker's partition."""
    first = broker()._replace(report=report(1, zookeeper))
    second = broker()._replace(report=report(2, zookeeper))
    partitions = [Partition(index, index + 1, [index + 1], [index + 1], [], 0) for index in (0, 1)]
    offsets = {TopicPartition("a.b", 0): 100, TopicPartition("a.b", 1): -3}
    brokers = {1: first, 2: second if second_is_up else None}
    return Reading(0.0, 1, brokers, {"a.b": Topic("a.b", None, False, partitions)}, {"g": offsets})


class FailingStore(MemoryStore):
    """A broker that serves reads from its copy while the shared dict has the key "outage"."""

    async def send(self, request, response, broker=None, *, timeout=None):
        is_down = ("outage", "") in self.kept
        assert not (is_down and isinstance(request, WriteManagementDataRequest)), "would time out"
        result = await super().send(request, response, broker, timeout=timeout)
        if isinstance(result, ReadManagementDataResponse):
            result.cached = is_down
        return result
