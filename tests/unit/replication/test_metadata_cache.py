"""The metadata cache and its handling of UpdateMetadata."""

import asyncio

from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataBroker,
    UpdateMetadataEndpoint,
    UpdateMetadataPartitionState,
    UpdateMetadataRequest,
    UpdateMetadataTopicState,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.replication.metadata import MetadataCache

ONE, TWO = b"1" * 16, b"2" * 16


def broker(broker_id: int) -> UpdateMetadataBroker:
    return UpdateMetadataBroker(
        id=broker_id,
        endpoints=[
            UpdateMetadataEndpoint(
                port=9092, host=f"h{broker_id}", listener="PLAINTEXT", security_protocol=0
            )
        ],
    )


def topic(name: str, topic_id: bytes, leaders: dict[int, int]) -> UpdateMetadataTopicState:
    return UpdateMetadataTopicState(
        topic_name=name,
        topic_id=topic_id,
        partition_states=[
            UpdateMetadataPartitionState(
                partition_index=index, leader=leader, leader_epoch=3, isr=[1], replicas=[1, 2]
            )
            for index, leader in leaders.items()
        ],
    )


def update(
    *topics: UpdateMetadataTopicState, brokers: tuple[int, ...] = (1,)
) -> UpdateMetadataRequest:
    return UpdateMetadataRequest(
        controller_id=1, topic_states=list(topics), live_brokers=[broker(b) for b in brokers]
    )


def test_brokers_are_replaced_and_partitions_merged() -> None:
    cache = MetadataCache("c")
    cache.update(update(topic("t", ONE, {0: 1}), brokers=(1, 2)))
    cache.update(update(topic("t", ONE, {1: 1})))
    assert list(cache.brokers) == [1]
    assert sorted(cache.topics["t"].partitions) == [0, 1]
    assert cache.topics["t"].partitions[0].replicas == (1, 2)
    assert cache.controller_id == 1
    assert cache.topic_name(ONE) == "t"
    assert cache.topic_id("t") == ONE
    assert cache.has_partition("t", 1)
    assert not cache.has_partition("t", 2)


def test_unchanged_topics_stay_the_same_object() -> None:
    cache = MetadataCache("c")
    cache.update(update(topic("a", ONE, {0: 1}), topic("b", TWO, {0: 1})))
    a, b = cache.topics["a"], cache.topics["b"]
    brokers_version, version = cache.brokers_version, cache.version
    cache.update(update(topic("b", TWO, {0: 1})))
    assert cache.topics["a"] is a
    assert cache.topics["b"] is not b
    assert cache.brokers_version == brokers_version
    assert cache.version > version


def test_a_deleted_topic_is_removed_and_its_watchers_are_notified() -> None:
    cache = MetadataCache("c")
    deleted: list[TopicPartition] = []
    cache.on_partitions_deleted(deleted.extend)
    cache.update(update(topic("t", ONE, {0: 1, 1: 1})))
    cache.update(update(topic("t", ONE, {0: -2, 1: -2, 7: -2})))
    assert cache.topics == {}
    assert cache.topic_name(ONE) is None
    assert deleted == [TopicPartition("t", 0), TopicPartition("t", 1)]


def test_a_new_topic_id_replaces_the_topic_of_the_same_name() -> None:
    cache = MetadataCache("c")
    deleted: list[TopicPartition] = []
    cache.on_partitions_deleted(deleted.extend)
    cache.update(update(topic("t", ONE, {0: 1, 1: 1})))
    cache.update(update(topic("t", TWO, {0: 1})))
    assert sorted(cache.topics["t"].partitions) == [0]
    assert (cache.topic_name(ONE), cache.topic_name(TWO)) == (None, "t")
    assert len(deleted) == 2


def test_a_missing_topic_id_from_an_old_controller_does_not_replace_the_topic() -> None:
    cache = MetadataCache("c")
    deleted: list[TopicPartition] = []
    cache.on_partitions_deleted(deleted.extend)
    cache.update(update(topic("t", ZERO_UUID, {0: 1, 1: 1})))
    assert (cache.topic_id("t"), cache.topic_name(ZERO_UUID)) == (ZERO_UUID, None)
    cache.update(update(topic("t", ONE, {0: 1})))
    cache.update(update(topic("t", ZERO_UUID, {0: 1})))
    assert (cache.topic_id("t"), cache.topic_name(ONE)) == (ONE, "t")
    assert sorted(cache.topics["t"].partitions) == [0, 1]
    assert deleted == []
    cache.update(update(topic("t", ZERO_UUID, {0: -2, 1: -2})))
    assert (cache.topic_id("t"), cache.topic_name(ONE)) == (None, None)
    assert len(deleted) == 2


def test_has_leaders_requires_live_leaders() -> None:
    cache = MetadataCache("c")
    cache.update(update(topic("t", ONE, {0: 1, 1: 2, 2: -1})))
    assert cache.has_leaders("t", [0])
    assert not cache.has_leaders("t", [0, 1])
    assert not cache.has_leaders("t", [2])
    assert not cache.has_leaders("t", [3])
    assert not cache.has_leaders("u", [])


def test_wait_until_returns_when_the_predicate_holds_or_times_out() -> None:
    async def scenario() -> None:
        cache = MetadataCache("c")
        waiting = asyncio.ensure_future(cache.wait_until(lambda: "b" in cache.topics, 30))
        cancelled = asyncio.ensure_future(cache.wait_until(lambda: "b" in cache.topics, 30))
        await asyncio.sleep(0)
        cancelled.cancel()
        cache.update(update(topic("a", ONE, {0: 1})))
        await asyncio.sleep(0)
        assert not waiting.done()
        cache.update(update(topic("b", TWO, {0: 1})))
        assert await waiting
        assert await cache.wait_until(lambda: True, 0)
        assert not await cache.wait_until(lambda: False, 0)
        assert not await cache.wait_until(lambda: False, 0.001)
        assert cache._changed._pending == []

    asyncio.run(scenario())


def test_eligible_leader_replicas_are_excluded_from_the_isr() -> None:
    cache = MetadataCache("c")
    state = UpdateMetadataPartitionState(
        partition_index=0, leader=1, isr=[1, 2], eligible_leader_replicas=[2], replicas=[1, 2]
    )
    cache.update(
        update(UpdateMetadataTopicState(topic_name="t", topic_id=ONE, partition_states=[state]))
    )
    assert cache.topics["t"].partitions[0].isr == (1,)
    assert cache.topics["t"].partitions[0].eligible == (2,)


def test_catching_up_replaces_the_topics_but_keeps_later_leader_epochs() -> None:
    cache, deleted = MetadataCache("c"), []
    cache.update(update(topic("t", ONE, {0: 1, 1: 1}), topic("gone", TWO, {0: 1})))
    cache.on_partitions_deleted(deleted.extend)
    known = cache.topics["t"]
    older = known.partitions[0]._replace(leader=2, leader_epoch=2)
    newer = older._replace(leader_epoch=4)
    assert not cache.is_behind(known._replace(partitions={0: older, 1: known.partitions[1]}))
    assert not cache.is_behind(known._replace(topic_id=TWO, partitions={0: newer}))
    found = known._replace(topic_id=ZERO_UUID, partitions={0: older, 1: newer})
    assert cache.is_behind(found)
    cache.catch_up({}, 2, {"t": found})
    assert cache.topics == {"t": known._replace(partitions={0: known.partitions[0], 1: newer})}
    assert (cache.controller_id, cache.topic_name(TWO)) == (2, None)
    assert deleted == [TopicPartition("gone", 0)]


def test_a_retired_topic_id_is_ignored_until_it_is_forgotten() -> None:
    cache, old = MetadataCache("c"), update(topic("t", ONE, {0: 1}))
    cache.update(old)
    recreated = cache.topics["t"]._replace(topic_id=TWO)
    cache.retire_ids([recreated])
    cache.catch_up({}, 1, {"t": recreated})
    cache.update(old)
    assert cache.topic_id("t") == TWO
    cache.forget_retired_ids()  # as after ZooKeeper was restored
    cache.update(old)
    assert cache.topic_id("t") == ONE
