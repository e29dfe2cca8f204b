"""The admin client's offset resets, ACLs, users, quotas and elections, on a real broker."""

import asyncio

import pytest
from confluent_kafka import Consumer

from kavka.client.admin import (
    acls,
    elections,
    groups,
    offset_resets,
    quotas,
    topics,
    users,
)
from kavka.client.connection import ClusterClient
from kavka.client.settings import open_cluster, parse_settings
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from tests.support.admin import code, produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.secured import sasl_address


def test_offsets_are_reset_only_for_an_empty_group(broker: BrokerProcess, topic: str) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    produce_numbers(broker, topic, 10)
    places = [TopicPartition(topic, 0), TopicPartition(topic, 1)]

    async def reset(
        cluster: ClusterClient, how: offset_resets.ResetStrategy, value: int = 0
    ) -> int:
        moves = await offset_resets.plan_reset(
            cluster, topic, offset_resets.Target(how, value), places[:1]
        )
        assert set((await offset_resets.reset_offsets(cluster, topic, moves)).values()) == {None}
        committed = (await groups.committed_offsets(cluster, [topic]))[topic]
        assert isinstance(committed, dict)
        return committed[places[0]].offset

    async def while_empty(cluster: ClusterClient) -> None:
        for how, value, expected in (
            ("latest", 0, 10),
            ("earliest", 0, 0),
            ("offset", 4, 4),
            ("shift", 3, 7),
            ("shift", -100, 0),
            ("offset", 99, 10),
            ("duration", 3_600_000, 0),
            ("time", 2**40, 0),
            ("time", 2**50, 10),
        ):
            assert await reset(cluster, how, value) == expected, (how, value)
        (move,) = await offset_resets.plan_reset(cluster, topic, offset_resets.Target("offset", 99))
        assert move.before == 10 and move.note and "higher than latest offset" in move.note
        with pytest.raises(KafkaError, match="no current committed offset"):
            await offset_resets.plan_reset(cluster, topic, offset_resets.Target("shift", 1), places)
        with pytest.raises(KafkaError, match=f'The partitions "{topic}-7" do not exist'):
            await offset_resets.partitions_of(cluster, {topic: [0, 7]})
        gone = await offset_resets.delete_offsets(cluster, topic, places)
        assert gone[places[0]] is None

    run_admin(broker, while_empty)
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": topic})
    consumer.subscribe([topic])
    wait_for("an assignment", lambda: consumer.poll(0.1) is None and consumer.assignment())

    async def while_active(cluster: ClusterClient) -> None:
        with pytest.raises(KafkaError, match="the current state is Stable"):
            await offset_resets.plan_reset(cluster, topic, offset_resets.Target("earliest"), places)
        with pytest.raises(KafkaError) as rejected:
            await offset_resets.reset_offsets(
                cluster, topic, [offset_resets.Move(topic, 0, None, 0)]
            )
        assert rejected.value.code == ErrorCode.NON_EMPTY_GROUP

    run_admin(broker, while_active)
    consumer.close()


def test_acls_are_created_listed_and_deleted(broker: BrokerProcess, topic: str) -> None:
    async def work(cluster: ClusterClient) -> None:
        bindings = [
            acls.Acl("TOPIC", topic, "User:carl", "READ"),
            acls.Acl("GROUP", topic, "User:carl", "ALL", "DENY", "10.0.0.1", "PREFIXED"),
        ]
        assert set((await acls.create_acls(cluster, bindings)).values()) == {None}
        assert await acls.list_acls(cluster, acls.AclFilter(name=topic)) == sorted(bindings)
        matching = acls.AclFilter("GROUP", f"{topic}-more", "MATCH")
        assert await acls.list_acls(cluster, matching) == bindings[1:]
        gone = await acls.delete_acls(cluster, [acls.AclFilter.of(bindings[0])])
        assert gone == bindings[:1]
        assert await acls.list_acls(cluster, acls.AclFilter(principal="User:carl")) == bindings[1:]
        with pytest.raises(KafkaError, match="Invalid value fly"):
            await acls.list_acls(cluster, acls.AclFilter(operation="fly"))

    run_admin(broker, work)


def test_users_and_quotas_are_set_described_and_deleted(broker: BrokerProcess, topic: str) -> None:
    async def work(cluster: ClusterClient) -> None:
        with pytest.raises(KafkaError, match="The password is not accepted"):
            await users.set_password(cluster, topic, "short")
        await users.set_password(cluster, topic, "Tr1cky-enough!")
        assert [each.mechanism for each in (await users.describe_users(cluster))[topic]] == [
            "SCRAM-SHA-256",
            "SCRAM-SHA-512",
        ]
        await users.delete_user(cluster, topic)
        assert topic not in await users.describe_users(cluster)
        with pytest.raises(KafkaError, match="does not exist"):
            await users.delete_user(cluster, topic)
        both = quotas.Entity(user=topic, client_id="")
        values = {"producer_byte_rate": 1024.0, "consumer_byte_rate": 2048.0}
        assert await quotas.alter_quotas(cluster, {both: values}) == {both: None}
        assert await quotas.describe_quotas(cluster, both) == [quotas.Quota(both, values)]
        assert both in [each.entity for each in await quotas.describe_quotas(cluster)]
        await quotas.alter_quotas(cluster, {both: dict.fromkeys(values)})
        assert await quotas.describe_quotas(cluster, both) == []

    run_admin(broker, work)


def test_electing_the_current_leader_returns_election_not_needed(
    broker: BrokerProcess, topic: str
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    tp = TopicPartition(topic, 0)
    elected = run_admin(
        broker,
        lambda cluster: elections.elect_leaders(cluster, elections.Election.PREFERRED, [tp]),
    )
    assert code(elected[tp]) == ErrorCode.ELECTION_NOT_NEEDED


def test_an_authenticated_user_sees_only_authorized_topics(
    broker: BrokerProcess, topic: str
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    login = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.jaas.config": "org.apache.kafka.common.security.plain.PlainLoginModule required "
        'username="alice" password="{}";',
    }

    async def visible(password: str) -> list[str]:
        values = {**login, "sasl.jaas.config": login["sasl.jaas.config"].format(password)}
        async with open_cluster(parse_settings(values, sasl_address(broker))) as cluster:
            return [each.name for each in await topics.list_topics(cluster)]

    assert topic not in asyncio.run(visible("alice-secret"))
    rule = acls.Acl("TOPIC", topic, "User:alice", "DESCRIBE")
    run_admin(broker, lambda cluster: acls.create_acls(cluster, [rule]))
    wait_for("the rule", lambda: topic in asyncio.run(visible("alice-secret")))
    with pytest.raises(KafkaError, match="authenticate 'alice' with PLAIN"):
        asyncio.run(visible("wrong"))
