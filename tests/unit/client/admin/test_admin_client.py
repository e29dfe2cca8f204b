"""The admin client's topic, config, group, offset and cluster operations, on a real broker."""

from confluent_kafka import Consumer

from kavka.client.admin import brokers, configs, groups, offsets, topics
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.topics import TopicPartition
from tests.support.admin import code, produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess, wait_for


def test_topic_operations_return_a_result_for_each_topic(broker: BrokerProcess, topic: str) -> None:
    async def work(cluster: ClusterClient) -> None:
        requested = [
            topics.NewTopic(topic, partitions=2, configs={"retention.ms": "5000"}),
            topics.NewTopic("no name"),
            topics.NewTopic(f"{topic}-b", partitions=1, replication_factor=9),
        ]
        tried = await topics.create_topics(cluster, requested, dry_run=True)
        assert tried[topic] is None
        assert topic not in [each.name for each in await topics.list_topics(cluster)]
        made = await topics.create_topics(cluster, requested)
        assert [code(each) for each in made.values()] == [
            None,
            ErrorCode.INVALID_TOPIC_EXCEPTION,
            ErrorCode.INVALID_REPLICATION_FACTOR,
        ]
        grown = await topics.add_partitions(cluster, {topic: 3, "missing": 2})
        assert grown[topic] is None
        assert code(grown["missing"]) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        described = await topics.describe_topics(cluster, [topic, "missing"])
        found = described[topic]
        assert isinstance(found, topics.Topic)
        assert [each.leader for each in found.partitions] == [1, 1, 1]
        assert code(described["missing"]) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        own = (await configs.describe_configs(cluster, configs.ConfigResource.TOPIC, [topic]))[
            topic
        ]
        assert isinstance(own, list)
        assert {each.name: each.value for each in own if not each.is_default} == {
            "retention.ms": "5000"
        }
        gone = await topics.delete_topics(cluster, [topic, "missing"])
        assert [code(each) for each in gone.values()] == [
            None,
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ]

    run_admin(broker, work)


def test_configs_are_altered_incrementally(broker: BrokerProcess, topic: str) -> None:
    async def work(cluster: ClusterClient) -> None:
        await topics.create_topics(
            cluster, [topics.NewTopic(topic, configs={"retention.ms": "5000"})]
        )
        operation = configs.Operation
        changes = [
            configs.Change("retention.ms", operation=operation.DELETE),
            configs.Change("cleanup.policy", "compact", operation.APPEND),
        ]
        done = await configs.alter_configs(cluster, configs.ConfigResource.TOPIC, {topic: changes})
        assert done == {topic: None}
        found = await configs.describe_configs(
            cluster, configs.ConfigResource.TOPIC, [topic], only=["retention.ms", "cleanup.policy"]
        )
        own = found[topic]
        assert isinstance(own, list)
        values = {each.name: each for each in own}
        assert values["cleanup.policy"].value == "delete,compact"
        assert values["retention.ms"].source != "DYNAMIC_TOPIC_CONFIG"

    run_admin(broker, work)


def test_lag_of_an_active_and_of_an_empty_group(broker: BrokerProcess, topic: str) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    produce_numbers(broker, topic, 10)
    produce_numbers(broker, topic, 4, partition=1)
    consumer = Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": topic,
            "client.id": "reader",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    consumer.subscribe([topic])
    read = wait_for("a record of partition 0", lambda: consumer.poll(0.1))
    while read is None or read.error() or read.partition() != 0:
        read = consumer.poll(1)
    consumer.commit(message=read, asynchronous=False)

    async def lag(cluster: ClusterClient) -> groups.GroupLag:
        found = (await groups.lag(cluster, [topic]))[topic]
        assert isinstance(found, groups.GroupLag)
        return found

    active = run_admin(broker, lag)
    assert active.group.state == "Stable" and active.total == 10 - read.offset() - 1
    assert [(p.partition, p.end, p.client_id) for p in active.partitions] == [
        (0, 10, "reader"),
        (1, 4, "reader"),
    ]
    assert active.partitions[1].lag is None  # no committed offset
    rejected = run_admin(broker, lambda cluster: groups.delete_groups(cluster, [topic]))
    assert code(rejected[topic]) == ErrorCode.NON_EMPTY_GROUP
    consumer.close()
    empty = run_admin(broker, lag)
    assert empty.group.state == "Empty" and not empty.group.members
    assert [(p.partition, p.lag, p.member) for p in empty.partitions] == [(0, active.total, None)]
    listed = run_admin(broker, lambda cluster: groups.list_groups(cluster, states=["Empty"]))
    assert topic in [group.name for group in listed]
    assert run_admin(broker, lambda cluster: groups.delete_groups(cluster, [topic])) == {
        topic: None
    }


def test_list_offsets_reflects_deleted_records(broker: BrokerProcess, topic: str) -> None:
    tp = TopicPartition(topic, 0)
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    produce_numbers(broker, topic, 10)

    async def work(cluster: ClusterClient) -> None:
        begun = await offsets.delete_records(cluster, {tp: 4, TopicPartition(topic, 7): 1})
        assert begun[tp] == 4
        assert code(begun[TopicPartition(topic, 7)]) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        for requested, expected in ((EARLIEST, 4), (LATEST, 10), (0, 4)):
            found = (await offsets.list_offsets(cluster, {tp: requested}))[tp]
            assert isinstance(found, offsets.Offset) and found.offset == expected

    run_admin(broker, work)


def test_the_cluster_and_its_log_directories_are_described(
    broker: BrokerProcess, topic: str
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    produce_numbers(broker, topic, 10)
    described = run_admin(broker, brokers.describe_cluster)
    assert [each.id for each in described.brokers] == [1] == [described.controller_id]
    assert described.brokers[0].alive and described.without_leader == 0
    disks = run_admin(broker, lambda cluster: brokers.log_directories(cluster, topics={topic: [0]}))
    found = disks[1]
    assert isinstance(found, list) and found[0].path == str(broker.data_dir)
    log = broker.data_dir / f"{topic}-0" / f"{0:020}.log"
    assert 0 < found[0].size <= log.stat().st_size
