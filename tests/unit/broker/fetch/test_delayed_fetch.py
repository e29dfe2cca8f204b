"""A repeated empty poll on the fast path gets the same response as a newly decoded one."""

from collections.abc import Iterator
from typing import Final

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.fetch.empty_poll import EmptyPoll
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from kavka.protocol.records.batch import Record, build_batch
from tests.support.wire import WireClient

WAIT_MS: Final = 10
SESSIONLESS: Final = (4, 6, 7, 11, 12)
WITH_SESSIONS: Final = (7, 11, 12)


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker() as broker:
        yield broker


def connect(broker: EmbeddedBroker) -> WireClient:
    return WireClient(int(broker.bootstrap.rpartition(":")[2]))


@pytest.fixture
def topic(broker: EmbeddedBroker, request: pytest.FixtureRequest) -> str:
    name = "".join(c if c.isalnum() else "-" for c in request.node.name)
    with connect(broker) as client:
        wanted = CreatableTopic(name=name, num_partitions=2, replication_factor=1)
        create = CreateTopicsRequest(topics=[wanted], timeout_ms=10_000)
        assert not client.call(create, CreateTopicsResponse, 2).topics[0].error_code
        while client.produce(name, batch()).responses[0].partition_responses[0].error_code:
            pass
    return name


def batch() -> bytes:
    return build_batch([Record(0, 0, None, b"v", ())], base_offset=0)


def poll(topic: str, offset: int = 1, session: int = 0, epoch: int = -1) -> FetchRequest:
    """Return a poll of both partitions, which an incremental request does not list."""
    return FetchRequest(
        max_wait_ms=WAIT_MS,
        min_bytes=1,
        max_bytes=1 << 20,
        session_id=session,
        session_epoch=epoch,
        topics=[]
        if epoch > 0
        else [
            FetchTopic(
                topic=topic,
                partitions=[
                    FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20),
                    FetchPartition(partition=1, fetch_offset=0, partition_max_bytes=1 << 20),
                ],
            )
        ],
    )


@pytest.mark.parametrize("version", SESSIONLESS)
def test_a_repeated_poll_gets_the_same_response(
    broker: EmbeddedBroker, topic: str, repeats: list[type], version: int
) -> None:
    with connect(broker) as client:
        first, *others = (client.call(poll(topic), FetchResponse, version) for _ in range(5))
        assert [part.high_watermark for part in first.responses[0].partitions] == [1, 0]
        assert not any(part.error_code for part in first.responses[0].partitions)
        assert others == [first] * 4
    assert len(repeats) == 4


@pytest.mark.parametrize("version", SESSIONLESS)
def test_an_append_completes_a_repeated_poll(
    broker: EmbeddedBroker, topic: str, repeats: list[type], version: int
) -> None:
    with connect(broker) as client, connect(broker) as producer:
        for _ in range(2):
            client.call(poll(topic), FetchResponse, version)
        client.call(poll(topic), FetchResponse, version)
        client.send(poll(topic), version)
        producer.produce(topic, batch(), partition=1)
        response = client.receive(FetchResponse, version)
        if not response.responses[0].partitions[1].records:  # it expired before the append
            response = client.call(poll(topic), FetchResponse, version)
        assert response.responses[0].partitions[1].records
    assert repeats


@pytest.mark.parametrize("version", SESSIONLESS)
def test_an_append_between_polls_is_returned(
    broker: EmbeddedBroker, topic: str, repeats: list[type], version: int
) -> None:
    with connect(broker) as client:
        for _ in range(4):
            client.call(poll(topic), FetchResponse, version)
        client.produce(topic, batch())
        response = client.call(poll(topic), FetchResponse, version)
        assert response.responses[0].partitions[0].records
        assert response.responses[0].partitions[0].high_watermark == 2
    assert repeats.count(EmptyPoll) == 1


def test_a_different_request_takes_the_normal_path(
    broker: EmbeddedBroker, topic: str, repeats: list[type]
) -> None:
    with connect(broker) as client:
        for _ in range(4):
            client.call(poll(topic), FetchResponse, 11)
        response = client.call(poll(topic, offset=0), FetchResponse, 11)
        assert response.responses[0].partitions[0].records
        response = client.call(poll(topic, offset=7), FetchResponse, 11)
        assert response.responses[0].partitions[0].error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert repeats.count(EmptyPoll) == 1


def test_a_new_log_start_offset_is_reported(
    broker: EmbeddedBroker, topic: str, repeats: list[type]
) -> None:
    with connect(broker) as client:
        for _ in range(4):
            client.call(poll(topic), FetchResponse, 11)
        request = DeleteRecordsRequest(
            topics=[
                DeleteRecordsTopic(
                    name=topic,
                    partitions=[DeleteRecordsPartition(partition_index=0, offset=1)],
                )
            ],
            timeout_ms=10_000,
        )
        client.call(request, DeleteRecordsResponse, 1)
        response = client.call(poll(topic), FetchResponse, 11)
        assert response.responses[0].partitions[0].log_start_offset == 1
    assert repeats.count(EmptyPoll) == 1


def test_a_deleted_topic_is_reported(
    broker: EmbeddedBroker, topic: str, repeats: list[type]
) -> None:
    with connect(broker) as client:
        for _ in range(4):
            client.call(poll(topic), FetchResponse, 11)
        delete = DeleteTopicsRequest(topic_names=[topic], timeout_ms=10_000)
        assert not client.call(delete, DeleteTopicsResponse, 1).responses[0].error_code
        response = client.call(poll(topic), FetchResponse, 11)
        assert {part.error_code for part in response.responses[0].partitions} <= {
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            ErrorCode.NOT_LEADER_OR_FOLLOWER,
        }
    assert repeats.count(EmptyPoll) == 1


@pytest.mark.parametrize("version", WITH_SESSIONS)
def test_repeated_polls_advance_the_session_epoch(
    broker: EmbeddedBroker, topic: str, repeats: list[type], version: int
) -> None:
    with connect(broker) as client:
        first = client.call(poll(topic, epoch=0), FetchResponse, version)
        session = first.session_id
        assert session
        for epoch in range(1, 5):
            response = client.call(poll(topic, 1, session, epoch), FetchResponse, version)
            assert response == FetchResponse(session_id=session)
        assert len(repeats) == 3
        client.produce(topic, batch())
        response = client.call(poll(topic, 1, session, 5), FetchResponse, version)
        assert response.responses[0].partitions[0].records
        response = client.call(poll(topic, 1, session, 5), FetchResponse, version)
        assert response.error_code == ErrorCode.INVALID_FETCH_SESSION_EPOCH


def test_a_skipped_session_epoch_is_rejected(
    broker: EmbeddedBroker, topic: str, repeats: list[type]
) -> None:
    with connect(broker) as client:
        session = client.call(poll(topic, epoch=0), FetchResponse, 11).session_id
        for epoch in (1, 2):
            client.call(poll(topic, 1, session, epoch), FetchResponse, 11)
        response = client.call(poll(topic, 1, session, 4), FetchResponse, 11)
        assert response.error_code == ErrorCode.INVALID_FETCH_SESSION_EPOCH
    assert len(repeats) == 1


def test_other_apis_do_not_disable_the_fast_path(
    broker: EmbeddedBroker, topic: str, repeats: list[type]
) -> None:
    ends = ListOffsetsRequest(
        topics=[
            ListOffsetsTopic(
                name=topic, partitions=[ListOffsetsPartition(partition_index=0, timestamp=-1)]
            )
        ]
    )
    with connect(broker) as client:
        expected = client.call(poll(topic), FetchResponse, 11)
        for _ in range(2):
            response = client.call(ends, ListOffsetsResponse, 1)
            assert response.topics[0].partitions[0].offset == 1
            assert client.call(poll(topic), FetchResponse, 11) == expected
    assert len(repeats) == 2


@pytest.mark.parametrize("version", SESSIONLESS)
def test_a_notification_without_a_change_leaves_the_response_unchanged(
    broker: EmbeddedBroker, topic: str, repeats: list[type], version: int
) -> None:
    parts = broker.parts
    with connect(broker) as client:
        for _ in range(2):
            client.call(poll(topic), FetchResponse, version)
        client.send(poll(topic), version)
        while len(repeats) < 2:
            pass  # until it is parked
        partition = parts.replicas.find(topic, 0)
        parts.loop.call_soon_threadsafe(parts.purgatory.notify, partition)
        first = client.receive(FetchResponse, version)
        assert client.call(poll(topic), FetchResponse, version) == first
