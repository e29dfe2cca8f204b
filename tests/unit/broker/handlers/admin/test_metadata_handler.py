"""Metadata: responses joined from cached parts, and automatic topic creation."""

import dataclasses
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.broker.handlers.metadata_cache import MetadataResponseCache, topic_response
from kavka.broker.security.authorization import AUTHORIZED_OPERATIONS_OMITTED
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponseTopic,
)
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataBroker,
    UpdateMetadataEndpoint,
    UpdateMetadataPartitionState,
    UpdateMetadataRequest,
    UpdateMetadataTopicState,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.replication.controller.operations import NewTopic
from kavka.replication.metadata import MetadataCache
from tests.support.scale import scaled
from tests.unit.broker.handlers.admin.harness import Admin, result_of, run
from tests.unit.replication.harness import NODE, TIMEOUT_MS

VERSIONS = range(13)
ALL_TOPIC_OPERATIONS = 3576
ALL_CLUSTER_OPERATIONS = 8096


def request_for(*names: str, create: bool = False) -> MetadataRequest:
    return MetadataRequest(
        topics=[MetadataRequestTopic(name=name) for name in names],
        allow_auto_topic_creation=create,
    )


@pytest.mark.parametrize("version", VERSIONS)
def test_all_topics_are_listed(tmp_path: Path, version: int) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        await admin.harness.controller.create_topics(
            [NewTopic("t", 2), NewTopic("__consumer_offsets", 1)], timeout_ms=TIMEOUT_MS
        )
        everything = MetadataRequest(topics=None if version else [])
        response = await admin.call(version, everything, MetadataResponse)
        assert [b.node_id for b in response.brokers] == [NODE]
        assert (response.brokers[0].host, response.brokers[0].port) == ("host1", 9092)
        assert {topic.name: len(topic.partitions) for topic in response.topics} == {
            "t": 2,
            "__consumer_offsets": 1,
        }
        if version >= 1:
            assert response.controller_id == NODE
            assert {topic.name for topic in response.topics if topic.is_internal} == {
                "__consumer_offsets"
            }
        if version >= 2:
            assert response.cluster_id == admin.harness.metadata.cluster_id
        if version >= 10:
            by_name = {topic.name: topic.topic_id for topic in response.topics}
            assert by_name["t"] == admin.harness.metadata.topic_id("t")
        partition = response.topics[0].partitions[0]
        assert (partition.error_code, partition.leader_id) == (0, NODE)
        assert (partition.replica_nodes, partition.isr_nodes) == ([NODE], [NODE])
        if version >= 7:
            assert partition.leader_epoch == 0

    run(admin, scenario)


def test_an_empty_topic_list_selects_no_topics_since_v1(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        await admin.harness.controller.create_topics([NewTopic("t")], timeout_ms=TIMEOUT_MS)
        assert (await admin.call(1, request_for(), MetadataResponse)).topics == []
        assert len((await admin.call(0, request_for(), MetadataResponse)).topics) == 1

    run(admin, scenario)


def test_named_topics_are_described_and_unknown_ones_reported(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        await admin.harness.controller.create_topics([NewTopic("t")], timeout_ms=TIMEOUT_MS)
        request = request_for("t", "u", "t", "bad name", "__consumer_offsets")
        response = await admin.call(9, request, MetadataResponse)
        assert [(topic.name, topic.error_code) for topic in response.topics] == [
            ("t", ErrorCode.NONE),
            ("u", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
            ("bad name", ErrorCode.INVALID_TOPIC_EXCEPTION),
            ("__consumer_offsets", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ]
        await admin.harness.settle()
        assert list(admin.harness.metadata.topics) == ["t"]

    run(admin, scenario)


def test_topics_are_looked_up_by_id(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        (created,) = await admin.harness.controller.create_topics(
            [NewTopic("t")], timeout_ms=TIMEOUT_MS
        )
        unknown = b"?" * 16
        request = MetadataRequest(
            topics=[
                MetadataRequestTopic(name=None, topic_id=created.topic_id),
                MetadataRequestTopic(name=None, topic_id=unknown),
                MetadataRequestTopic(name="t"),
            ]
        )
        response = await admin.call(12, request, MetadataResponse)
        assert [(t.name, t.topic_id, t.error_code) for t in response.topics] == [
            ("t", created.topic_id, ErrorCode.NONE),
            (None, unknown, ErrorCode.UNKNOWN_TOPIC_ID),
        ]
        # v10 has the field, but Kafka does not support it there.
        for version in (10, 11):
            response = await admin.call(version, request, MetadataResponse)
            assert {topic.error_code for topic in response.topics} == {ErrorCode.INVALID_REQUEST}

    run(admin, scenario)


def test_a_requested_topic_is_auto_created(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        response = await admin.call(4, request_for("t", create=True), MetadataResponse)
        (topic,) = response.topics
        assert (topic.error_code, topic.partitions) == (ErrorCode.LEADER_NOT_AVAILABLE, [])
        await admin.harness.settle()
        response = await admin.call(4, request_for("t", create=True), MetadataResponse)
        (topic,) = response.topics
        assert topic.error_code == ErrorCode.NONE
        assert sorted(p.partition_index for p in topic.partitions) == [0, 1, 2]
        assert all(p.leader_id == NODE for p in topic.partitions)

    run(admin, scenario)


def test_versions_before_4_always_allow_auto_creation(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        response = await admin.call(3, request_for("t"), MetadataResponse)
        assert response.topics[0].error_code == ErrorCode.LEADER_NOT_AVAILABLE

    run(admin, scenario)


def test_auto_creation_can_be_disabled(tmp_path: Path) -> None:
    admin = Admin(tmp_path, {"auto.create.topics.enable": "false"})

    async def scenario() -> None:
        response = await admin.call(4, request_for("t", create=True), MetadataResponse)
        assert response.topics[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    run(admin, scenario)


def test_internal_topics_are_created_with_their_own_settings(tmp_path: Path) -> None:
    admin = Admin(tmp_path, {"offsets.topic.num.partitions": "5"})

    async def scenario() -> None:
        response = await admin.call(
            4, request_for("__consumer_offsets", create=True), MetadataResponse
        )
        (topic,) = response.topics
        assert (topic.error_code, topic.is_internal) == (ErrorCode.LEADER_NOT_AVAILABLE, True)
        await admin.harness.settle()
        assert len(admin.harness.metadata.topics["__consumer_offsets"].partitions) == 5
        overrides = await admin.harness.override_store.read("topics", "__consumer_offsets")
        assert overrides["cleanup.policy"] == "compact"

    run(admin, scenario)


def test_an_internal_topic_is_unknown_without_auto_creation(tmp_path: Path) -> None:
    admin = Admin(tmp_path, {"auto.create.topics.enable": "false"})

    async def scenario() -> None:
        request = request_for("__consumer_offsets", create=True)
        request.include_topic_authorized_operations = True
        (topic,) = (await admin.call(8, request, MetadataResponse)).topics
        assert topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert topic.topic_authorized_operations == 3576  # all that apply to topics

    run(admin, scenario)


def test_an_unknown_id_that_is_requested_twice_is_reported_once(tmp_path: Path) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        request = MetadataRequest(topics=[MetadataRequestTopic(topic_id=b"7" * 16, name=None)] * 2)
        response = await admin.call(12, request, MetadataResponse)
        assert [topic.error_code for topic in response.topics] == [ErrorCode.UNKNOWN_TOPIC_ID]

    run(admin, scenario)


def test_auto_creation_errors_are_reported(tmp_path: Path) -> None:
    admin = Admin(tmp_path, {"default.replication.factor": "3"})

    async def scenario() -> None:
        response = await admin.call(4, request_for("t", "bad name", create=True), MetadataResponse)
        assert {topic.name: topic.error_code for topic in response.topics} == {
            "t": ErrorCode.INVALID_REPLICATION_FACTOR,
            "bad name": ErrorCode.INVALID_TOPIC_EXCEPTION,
        }

    run(admin, scenario)


@pytest.mark.parametrize("version", [8, 10, 11])
def test_authorized_operations_are_reported(tmp_path: Path, version: int) -> None:
    admin = Admin(tmp_path)

    async def scenario() -> None:
        await admin.harness.controller.create_topics([NewTopic("t")], timeout_ms=TIMEOUT_MS)
        request = request_for("t")
        response = await admin.call(version, request, MetadataResponse)
        assert response.topics[0].topic_authorized_operations == AUTHORIZED_OPERATIONS_OMITTED
        assert response.cluster_authorized_operations == AUTHORIZED_OPERATIONS_OMITTED
        request.include_topic_authorized_operations = True
        request.include_cluster_authorized_operations = True
        response = await admin.call(version, request, MetadataResponse)
        assert response.topics[0].topic_authorized_operations == ALL_TOPIC_OPERATIONS
        expected = ALL_CLUSTER_OPERATIONS if version <= 10 else AUTHORIZED_OPERATIONS_OMITTED
        assert response.cluster_authorized_operations == expected

    run(admin, scenario)


def endpoint(listener: str, host: str) -> UpdateMetadataEndpoint:
    return UpdateMetadataEndpoint(port=9092, host=host, listener=listener, security_protocol=0)


def cache_of(*partitions: UpdateMetadataPartitionState) -> MetadataCache:
    """Brokers 1 (IN and OUT) and 2 (IN only); 3 is dead."""
    cache = MetadataCache("c")
    cache.update(
        UpdateMetadataRequest(
            controller_id=1,
            live_brokers=[
                UpdateMetadataBroker(
                    id=1, endpoints=[endpoint("IN", "a"), endpoint("OUT", "A")], rack=None
                ),
                UpdateMetadataBroker(id=2, endpoints=[endpoint("IN", "b")], rack="r"),
            ],
            topic_states=[
                UpdateMetadataTopicState(
                    topic_name="t", topic_id=b"t" * 16, partition_states=list(partitions)
                )
            ],
        )
    )
    return cache


@pytest.mark.parametrize(
    ("version", "leader", "listener", "expected"),
    [
        (7, 1, "IN", (ErrorCode.NONE, 1, 4, [1, 3], [1, 3])),
        (7, 3, "IN", (ErrorCode.LEADER_NOT_AVAILABLE, -1, 4, [1, 3], [])),
        (7, -1, "IN", (ErrorCode.LEADER_NOT_AVAILABLE, -1, 4, [1, 3], [])),
        (7, 2, "OUT", (ErrorCode.LISTENER_NOT_FOUND, -1, 4, [1, 3], [1, 3])),
        (5, 2, "OUT", (ErrorCode.LEADER_NOT_AVAILABLE, -1, 4, [1, 3], [1, 3])),
        (0, 1, "IN", (ErrorCode.REPLICA_NOT_AVAILABLE, 1, 4, [1], [1])),
        (0, 3, "IN", (ErrorCode.LEADER_NOT_AVAILABLE, -1, 4, [1], [])),
    ],
)
def test_dead_brokers_and_missing_listeners_affect_partition_metadata(
    version: int,
    leader: int,
    listener: str,
    expected: tuple[ErrorCode, int, int, list[int], list[int]],
) -> None:
    cache = cache_of(
        UpdateMetadataPartitionState(
            leader=leader, leader_epoch=4, isr=[1, 3], replicas=[1, 3], offline_replicas=[3]
        )
    )
    topic = result_of(topic_response(cache.topics["t"], cache, version, listener))
    (partition,) = topic.partitions
    assert (
        partition.error_code,
        partition.leader_id,
        partition.leader_epoch,
        partition.replica_nodes,
        partition.isr_nodes,
    ) == expected
    assert partition.offline_replicas == [3]


def test_only_brokers_with_the_listener_are_listed() -> None:
    cache, cached = cache_of(), MetadataResponseCache()
    inside = codec.decode(MetadataResponse, result_of(cached.encode(cache, 9, "IN", [])), 9)
    outside = codec.decode(MetadataResponse, result_of(cached.encode(cache, 9, "OUT", [])), 9)
    assert [(b.node_id, b.host, b.rack) for b in inside.brokers] == [(1, "a", None), (2, "b", "r")]
    assert [(b.node_id, b.host) for b in outside.brokers] == [(1, "A")]


@dataclasses.dataclass
class Step:
    """A cluster change or a Metadata request."""

    topics: dict[str, int]
    brokers: int
    requested: list[str] | None
    version: int
    failed: int


STEPS = st.lists(
    st.builds(
        Step,
        topics=st.dictionaries(st.sampled_from("abcd"), st.integers(-2, 2), max_size=3),
        brokers=st.integers(0, 2),
        requested=st.none() | st.lists(st.sampled_from("abcd"), unique=True),
        version=st.sampled_from(VERSIONS),
        failed=st.sampled_from([0, 1, 2, 130]),
    ),
    min_size=1,
    max_size=8,
)


@given(STEPS)
@settings(deadline=None, max_examples=scaled(60))
def test_responses_from_cached_parts_equal_fully_encoded_ones(steps: list[Step]) -> None:
    cache, cached = MetadataCache("cluster"), MetadataResponseCache()
    for step in steps:
        cache.update(
            UpdateMetadataRequest(
                controller_id=step.brokers,
                live_brokers=[
                    UpdateMetadataBroker(
                        id=broker, endpoints=[endpoint("IN", f"h{broker}")], rack=None
                    )
                    for broker in range(1, step.brokers + 1)
                ],
                topic_states=[
                    UpdateMetadataTopicState(
                        topic_name=name,
                        topic_id=name.encode() * 16,
                        partition_states=[
                            UpdateMetadataPartitionState(leader=leader, isr=[1], replicas=[1])
                        ],
                    )
                    for name, leader in step.topics.items()
                ],
            )
        )
        names = (
            None
            if step.requested is None
            else [name for name in step.requested if name in cache.topics]
        )
        failed = [
            MetadataResponseTopic(error_code=3, name=f"missing{number}", topic_id=ZERO_UUID)
            for number in range(step.failed if names is not None else 0)
        ]
        whole = MetadataResponse(
            brokers=[
                MetadataResponseBroker(node_id=b.id, host=b.endpoints[0].host, port=9092)
                for b in cache.brokers.values()
            ],
            cluster_id="cluster",
            controller_id=cache.controller_id,
            topics=[
                result_of(topic_response(cache.topics[name], cache, step.version, "IN"))
                for name in (cache.topics if names is None else names)
            ]
            + failed,
        )
        listed = None if names is None else [cache.topics[name] for name in names]
        for _ in range(2):  # the second response uses the cache
            joined = result_of(cached.encode(cache, step.version, "IN", listed, failed))
            assert joined == codec.encode(whole, step.version)


@pytest.mark.parametrize("while_encoding", [False, True])
def test_a_deleted_topic_leaves_the_response_cache(while_encoding: bool) -> None:
    cache = cache_of(UpdateMetadataPartitionState(leader=1, isr=[1], replicas=[1]))
    cached = MetadataResponseCache()
    encodings = [
        cached.encode(cache, 7, "IN", [cache.topics["t"]]),
        cached.encode(cache, 12, "IN", None),
    ]
    for encoding in encodings:
        next(encoding) if while_encoding else list(encoding)
    cache.remove([cache.topics["t"]])
    for encoding in encodings:
        list(encoding)
    assert [(each.topic_fragments, each.all_topics) for each in cached._encoded.values()] == [
        ({}, b"")
    ] * 2
