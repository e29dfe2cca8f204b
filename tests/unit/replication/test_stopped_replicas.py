"""The errors that requests get for a partition whose replica has been stopped."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k04_leader_and_isr import (
    LeaderAndIsrPartitionState,
    LeaderAndIsrRequest,
    LeaderAndIsrTopicState,
)
from kavka.protocol.messages.k05_stop_replica import (
    StopReplicaPartitionState,
    StopReplicaRequest,
    StopReplicaTopicState,
)
from kavka.replication.partitions.partition import Partition
from kavka.replication.replicas.controller_requests import ControllerRequests
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.runtime.clock import ManualClock
from tests.support.partitions import FakeLog

ME, OTHER = 1, 2


def stopped(*, delete: bool, known: bool) -> tuple[ReplicaManager, Partition]:
    """Return a manager and a partition that it led, then followed, and then stopped.

    ``known`` is whether the partition still exists in the cluster.
    """
    manager = ReplicaManager(
        ME,
        cast(
            Any,
            SimpleNamespace(get_or_create=lambda *_, **__: FakeLog(), delete=lambda *_, **__: None),
        ),
        cast(Any, SimpleNamespace(has_partition=lambda *_: known)),
        lambda _: cast(Any, None),
        cast(Any, SimpleNamespace(notify=lambda _: None)),
        ManualClock(),
    )
    requests = ControllerRequests(manager)
    for epoch, leader in enumerate((ME, OTHER)):
        state = LeaderAndIsrPartitionState(
            partition_index=0, leader=leader, leader_epoch=epoch, isr=[ME, OTHER], replicas=[1, 2]
        )
        topic = LeaderAndIsrTopicState(topic_name="t", partition_states=[state])
        response = requests.apply_leader_and_isr(LeaderAndIsrRequest(topic_states=[topic]))
        assert response.partition_errors[0].error_code == ErrorCode.NONE
    partition = manager.partition("t", 0)
    stop = StopReplicaPartitionState(partition_index=0, leader_epoch=1, delete_partition=delete)
    requests.stop_replica(
        StopReplicaRequest(
            topic_states=[StopReplicaTopicState(topic_name="t", partition_states=[stop])]
        )
    )
    return manager, partition


@pytest.mark.parametrize(
    ("delete", "known", "expected"),
    [
        (False, True, ErrorCode.NOT_LEADER_OR_FOLLOWER),  # controlled shutdown
        (True, True, ErrorCode.NOT_LEADER_OR_FOLLOWER),  # reassigned to other brokers
        (True, False, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    ],
)
def test_delayed_and_new_requests_get_the_same_error(
    delete: bool, known: bool, expected: ErrorCode
) -> None:
    manager, partition = stopped(delete=delete, known=known)
    with pytest.raises(KafkaError) as delayed:
        partition.require_leader()
    with pytest.raises(KafkaError) as new:
        manager.partition("t", 0)
    assert delayed.value.code is new.value.code is expected
