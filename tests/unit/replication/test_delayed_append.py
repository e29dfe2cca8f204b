"""A coordinator's delayed append when leadership changes before it is replicated."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k04_leader_and_isr import (
    LeaderAndIsrPartitionState,
    LeaderAndIsrRequest,
    LeaderAndIsrTopicState,
)
from kavka.replication.partitions.purgatory import DelayedOperation
from kavka.replication.replicas.controller_requests import ControllerRequests
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.runtime.clock import ManualClock
from tests.support.partitions import FakeLog

ME, OTHER, DEAD = 1, 2, 3
ALL = [ME, OTHER, DEAD]


class Case:
    """A partition that this broker leads in epoch 1, with one unreplicated record."""

    def __init__(self) -> None:
        self.log = FakeLog()
        self.parked: list[DelayedOperation] = []
        self.codes: list[ErrorCode] = []
        self.manager = ReplicaManager(
            ME,
            cast(Any, SimpleNamespace(get_or_create=lambda *_, **__: self.log)),
            cast(Any, SimpleNamespace(has_partition=lambda *_: True)),
            lambda _: cast(Any, None),
            cast(
                Any,
                SimpleNamespace(
                    notify=lambda _: None, park=lambda operation, *_: self.parked.append(operation)
                ),
            ),
            ManualClock(),
        )
        self.lead(1, ME, ALL)
        self.log.log_end_offset = 1
        self.manager.when_replicated("t", 0, 1, 1000, self.codes.append)

    def lead(self, epoch: int, leader: int, isr: list[int]) -> None:
        state = LeaderAndIsrPartitionState(
            partition_index=0, leader=leader, leader_epoch=epoch, isr=isr, replicas=ALL
        )
        topic = LeaderAndIsrTopicState(topic_name="t", partition_states=[state])
        request = LeaderAndIsrRequest(topic_states=[topic])
        response = ControllerRequests(self.manager).apply_leader_and_isr(request)
        assert response.partition_errors[0].error_code == ErrorCode.NONE

    def check(self) -> list[ErrorCode]:
        (operation,) = self.parked
        assert operation.try_complete(self.manager.partition("t", 0)) == bool(self.codes)
        return self.codes


def test_an_append_completes_after_the_controller_shrinks_the_isr() -> None:
    case = Case()
    assert case.check() == []
    case.lead(2, ME, [ME, OTHER])
    assert case.check() == []
    case.manager.partition("t", 0).follower_fetched(OTHER, 1, 0)
    assert case.check() == [ErrorCode.NONE]


@pytest.mark.parametrize("back", [False, True])
def test_an_append_fails_if_another_broker_led_in_between(back: bool) -> None:
    case = Case()
    case.lead(2, OTHER, ALL)
    if back:
        case.lead(3, ME, [ME])
    assert case.check() == [ErrorCode.NOT_LEADER_OR_FOLLOWER]


def test_a_follower_rejects_a_coordinators_append() -> None:
    case = Case()
    case.lead(2, OTHER, ALL)
    with pytest.raises(KafkaError) as raised:
        case.manager.append_internal("t", 0, bytearray(100))
    assert raised.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
