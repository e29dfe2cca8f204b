"""A broker's handling of controller requests: config loading, fencing and batching."""

import asyncio
from collections.abc import Callable

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k04_leader_and_isr import (
    LeaderAndIsrPartitionError,
    LeaderAndIsrPartitionState,
    LeaderAndIsrRequest,
    LeaderAndIsrResponse,
    LeaderAndIsrTopicError,
    LeaderAndIsrTopicState,
)
from kavka.protocol.messages.k05_stop_replica import (
    StopReplicaPartitionError,
    StopReplicaPartitionState,
    StopReplicaRequest,
    StopReplicaResponse,
    StopReplicaTopicState,
)
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataPartitionState,
    UpdateMetadataRequest,
    UpdateMetadataResponse,
    UpdateMetadataTopicState,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.replication.controller.channels import ControlRequest, ControlResponse
from kavka.replication.inbox.controller_inbox import (
    ConfigLoadingChannel,
    FencingChannel,
    LoopbackChannel,
    error_response,
)
from kavka.replication.inbox.request_parts import PARTITIONS_AT_ONCE
from kavka.replication.metadata import MetadataCache
from kavka.replication.store.base import StoreUnavailable


class Recorder:
    """A fake config store and downstream channel that record their calls in one list."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.failing = False
        self.gate = asyncio.Event()
        self.gate.set()

    async def load_topics(self, topics: dict[str, bytes]) -> None:
        await self.gate.wait()
        if self.failing:
            raise StoreUnavailable("no disk")
        self.events.append(f"load {','.join(topics)}")

    def send(self, request: ControlRequest, on_response: Callable[[ControlResponse], None]) -> None:
        self.events.append(type(request).__name__)
        match request:
            case UpdateMetadataRequest():
                on_response(UpdateMetadataResponse())
            case StopReplicaRequest():
                on_response(StopReplicaResponse())
            case _:
                on_response(LeaderAndIsrResponse())

    async def settled(self) -> None:
        """Return immediately: no request is ever outstanding."""

    def close(self) -> None:
        self.events.append("close")


def lead(topic: str) -> LeaderAndIsrRequest:
    return LeaderAndIsrRequest(topic_states=[LeaderAndIsrTopicState(topic_name=topic)])


def test_configs_are_loaded_before_logs_are_opened_and_order_is_kept() -> None:
    async def run() -> None:
        recorder, responses = Recorder(), []
        channel = ConfigLoadingChannel(recorder, recorder)
        recorder.gate.clear()
        channel.send(UpdateMetadataRequest(), responses.append)
        assert len(responses) == 1  # nothing to wait for
        channel.send(lead("a"), responses.append)
        channel.send(UpdateMetadataRequest(), responses.append)
        channel.send(lead("b"), responses.append)
        await asyncio.sleep(0)
        assert len(responses) == 1
        recorder.gate.set()
        await channel.settled()
        assert recorder.events == [
            "UpdateMetadataRequest", "load a", "LeaderAndIsrRequest",
            "UpdateMetadataRequest", "load b", "LeaderAndIsrRequest",
        ]  # fmt: skip
        assert [type(result) for result in responses] == [
            UpdateMetadataResponse,
            LeaderAndIsrResponse,
            UpdateMetadataResponse,
            LeaderAndIsrResponse,
        ]
        await channel.settled()

    asyncio.run(run())


def test_a_failing_store_does_not_stop_the_controller() -> None:
    async def run() -> None:
        recorder, responses = Recorder(), []
        recorder.failing = True
        channel = ConfigLoadingChannel(recorder, recorder)
        channel.send(lead("a"), responses.append)
        await channel.settled()
        assert len(responses) == 1
        assert responses[0].error_code != ErrorCode.NONE
        assert recorder.events == []  # no log is opened with the wrong configs

    asyncio.run(run())


def test_a_closed_channel_sends_nothing_more() -> None:
    async def run() -> None:
        recorder, responses = Recorder(), []
        channel = ConfigLoadingChannel(recorder, recorder)
        recorder.gate.clear()
        channel.send(lead("a"), responses.append)
        await asyncio.sleep(0)
        channel.close()
        recorder.gate.set()
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert (recorder.events, responses) == (["close"], [])

    asyncio.run(run())


class Replicas:
    def __init__(self) -> None:
        self.controller_epoch = 5


@pytest.mark.parametrize(
    ("controller_epoch", "broker_epoch", "code"),
    [
        (5, 100, ErrorCode.NONE),
        (6, -1, ErrorCode.NONE),  # from a Kafka version without broker epochs
        (6, 101, ErrorCode.NONE),  # the controller saw the registration before the broker did
        (4, 100, ErrorCode.STALE_CONTROLLER_EPOCH),
        (6, 99, ErrorCode.STALE_BROKER_EPOCH),
    ],
)
@pytest.mark.parametrize("kind", [LeaderAndIsrRequest, UpdateMetadataRequest, StopReplicaRequest])
def test_stale_controller_and_broker_epochs_are_fenced(
    kind: "type[ControlRequest]", controller_epoch: int, broker_epoch: int, code: ErrorCode
) -> None:
    recorder, replicas, responses = Recorder(), Replicas(), list[ControlResponse]()
    fence = FencingChannel(recorder, replicas, MetadataCache("cluster"))
    fence.broker_epoch = 100
    request = kind(controller_epoch=controller_epoch, broker_epoch=broker_epoch)
    fence.send(request, responses.append)
    (result,) = responses
    assert result.error_code == code
    assert recorder.events == ([kind.__name__] if code is ErrorCode.NONE else [])
    assert replicas.controller_epoch == (controller_epoch if code is ErrorCode.NONE else 5)


def test_requests_are_held_until_the_broker_has_registered() -> None:
    """They could be meant for the broker's previous run, whose records it may have lost."""
    recorder = Recorder()
    fence = FencingChannel(recorder, Replicas(), MetadataCache("cluster"))
    fence.hold()
    responses: list[ControlResponse] = []
    for epoch in (6, 7):
        request = UpdateMetadataRequest(controller_id=1, controller_epoch=6, broker_epoch=epoch)
        fence.send(request, responses.append)
    assert not responses
    fence.broker_epoch = 7
    assert [result.error_code for result in responses] == [ErrorCode.STALE_BROKER_EPOCH, 0]
    assert recorder.events == ["UpdateMetadataRequest"]


def test_topic_ids_missing_from_old_versions_are_filled_in() -> None:
    metadata = MetadataCache("cluster")
    known = UpdateMetadataTopicState(
        topic_name="t",
        topic_id=b"t" * 16,
        partition_states=[UpdateMetadataPartitionState(leader=1)],
    )
    metadata.update(UpdateMetadataRequest(topic_states=[known]))
    fence = FencingChannel(Recorder(), Replicas(), metadata)
    request = LeaderAndIsrRequest(
        controller_epoch=5,
        topic_states=[
            LeaderAndIsrTopicState(topic_name="t"),
            LeaderAndIsrTopicState(topic_name="u"),
        ],
    )
    fence.send(request, lambda _: None)
    assert [topic.topic_id for topic in request.topic_states] == [b"t" * 16, ZERO_UUID]


def test_a_resigned_controller_gets_no_responses_and_leaves_the_inbox_open() -> None:
    async def run() -> None:
        recorder, responses, others = Recorder(), [], []
        inbox = ConfigLoadingChannel(recorder, recorder)
        own = LoopbackChannel(inbox)
        recorder.gate.clear()
        own.send(lead("a"), responses.append)
        inbox.send(lead("b"), others.append)
        own.close()
        recorder.gate.set()
        await inbox.settled()
        assert (len(responses), len(others)) == (0, 1)
        assert "close" not in recorder.events

    asyncio.run(run())


class ExecutingChannel(Recorder):
    """A channel that executes requests and records whether the event loop ran in between."""

    def __init__(self) -> None:
        super().__init__()
        self.sizes: list[int] = []
        self.refuse_from = 1_000_000

    def send(self, request: ControlRequest, on_response: Callable[[ControlResponse], None]) -> None:
        if isinstance(request, UpdateMetadataRequest):
            self.events.append("metadata")
            on_response(UpdateMetadataResponse())
            return
        partitions = [state for topic in request.topic_states for state in topic.partition_states]
        self.sizes.append(len(partitions))
        if sum(self.sizes) > self.refuse_from:
            on_response(error_response(request, ErrorCode.STALE_BROKER_EPOCH))
        elif isinstance(request, StopReplicaRequest):
            errors = [
                StopReplicaPartitionError(partition_index=p.partition_index) for p in partitions
            ]
            on_response(StopReplicaResponse(partition_errors=errors))
        else:
            topics = [
                LeaderAndIsrTopicError(
                    topic_id=topic.topic_id,
                    partition_errors=[
                        LeaderAndIsrPartitionError(
                            topic_name=topic.topic_name, partition_index=state.partition_index
                        )
                        for state in topic.partition_states
                    ],
                )
                for topic in request.topic_states
            ]
            flat = [error for topic in topics for error in topic.partition_errors]
            on_response(LeaderAndIsrResponse(topics=topics, partition_errors=flat))


def leads(counts: dict[str, int]) -> LeaderAndIsrRequest:
    return LeaderAndIsrRequest(
        topic_states=[
            LeaderAndIsrTopicState(
                topic_name=name,
                topic_id=name.encode() * 16,
                partition_states=[LeaderAndIsrPartitionState(partition_index=i) for i in range(n)],
            )
            for name, n in counts.items()
        ]
    )


def stops(count: int) -> StopReplicaRequest:
    states = [StopReplicaPartitionState(partition_index=i) for i in range(count)]
    return StopReplicaRequest(
        topic_states=[StopReplicaTopicState(topic_name="a", partition_states=states)]
    )


def test_a_large_request_is_split_into_batches_with_one_response() -> None:
    async def run() -> None:
        carrying, responses, iterations = ExecutingChannel(), [], 0
        channel = ConfigLoadingChannel(carrying, carrying)
        channel.send(leads({"a": 12, "b": 1, "c": 0, "d": 7}), responses.append)
        channel.send(stops(11), responses.append)
        channel.send(UpdateMetadataRequest(), responses.append)
        channel.send(stops(2), responses.append)
        while len(responses) < 4:
            iterations += 1
            await asyncio.sleep(0)
        led, stopped, _, few = responses
        assert max(carrying.sizes) == PARTITIONS_AT_ONCE
        assert iterations > 20 / PARTITIONS_AT_ONCE  # other callbacks ran in between
        assert [
            (t.topic_id[:1], [e.partition_index for e in t.partition_errors]) for t in led.topics
        ] == [
            (b"a", list(range(12))),
            (b"b", [0]),
            (b"c", []),
            (b"d", list(range(7))),
        ]
        assert len(led.partition_errors) == 20
        assert [error.partition_index for error in stopped.partition_errors] == list(range(11))
        assert len(few.partition_errors) == 2

    asyncio.run(run())


def test_a_rejected_batch_fails_the_whole_request() -> None:
    async def run() -> None:
        carrying, responses = ExecutingChannel(), []
        carrying.refuse_from = 7
        channel = ConfigLoadingChannel(carrying, carrying)
        channel.send(leads({"a": 12}), responses.append)
        await channel.settled()
        assert [(result.error_code, result.topics) for result in responses] == [
            (ErrorCode.STALE_BROKER_EPOCH, [])
        ]

    asyncio.run(run())
