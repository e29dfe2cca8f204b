"""``/readyz`` on a broker that cannot serve all the partitions that it leads."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from kavka.config.broker import BrokerConfig
from kavka.management.api import probes
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)


class FakeAppState:
    """Fake AppState whose broker returns ``error`` for partition 1 and succeeds for the others."""

    def __init__(self, error: ErrorCode) -> None:
        self.error = error
        self.brokers = self

    async def send(self, request: ListOffsetsRequest, *_: object, timeout: float) -> Any:
        topics = [
            ListOffsetsTopicResponse(
                name=topic.name,
                partitions=[
                    ListOffsetsPartitionResponse(
                        partition_index=each.partition_index,
                        error_code=self.error if each.partition_index == 1 else 0,
                    )
                    for each in topic.partitions
                ],
            )
            for topic in request.topics
        ]
        return ListOffsetsResponse(topics=topics)


@pytest.mark.parametrize(
    ("error", "count"),
    [
        (ErrorCode.NONE, 0),
        (ErrorCode.KAFKA_STORAGE_ERROR, 1),
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, 1),
        (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, 0),  # deleted during the probe
    ],
)
def test_unavailable_led_partitions_are_counted(error: ErrorCode, count: int) -> None:
    partitions = [("a", 0), ("a", 1), ("b", 2)]
    assert asyncio.run(probes._count_unavailable(FakeAppState(error), partitions)) == count  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("leader", "replicas", "isr", "count"),
    [(1, [1, 2], [1], 1), (1, [1, 2], [1, 2], 0), (1, [1, 3], [1], 0), (-1, [1, 2], [1], 0)],
)
def test_own_replicas_behind_a_leader_are_counted(leader, replicas, isr, count):
    partition = SimpleNamespace(leader_id=leader, replica_nodes=replicas, isr_nodes=isr)
    metadata = SimpleNamespace(topics=[SimpleNamespace(partitions=[partition])])
    assert probes._count_out_of_sync(metadata, 2) == count


def test_in_sync_covers_the_other_brokers_of_the_machine():
    partition = SimpleNamespace(leader_id=2, replica_nodes=[2, 101, 102], isr_nodes=[2])

    async def send(*_, timeout):
        brokers = [SimpleNamespace(node_id=each) for each in (1, 2, 101)]
        return SimpleNamespace(brokers=brokers, topics=[SimpleNamespace(partitions=[partition])])

    config = BrokerConfig({"zookeeper.connect": "zk:2181", "brokers.per.machine": "2"})
    app = SimpleNamespace(broker_id=1, config=config, brokers=SimpleNamespace(send=send))
    call = SimpleNamespace(app=app, optional_user=None)
    with pytest.raises(Problem, match="1 replicas of broker 101 are not in the ISR"):
        asyncio.run(probes.in_sync(call))
    partition.isr_nodes.append(101)
    assert asyncio.run(probes.in_sync(call)).status == "ok"
