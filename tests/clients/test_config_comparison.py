"""DescribeConfigs, group configs and ListConfigResources beside Apache Kafka."""

import pytest

from tests.support.broker_process import running_broker, wait_for
from tests.support.config_client import (
    APPEND,
    BROKER,
    DELETE,
    GROUP,
    GROUP_CONFIGS_OF_4_4,
    SET,
    TOPIC,
    ConfigClient,
)
from tests.support.kafka_node import KafkaNode

pytestmark = [pytest.mark.java, pytest.mark.long]

# Both brokers get these, so that the same settings are static.
SETTINGS = {
    "broker.id": "1",
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "log.retention.hours": "24",
    "group.share.delivery.count.limit": "4",
    "group.consumer.assignment.interval.ms": "500",
    "group.share.min.session.timeout.ms": "1000",
}
RESOURCES = [(BROKER, "1"), (TOPIC, "t"), (GROUP, "g")]

OTHER_READ_ONLY_FLAG = {
    "advertised.listeners": "Kavka can change it at runtime, like Kafka with ZooKeeper.",
    "auto.create.topics.enable": "Kavka can change it at runtime.",
}
OTHER_SOURCE = {
    "advertised.listeners": "Only the Kafka node of this test sets it.",
    "min.insync.replicas": "A KRaft controller stores a cluster-wide value for itself (KIP-966).",
}
OVERRIDES = [
    (BROKER, "", {"log.retention.ms": "5000", "group.share.assignment.interval.ms": "300"}),
    (BROKER, "1", {"log.segment.bytes": "2000000", "log.cleaner.min.cleanable.ratio": "0.4"}),
    (TOPIC, "t", {"segment.ms": "60000"}),
    (GROUP, "g", {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "7"}),
]
GROUP_CHANGES = [
    ("", {"share.delivery.count.limit": "3"}, SET),
    ("e", {"share.nothing": "1"}, SET),
    ("e", {"share.nothing": None}, DELETE),
    ("e", {"share.delivery.count.limit": None}, SET),
    ("e", {"share.isolation.level": "read_committed"}, APPEND),
    *(
        ("e", {name: value}, SET)
        for name, values in {
            "share.delivery.count.limit": ("1", "2", "10", "11", "many", ""),
            "share.record.lock.duration.ms": ("999", "14999", "15000", "60001"),
            "share.partition.max.record.locks": ("99", "4000", "4001"),
            "share.session.timeout.ms": ("999", "5000", "5001"),
            "share.isolation.level": ("READ_COMMITTED", "read_committed"),
            "share.renew.acknowledge.enable": ("no", "FALSE"),
            "share.auto.offset.reset": (
                "none", "EARLIEST", " latest ", "by_duration", "by_duration:P",
                "by_duration:-PT1H", "by_duration:P1W", "by_duration:p1dt1.5s",
            ),
            "consumer.session.timeout.ms": ("44999", "60000", "60001"),
            "consumer.heartbeat.interval.ms": ("0", "4999", "15001"),
            "consumer.assignment.interval.ms": ("-1", "0", "15001"),
            "streams.num.standby.replicas": ("2", "3"),
            "streams.session.timeout.ms": ("44999", "45000"),
        }.items()
        for value in values
    ),
]  # fmt: skip


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    """Connect to Kafka and to Kavka, each with the topic ``t``."""
    directory = tmp_path_factory.mktemp("comparison")
    node = KafkaNode(directory / "kafka", SETTINGS)
    try:
        with (
            running_broker(directory / "kavka", SETTINGS) as broker,
            ConfigClient(node.start().port) as kafka,
            ConfigClient(broker.port) as kavka,
        ):
            kafka.create_topics("t")
            kavka.create_topics("t")
            yield kafka, kavka
    finally:
        node.stop()


def differing(clients, field):
    """Return the configs that both brokers have, and for which they report another ``field``."""
    names = set()
    for resource in RESOURCES:
        theirs, ours = (client.describe(*resource) for client in clients)
        assert resource[0] == BROKER or theirs.keys() <= ours.keys()
        common = theirs.keys() & ours.keys()
        assert len(common) > (200 if resource[0] == BROKER else 15)
        names |= {n for n in common if getattr(theirs[n], field) != getattr(ours[n], field)}
    return names


def test_sources_and_flags_match_before_and_after_overrides(clients):
    for overrides in ([], OVERRIDES):
        for client in clients:
            for kind, name, configs in overrides:
                assert client.change(kind, name, configs) == (0, None)
            if overrides:
                wait_for("the last override", lambda client=client: client.overrides("g"))
        assert differing(clients, "read_only") == OTHER_READ_ONLY_FLAG.keys()
        assert differing(clients, "config_source") == OTHER_SOURCE.keys()
        assert differing(clients, "is_sensitive") == set()
        theirs, ours = (
            {name: (each.value, each.config_type) for name, each in c.describe(GROUP, "g").items()}
            for c in clients
        )
        assert ours == theirs | {name: ours[name] for name in GROUP_CONFIGS_OF_4_4}
        assert clients[1].resources() == clients[0].resources()


@pytest.mark.parametrize(("group", "configs", "operation"), GROUP_CHANGES, ids=str)
def test_group_configs_are_validated_alike(clients, group, configs, operation):
    theirs, ours = (c.change(GROUP, group, configs, operation, validate_only=True) for c in clients)
    assert ours[0] == theirs[0]
    if operation == SET:
        assert ours == theirs


@pytest.mark.parametrize(("kinds", "version"), [((), 0), ((16,), 1), ((4, 4, 8), 1), ((2, 0), 1)])
def test_resources_are_listed_alike(clients, kinds, version):
    theirs, ours = (client.resources(*kinds, version=version) for client in clients)
    assert ours == theirs
