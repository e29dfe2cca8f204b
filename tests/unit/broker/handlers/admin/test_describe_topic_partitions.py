"""DescribeTopicPartitions returns every partition exactly once, at any page size."""

from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataBroker,
    UpdateMetadataEndpoint,
    UpdateMetadataPartitionState,
    UpdateMetadataRequest,
    UpdateMetadataTopicState,
)
from kavka.protocol.messages.k75_describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    TopicRequest,
)
from kavka.replication.controller.operations import NewTopic
from tests.unit.broker.handlers.admin.harness import Admin, run
from tests.unit.replication.harness import NODE, TIMEOUT_MS


def request_for(*names: str, limit: int = 2000, cursor: tuple[str, int] | None = None):
    return DescribeTopicPartitionsRequest(
        topics=[TopicRequest(name=name) for name in names],
        response_partition_limit=limit,
        cursor=cursor and Cursor(topic_name=cursor[0], partition_index=cursor[1]),
    )


@pytest.mark.parametrize("limit", range(-1, 8))
def test_pages_add_up_to_the_full_result(tmp_path: Path, limit: int) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        await admin.harness.controller.create_topics(
            [NewTopic("c", 1), NewTopic("a", 3), NewTopic("b", 2)], timeout_ms=TIMEOUT_MS
        )
        seen, cursor = [], None
        while True:
            response = await admin.call(
                0, request_for(limit=limit, cursor=cursor), DescribeTopicPartitionsResponse
            )
            page = [(t.name, p.partition_index) for t in response.topics for p in t.partitions]
            assert 1 <= len(page) <= max(limit, 1)
            seen += page
            if response.next_cursor is None:
                break
            cursor = (response.next_cursor.topic_name, response.next_cursor.partition_index)
        assert seen == [("a", 0), ("a", 1), ("a", 2), ("b", 0), ("b", 1), ("c", 0)]

    run(admin, scenario)


def test_named_topics_are_described_and_unknown_ones_reported(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        await admin.harness.controller.create_topics([NewTopic("t")], timeout_ms=TIMEOUT_MS)
        response = await admin.call(
            0, request_for("u", "t", "bad name", "t"), DescribeTopicPartitionsResponse
        )
        assert [(topic.name, topic.error_code) for topic in response.topics] == [
            ("bad name", ErrorCode.INVALID_TOPIC_EXCEPTION),
            ("t", ErrorCode.NONE),
            ("u", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ]
        assert response.topics[1].topic_id == admin.harness.metadata.topic_id("t")
        for cursor in (("x", 0), ("t", -1)):
            response = await admin.call(
                0, request_for("t", cursor=cursor), DescribeTopicPartitionsResponse
            )
            assert [topic.error_code for topic in response.topics] == [ErrorCode.INVALID_REQUEST]

    run(admin, scenario)


def test_eligible_and_offline_replicas_are_reported(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        state = UpdateMetadataPartitionState(
            topic_name="t",
            partition_index=0,
            controller_epoch=1,
            leader=8,
            leader_epoch=3,
            isr=[8, 9],  # the stored ISR includes the eligible replicas
            zk_version=1,
            replicas=[8, 9, NODE],
            offline_replicas=[8],
            eligible_leader_replicas=[9],
        )
        endpoint = UpdateMetadataEndpoint(
            port=9092, host="host1", listener="PLAINTEXT", security_protocol=0
        )
        admin.harness.metadata.update(
            UpdateMetadataRequest(
                controller_id=NODE,
                controller_epoch=1,
                broker_epoch=1,
                topic_states=[UpdateMetadataTopicState(topic_name="t", partition_states=[state])],
                live_brokers=[UpdateMetadataBroker(id=NODE, endpoints=[endpoint])],
            )
        )
        response = await admin.call(0, request_for("t"), DescribeTopicPartitionsResponse)
        [partition] = response.topics[0].partitions
        assert partition.error_code == ErrorCode.NONE
        assert (partition.leader_id, partition.leader_epoch) == (-1, 3)
        assert (partition.isr_nodes, partition.eligible_leader_replicas) == ([8], [9])
        assert partition.offline_replicas == [8, 9]

    run(admin, scenario)


def test_an_unknown_topic_has_authorized_operations_too(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        (topic,) = (
            await admin.call(0, request_for("none"), DescribeTopicPartitionsResponse)
        ).topics
        assert topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert topic.topic_authorized_operations == 3576  # all that apply to topics

    run(admin, scenario)
