"""The API versions and feature levels that Kafka 4 added."""

from copy import copy

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.groups.cleanup import GroupCleanup
from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k00_produce as k00
from kavka.protocol.messages import k02_list_offsets as k02
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k09_offset_fetch as k09
from kavka.protocol.messages import k28_txn_offset_commit as k28
from kavka.protocol.messages import k57_update_features as k57
from kavka.protocol.messages.k03_metadata import MetadataRequest
from kavka.protocol.messages.k15_describe_groups import DescribeGroupsRequest
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest
from kavka.protocol.messages.k22_init_producer_id import InitProducerIdRequest
from kavka.protocol.messages.k42_delete_groups import DeleteGroupsRequest
from kavka.protocol.messages.k66_list_transactions import ListTransactionsRequest
from kavka.protocol.messages.k68_consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.schema import ZERO_UUID
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient
from tests.support.wire_producer import TransactionalProducer, TransactionClient, serving

SETTINGS = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
UNKNOWN_ID = b"unknown-topic-id"
API_VERSIONS = ApiVersionsRequest(client_software_name="test", client_software_version="1")


@pytest.fixture(scope="module")
def client():
    with serving(SETTINGS) as port, TransactionClient(port) as connection:
        connection.find_coordinators()
        yield connection


@pytest.fixture(scope="module")
def other_client():
    """Connect to a second broker, whose transactions do not show up in ``client``'s listings."""
    with serving(SETTINGS) as port, TransactionClient(port) as connection:
        yield connection


def call(client, request, version):
    return client.call(request, keys.message_classes(request.API_KEY)[1], version)


def create_topic(client, name):
    """Create a topic and return its id."""
    client.create_topics(name)
    topics = call(client, MetadataRequest(topics=None), 13).topics
    return next(topic.topic_id for topic in topics if topic.name == name)


def commit(client, group, offset, version=10, **topic):
    partitions = [k08.OffsetCommitRequestPartition(committed_offset=offset)]
    topics = [k08.OffsetCommitRequestTopic(partitions=partitions, **topic)]
    (result,) = call(client, k08.OffsetCommitRequest(group_id=group, topics=topics), version).topics
    assert result.topic_id == topic.get("topic_id", ZERO_UUID)
    return result.partitions[0].error_code


def fetch_offsets(client, group, *topic_ids):
    """Return the error and offset by topic id, for these topics or else for all."""
    topics = [
        k09.OffsetFetchRequestTopics(topic_id=each, partition_indexes=[0]) for each in topic_ids
    ]
    groups = [k09.OffsetFetchRequestGroup(group_id=group, topics=topics or None)]
    (result,) = call(client, k09.OffsetFetchRequest(groups=groups), 10).groups
    assert not result.error_code
    return {
        topic.topic_id: (partition.error_code, partition.committed_offset)
        for topic in result.topics
        for partition in topic.partitions
    }


def test_an_unknown_topic_id_fails_only_its_own_partitions(client):
    ids = [UNKNOWN_ID, create_topic(client, "produced"), ZERO_UUID]
    records = build_batch([Record(0, 1, None, b"one")], base_offset=0)
    data = [k00.PartitionProduceData(records=records)]
    topics = [k00.TopicProduceData(topic_id=each, partition_data=data) for each in ids]
    response = call(client, k00.ProduceRequest(acks=1, topic_data=topics), 13)
    assert [topic.topic_id for topic in response.responses] == ids
    codes = [topic.partition_responses[0].error_code for topic in response.responses]
    assert codes == [ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_ID]


def test_offsets_are_committed_and_fetched_by_topic_id(client):
    by_id, by_name = create_topic(client, "by-id"), create_topic(client, "by-name")
    assert commit(client, "g", 5, topic_id=by_id) == ErrorCode.NONE
    assert commit(client, "g", 6, 9, name="by-name") == ErrorCode.NONE
    assert commit(client, "g", 7, topic_id=UNKNOWN_ID) == ErrorCode.UNKNOWN_TOPIC_ID
    committed = {by_id: (0, 5), by_name: (0, 6)}
    assert fetch_offsets(client, "g") == committed
    unknown = {UNKNOWN_ID: (ErrorCode.UNKNOWN_TOPIC_ID, -1)}
    assert fetch_offsets(client, "g", by_id, UNKNOWN_ID, by_name) == committed | unknown


def commit_in_transaction(producer, version, name, topic_id, **member):
    partitions = [k28.TxnOffsetCommitRequestPartition(committed_offset=5)]
    topic = k28.TxnOffsetCommitRequestTopic(name=name, topic_id=topic_id, partitions=partitions)
    request = k28.TxnOffsetCommitRequest(
        transactional_id=producer.name,
        group_id=producer.name,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        topics=[topic],
        **member,
    )
    (result,) = call(producer.connection, request, version).topics
    assert (result.name, result.topic_id) == (("", topic_id) if version >= 6 else (name, ZERO_UUID))
    return result.partitions[0].error_code


def test_offsets_are_committed_in_a_transaction_by_topic_id(other_client):
    client = other_client
    topic_id = create_topic(client, "input")
    producer = TransactionalProducer(client, "copier").init()
    for unknown in (UNKNOWN_ID, ZERO_UUID):
        assert commit_in_transaction(producer, 6, "input", unknown) == ErrorCode.UNKNOWN_TOPIC_ID
    assert commit_in_transaction(producer, 6, "input", topic_id) == ErrorCode.NONE
    assert producer.end(True, 5) is ErrorCode.NONE
    wait_for("the marker", lambda: fetch_offsets(client, "copier") == {topic_id: (0, 5)})


@pytest.mark.parametrize(
    ("version", "no_group", "stale"),
    [
        (5, ErrorCode.ILLEGAL_GENERATION, ErrorCode.ILLEGAL_GENERATION),
        (6, ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.STALE_MEMBER_EPOCH),
    ],
)
def test_a_stale_member_cannot_commit_in_a_transaction(other_client, version, no_group, stale):
    client, name = other_client, f"stale-{version}"
    topic = name, create_topic(client, name)
    producer = TransactionalProducer(client, name).init()
    member = {"member_id": "m", "generation_id": 1}
    assert commit_in_transaction(producer, version, *topic, **member) == no_group
    join = ConsumerGroupHeartbeatRequest(
        group_id=name,
        member_id="m",
        rebalance_timeout_ms=1_000,
        subscribed_topic_names=[name],
        topic_partitions=[],
    )
    assert call(client, join, 1).member_epoch == 2
    assert commit_in_transaction(producer, version, *topic, **member) == stale


def test_a_client_that_expects_another_cluster_or_node_must_rebootstrap(client):
    metadata = call(client, MetadataRequest(topics=[]), 13)
    cluster, node = metadata.cluster_id, metadata.brokers[0].node_id

    def code(cluster_id, node_id):
        request = copy(API_VERSIONS)
        request.cluster_id, request.node_id = cluster_id, node_id
        response = call(client, request, 5)
        assert bool(response.api_keys) != bool(response.error_code)
        return response.error_code

    assert code(cluster, node) == code(None, -1) == ErrorCode.NONE
    assert code("other", node) == code(cluster, node + 1) == ErrorCode.REBOOTSTRAP_REQUIRED
    assert code(cluster, -1) == code(None, node) == ErrorCode.INVALID_REQUEST


def test_a_failed_group_deletion_has_no_message(client):
    (result,) = call(client, DeleteGroupsRequest(groups_names=["none"]), 3).results
    assert (result.error_code, result.error_message) == (ErrorCode.GROUP_ID_NOT_FOUND, None)


def test_a_stored_offset_does_not_apply_to_a_new_topic_of_the_same_name(tmp_path, monkeypatch):
    # As if the group had no coordinator when the topic was deleted.
    monkeypatch.setattr(GroupCleanup, "forget_partitions", lambda *_: None)
    settings = SETTINGS | {"log.dirs": str(tmp_path)}
    with serving(settings) as port, TransactionClient(port) as client:
        client.find_coordinators()
        kept = create_topic(client, "kept")
        for topic_id in (kept, create_topic(client, "t")):
            assert commit(client, "g", 5, topic_id=topic_id) == ErrorCode.NONE
        call(client, DeleteTopicsRequest(topic_names=["t"], timeout_ms=10_000), 5)
    with serving(settings) as port, TransactionClient(port) as client:
        client.find_coordinators()
        new = create_topic(client, "t")
        assert fetch_offsets(client, "g", kept, new) == {kept: (0, 5), new: (0, -1)}
        assert fetch_offsets(client, "g") == {kept: (0, 5)}


@pytest.mark.parametrize(("version", "code"), [(10, ErrorCode.UNSUPPORTED_VERSION), (11, 0)])
def test_no_offset_awaits_upload(client, version, code):
    name = f"listed-{version}"
    client.create_topics(name)
    client.produce(name, build_batch([Record(0, 1, None, b"one")], base_offset=0))
    topic = k02.ListOffsetsTopic(name=name, partitions=[k02.ListOffsetsPartition(timestamp=-6)])
    response = call(client, k02.ListOffsetsRequest(replica_id=-1, topics=[topic]), version)
    (result,) = response.topics[0].partitions
    assert (result.error_code, result.offset) == (code, -1)


@pytest.mark.parametrize(("version", "code"), [(5, 0), (6, ErrorCode.GROUP_ID_NOT_FOUND)])
def test_an_unknown_group_is_dead(client, version, code):
    (group,) = call(client, DescribeGroupsRequest(groups=["none"]), version).groups
    assert (group.error_code, group.group_state) == (code, "Dead")


def test_transactions_are_listed_by_pattern(client):
    def listed(pattern):
        response = call(client, ListTransactionsRequest(transactional_id_pattern=pattern), 2)
        return response.error_code or {
            each.transactional_id for each in response.transaction_states
        }

    names = {"pay-1", "pay-22", "заказ-1"}
    for name in names:
        request = InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000)
        assert not call(client, request, 4).error_code
    assert listed(None) == listed("") == names
    assert listed(r"pay-\d") == {"pay-1"}
    assert listed("[а-я]+-.") == {"заказ-1"}
    assert listed("pay") == set()
    assert listed("(") == ErrorCode.INVALID_REGULAR_EXPRESSION


@pytest.mark.parametrize("version", range(3))
def test_only_the_current_feature_levels_can_be_set(client, version):
    def update(**levels):
        updates = [
            k57.FeatureUpdateKey(feature=f"{name}.version", max_version_level=level)
            for name, level in levels.items()
        ]
        return call(client, k57.UpdateFeaturesRequest(feature_updates=updates), version)

    accepted = update(transaction=2, group=1)
    assert not accepted.error_code
    assert [each.error_code for each in accepted.results] == ([0, 0] if version < 2 else [])
    for levels in ({"transaction": 1}, {"group": 2}, {"group": -1}, {"group": 1, "metadata": 30}):
        assert update(**levels).error_code == ErrorCode.INVALID_UPDATE_VERSION


def test_topic_ids_are_not_required_while_the_inter_broker_protocol_is_fixed():
    with (
        serving({"inter.broker.protocol.version": "2.3"}) as port,
        WireClient(port) as client,
    ):
        newest = {each.api_key: each.max_version for each in call(client, API_VERSIONS, 4).api_keys}
        assert [newest[key] for key in (0, 8, 9, 28)] == [12, 9, 9, 5]
        with pytest.raises(ConnectionError):
            commit(client, "g", 1, topic_id=UNKNOWN_ID)


def test_kafka_python_identifies_kafka_4_3():
    from kafka import KafkaAdminClient

    with EmbeddedBroker({}) as broker:
        admin = KafkaAdminClient(bootstrap_servers=broker.bootstrap)
        try:
            controller = admin.describe_cluster()["controller_id"]
            assert admin.get_broker_version_data(controller).broker_version[:2] == (4, 3)
        finally:
            admin.close()
