"""The controller on a real store: topic administration, broker failures and elections."""

import asyncio
import json
from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.operations import (
    ElectionType,
    NewPartitions,
    NewTopic,
)
from kavka.replication.store.base import SetData, StoreUnavailable
from tests.unit.replication.harness import NODE, T0, TIMEOUT_MS, Harness, code, create, run


def test_the_only_broker_is_controller(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        assert harness.controller.active
        assert harness.controller.epoch == 1
        assert (await harness.store.get(znodes.CONTROLLER_EPOCH))[0] == b"1"
        assert json.loads((await harness.store.get(znodes.CONTROLLER))[0])["brokerid"] == NODE
        assert harness.metadata.controller_id == NODE
        endpoint = harness.metadata.brokers[NODE].endpoint("PLAINTEXT")
        assert endpoint is not None
        assert (endpoint.host, endpoint.port) == ("host1", 9092)

    run(harness, scenario)


def test_a_topic_is_created(tmp_path: Path) -> None:
    harness = Harness(tmp_path, {"num.partitions": "4"})

    async def scenario() -> None:
        topic = NewTopic("t", configs={"retention.ms": "1000"})
        (created,) = await harness.controller.create_topics([topic], timeout_ms=TIMEOUT_MS)
        assert created.error is None
        assert (created.partitions, created.replication_factor) == (4, 1)
        assert created.configs == {"retention.ms": "1000"}
        assert created.topic_id != ZERO_UUID
        cached = harness.metadata.topics["t"]
        assert cached.topic_id == created.topic_id
        assert harness.metadata.topic_name(created.topic_id) == "t"
        assert sorted(cached.partitions) == [0, 1, 2, 3]
        assert all(p.leader == NODE and p.isr == (NODE,) for p in cached.partitions.values())
        assert harness.replicas[NODE].leaders[T0] == (NODE, 0)
        assert T0 in harness.replicas[NODE].new
        assert await harness.override_store.read("topics", "t") == {"retention.ms": "1000"}
        data, _ = await harness.store.get("/brokers/topics/t")
        assert b'"version":3' in data
        data, _ = await harness.store.get("/brokers/topics/t/partitions/3/state")
        assert data == (b'{"controller_epoch":1,"leader":1,"version":1,"leader_epoch":0,"isr":[1]}')
        # LeaderAndIsr precedes the metadata, so that clients never find a leader that is not ready.
        assert harness.channels[NODE].kinds()[-2:] == ["LeaderAndIsr", "UpdateMetadata"]

    run(harness, scenario)


def test_invalid_topics_are_rejected_with_kafkas_errors(tmp_path: Path) -> None:
    harness = Harness(tmp_path)
    cases = [
        (NewTopic("t"), ErrorCode.TOPIC_ALREADY_EXISTS, "Topic 't' already exists."),
        (NewTopic("a", configs={"no.such": "1"}), ErrorCode.INVALID_CONFIG, "no.such"),
        (NewTopic("a", configs={"retention.ms": None}), ErrorCode.INVALID_CONFIG, "retention.ms"),
        (NewTopic("a", configs={"retention.ms": "x"}), ErrorCode.INVALID_CONFIG, "retention.ms"),
        (
            NewTopic("a", partitions=1, assignment={0: [1]}),
            ErrorCode.INVALID_REQUEST,
            "Both cannot be used at the same time.",
        ),
        (NewTopic("a", partitions=0), ErrorCode.INVALID_PARTITIONS, "larger than 0"),
        (
            NewTopic("a", replication_factor=2),
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Replication factor: 2 larger than available brokers: 1.",
        ),
        (NewTopic("a", replication_factor=0), ErrorCode.INVALID_REPLICATION_FACTOR, "than 0"),
        (NewTopic("a b"), ErrorCode.INVALID_TOPIC_EXCEPTION, "Topic name is invalid"),
        (NewTopic(""), ErrorCode.INVALID_TOPIC_EXCEPTION, "Topic name is invalid"),
        (
            NewTopic("with_dots"),
            ErrorCode.INVALID_TOPIC_EXCEPTION,
            "Topic 'with_dots' collides with existing topics: with.dots",
        ),
        (
            NewTopic("a", assignment={0: [1], 2: [1]}),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "consecutive 0-based",
        ),
        (
            NewTopic("a", assignment={0: [1], 1: [1, 2]}),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "includes broker 2, but no such broker is registered",
        ),
        (NewTopic("a b", configs={"no.such": "1"}), ErrorCode.INVALID_TOPIC_EXCEPTION, "name"),
        (NewTopic("a", 0, 0), ErrorCode.INVALID_REPLICATION_FACTOR, "than 0"),
        (NewTopic("a", assignment={0: [1, 1]}), ErrorCode.INVALID_REPLICA_ASSIGNMENT, "once"),
        (NewTopic("a", assignment={0: []}), ErrorCode.INVALID_REPLICA_ASSIGNMENT, "is empty"),
        (NewTopic("a", assignment={}), ErrorCode.INVALID_REPLICA_ASSIGNMENT, "consecutive"),
    ]

    async def scenario() -> None:
        await create(harness, "t")
        await create(harness, "with.dots")
        for topic, expected, message in cases:
            (rejected,) = await harness.controller.create_topics([topic], timeout_ms=TIMEOUT_MS)
            assert code(rejected.error) is expected, topic
            assert message in str(rejected.error)
        assert sorted(harness.metadata.topics) == ["t", "with.dots"]

    run(harness, scenario)


def test_validate_only_creates_no_topic(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        (checked,) = await harness.controller.create_topics(
            [NewTopic("t", 2)], timeout_ms=TIMEOUT_MS, validate_only=True
        )
        assert checked.error is None
        assert (checked.partitions, checked.replication_factor) == (2, 1)
        await harness.settle()
        assert await harness.store.children(znodes.TOPICS) == []
        assert harness.metadata.topics == {}

    run(harness, scenario)


def test_a_zero_timeout_returns_timed_out_but_creates_the_topic(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        (late,) = await harness.controller.create_topics([NewTopic("t")], timeout_ms=0)
        assert code(late.error) is ErrorCode.REQUEST_TIMED_OUT
        await harness.settle()
        assert harness.metadata.has_leaders("t", [0, 1, 2])

    run(harness, scenario)


def test_a_topic_on_unknown_brokers_only_has_no_leader(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.write_topic("t", [7])
        assert harness.metadata.partition("t", 0).leader == -1
        await harness.start_broker(7)
        await harness.settle()
        assert harness.replicas[7].leaders == {T0: (7, 0)}
        assert harness.metadata.has_leaders("t", [0])

    run(harness, scenario)


def test_only_one_of_several_concurrent_creations_succeeds(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        results = await asyncio.gather(
            *(
                harness.controller.create_topics([NewTopic("t")], timeout_ms=TIMEOUT_MS)
                for _ in range(3)
            )
        )
        codes = sorted(code(created.error) for (created,) in results)
        assert codes == [ErrorCode.NONE, *[ErrorCode.TOPIC_ALREADY_EXISTS] * 2]

    run(harness, scenario)


def test_a_leftover_topic_config_is_replaced(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.create("/config/topics/t", znodes.encode_config({"old": "1"}))
        await create(harness)
        assert await harness.override_store.read("topics", "t") == {}

    run(harness, scenario)


def test_a_topic_made_by_an_old_tool_gets_an_id(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.create("/config/topics/t", b'{"version":1,"config":{}}')
        await harness.store.create(
            "/brokers/topics/t", b'{"version":1,"partitions":{"0":[1],"1":[1]}}'
        )
        await harness.settle()
        assert harness.metadata.has_leaders("t", [0, 1])
        data, _ = await harness.store.get("/brokers/topics/t")
        node = znodes.decode_topic("/brokers/topics/t", data)
        assert node.topic_id == harness.metadata.topics["t"].topic_id != ZERO_UUID
        assert node.partitions == {0: (1,), 1: (1,)}

    run(harness, scenario)


def test_a_topic_keeps_its_id_when_an_old_tool_rewrites_its_znode(tmp_path: Path) -> None:
    harness = Harness(tmp_path)
    path = "/brokers/topics/t"
    without_id = b'{"version":1,"partitions":{"0":[1],"1":[1]}}'
    ids: list[bytes] = []

    async def first() -> None:
        await create(harness)
        ids.append(harness.metadata.topics["t"].topic_id)
        deleted: list[TopicPartition] = []
        harness.metadata.on_partitions_deleted(deleted.extend)
        await harness.store.set(path, without_id)
        await harness.settle()
        assert harness.metadata.has_leaders("t", [0, 1])
        node = znodes.decode_topic(path, (await harness.store.get(path))[0])
        assert node == znodes.TopicNode(ids[0], {0: (1,), 1: (1,)})
        # The same while another broker is the controller.
        await harness.store.set(znodes.CONTROLLER, b"{}")
        await harness.store.delete(znodes.CONTROLLER)
        await harness.store.create(znodes.CONTROLLER, znodes.encode_controller(2, 0))
        await harness.settle()
        assert not harness.controller.active
        await harness.store.set(path, without_id)
        await harness.store.delete(znodes.CONTROLLER)
        await harness.settle()
        assert harness.controller.active
        node = znodes.decode_topic(path, (await harness.store.get(path))[0])
        assert node.topic_id == harness.metadata.topics["t"].topic_id == ids[0]
        assert deleted == []
        await harness.store.set(path, without_id)

    async def second() -> None:  # only the logs still have the id
        assert harness.metadata.topics["t"].topic_id == ids[0]

    run(harness, first)
    harness.on_disk["t"] = ids[0]
    run(harness, second)


def test_a_corrupt_topic_znode_does_not_affect_other_topics(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.create("/brokers/topics/broken", b"{")
        await create(harness)
        assert harness.metadata.has_leaders("t", [0])

    run(harness, scenario)
    assert "Ignored a topic with an invalid znode topic=broken" in caplog.text


def test_metadata_survives_a_restart(tmp_path: Path) -> None:
    harness = Harness(tmp_path)
    before: dict[str, object] = {}

    async def first() -> None:
        await create(harness, "t", [NODE], [NODE])
        await harness.controller.alter_configs("topics", "t", {"segment.bytes": "2048"})
        before.update(cluster=harness.metadata.cluster_id, topic=harness.metadata.topics["t"])
        before["id"] = await harness.producer_ids.next()

    async def second() -> None:
        assert harness.controller.epoch == 2
        assert harness.metadata.cluster_id == before["cluster"]
        assert harness.metadata.topics["t"] == before["topic"]
        assert harness.override_store.topic_overrides("t") == {"segment.bytes": "2048"}
        # The leader and its epoch are unchanged, because no other broker can have written.
        assert harness.replicas[NODE].leaders[T0] == (NODE, 0)
        assert harness.replicas[NODE].new == set()
        assert await harness.producer_ids.next() == 1000

    run(harness, first)
    run(harness, second)


def test_a_topic_is_deleted(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [NODE], [NODE])
        deleted: list[TopicPartition] = []
        harness.metadata.on_partitions_deleted(deleted.extend)
        outcomes = await harness.controller.delete_topics(["t"], timeout_ms=TIMEOUT_MS)
        assert outcomes == {"t": None}
        assert harness.metadata.topics == {}
        assert sorted(deleted) == [T0, ("t", 1)]
        assert sorted(harness.replicas[NODE].deleted) == [T0, ("t", 1)]
        assert await harness.store.children(znodes.TOPICS) == []
        assert await harness.store.children("/config/topics") == []
        assert await harness.store.children(znodes.DELETE_TOPICS) == []
        await create(harness)  # the name is free immediately

    run(harness, scenario)


def test_deleting_an_unknown_topic_fails_and_leaves_no_mark(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        outcomes = await harness.controller.delete_topics(["t"], timeout_ms=TIMEOUT_MS)
        assert code(outcomes["t"]) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        await harness.store.create("/admin/delete_topics/t")  # as an admin tool might
        await harness.settle()
        assert await harness.store.children(znodes.DELETE_TOPICS) == []

    run(harness, scenario)


def test_a_deletion_resumes_after_a_restart(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def first() -> None:
        await create(harness, "t")
        harness.replicas[NODE].undeletable.add(T0)
        outcomes = await harness.controller.delete_topics(["t"], timeout_ms=1)
        assert code(outcomes["t"]) is ErrorCode.REQUEST_TIMED_OUT
        await harness.metadata.wait_until(lambda: "t" not in harness.metadata.topics, 10)
        assert "t" not in harness.metadata.topics

    async def second() -> None:
        await harness.settle()
        assert harness.replicas[NODE].deleted == [T0]
        assert harness.replicas[NODE].leaders == {}
        assert await harness.store.children(znodes.TOPICS) == []

    run(harness, first)
    run(harness, second)


def test_the_deletion_mark_is_removed_if_deletion_is_disabled(tmp_path: Path) -> None:
    harness = Harness(tmp_path, {"delete.topic.enable": "false"})

    async def scenario() -> None:
        await create(harness)
        await harness.store.create("/admin/delete_topics/t")
        await harness.settle()
        assert await harness.store.children(znodes.DELETE_TOPICS) == []
        assert harness.metadata.has_leaders("t", [0])

    run(harness, scenario)


def test_deletion_with_a_dead_replica_waits_in_a_cluster_shared_with_kafka(tmp_path: Path) -> None:
    harness = Harness(tmp_path, {"inter.broker.protocol.version": "2.3"})

    async def scenario() -> None:
        await create(harness, "t", [1, 2])
        await harness.kill_broker(2)
        await harness.settle()
        outcomes = await harness.controller.delete_topics(["t"], timeout_ms=TIMEOUT_MS)
        assert outcomes == {"t": None}  # deleted on every live broker
        assert harness.replicas[1].deleted == [T0]
        assert await harness.store.children(znodes.TOPICS) == ["t"]
        await harness.start_broker(2)
        await harness.settle()
        assert harness.replicas[2].deleted == [T0]
        assert await harness.store.children(znodes.TOPICS) == []

    run(harness, scenario, 2)


def test_stop_replica_is_resent_to_a_broker_that_died_before_responding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2])
        monkeypatch.setattr(harness.channels[2], "send", lambda request, on_response: None)
        outcomes = await harness.controller.delete_topics(["t"], timeout_ms=1)
        assert code(outcomes["t"]) is ErrorCode.REQUEST_TIMED_OUT
        await harness.kill_broker(2)
        await harness.start_broker(2)
        await harness.settle()
        assert harness.replicas[2].deleted == [T0]
        assert await harness.store.children(znodes.TOPICS) == []

    run(harness, scenario, 2)


def test_partitions_are_added(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t")
        topic_id = harness.metadata.topics["t"].topic_id
        outcomes = await harness.controller.create_partitions(
            [NewPartitions("t", 3)], timeout_ms=TIMEOUT_MS
        )
        assert outcomes == {"t": None}
        assert harness.metadata.has_leaders("t", [0, 1, 2])
        assert harness.metadata.topics["t"].topic_id == topic_id
        assert harness.replicas[NODE].leaders[TopicPartition("t", 2)] == (NODE, 0)

    run(harness, scenario)


@pytest.mark.parametrize(
    ("new_partitions", "expected"),
    [
        (NewPartitions("t", 2), ErrorCode.INVALID_PARTITIONS),
        (NewPartitions("t", 1), ErrorCode.INVALID_PARTITIONS),
        (NewPartitions("t", -1), ErrorCode.INVALID_PARTITIONS),
        (NewPartitions("nope", 3), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (NewPartitions("no/pe", 3), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (NewPartitions("t", 3, [[1], [1]]), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (NewPartitions("t", 3, [[9]]), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (NewPartitions("t", 3, [[]]), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (NewPartitions("doomed", 3), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    ],
)
def test_invalid_create_partitions_requests_are_rejected(
    tmp_path: Path, new_partitions: NewPartitions, expected: ErrorCode
) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [1], [1])
        await create(harness, "doomed")
        harness.controller._enqueue = lambda event: None  # type: ignore[method-assign]
        await harness.store.create("/admin/delete_topics/doomed")
        outcomes = await harness.controller.create_partitions(
            [new_partitions], timeout_ms=TIMEOUT_MS
        )
        assert code(outcomes[new_partitions.topic]) is expected
        assert len(harness.metadata.topics["t"].partitions) == 2

    run(harness, scenario)


def test_the_partition_limit_of_a_request_covers_all_its_topics(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kavka.replication.controller.controller.PARTITIONS_PER_TOPIC_MAX", 5)
    monkeypatch.setattr("kavka.replication.controller.topic_admin.PARTITIONS_PER_TOPIC_MAX", 5)
    harness = Harness(tmp_path)

    async def scenario() -> None:
        created = await harness.controller.create_topics(
            [NewTopic("a", 3, 1), NewTopic("b", 3, 1), NewTopic("c", 1, 1)], timeout_ms=TIMEOUT_MS
        )
        assert [code(topic.error) for topic in created] == [
            ErrorCode.NONE,
            ErrorCode.INVALID_PARTITIONS,
            ErrorCode.INVALID_PARTITIONS,
        ]
        await create(harness, "d")
        added = await harness.controller.create_partitions(
            [NewPartitions("a", 8), NewPartitions("d", 2)], timeout_ms=TIMEOUT_MS
        )
        assert code(added["a"]) is ErrorCode.NONE
        assert code(added["d"]) is ErrorCode.INVALID_PARTITIONS
        assert len(harness.metadata.topics["a"].partitions) == 8

    run(harness, scenario)


def test_validate_only_adds_no_partitions(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness)
        outcomes = await harness.controller.create_partitions(
            [NewPartitions("t", 3)], timeout_ms=TIMEOUT_MS, validate_only=True
        )
        assert outcomes == {"t": None}
        await harness.settle()
        assert len(harness.metadata.topics["t"].partitions) == 1

    run(harness, scenario)


def test_a_dead_leader_is_replaced_and_comes_back_as_follower(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, 1])
        assert harness.metadata.topics["t"].partitions[0].leader == 2
        assert harness.replicas[2].leaders[T0] == (2, 0)
        await harness.kill_broker(2)
        await harness.settle()
        state = await harness.state("t")
        assert (state.leader, state.leader_epoch, state.isr) == (1, 1, (1,))
        assert harness.replicas[1].leaders[T0] == (1, 1)
        assert 2 not in harness.metadata.brokers
        assert harness.metadata.topics["t"].partitions[0].offline_replicas == (2,)
        await harness.start_broker(2)
        await harness.settle()
        assert harness.replicas[2].leaders[T0] == (1, 1)
        assert harness.caches[2].topics["t"].partitions[0].leader == 1
        assert harness.metadata.topics["t"].partitions[0].offline_replicas == ()

    run(harness, scenario, 2)


def test_a_partition_stays_offline_until_its_last_isr_member_returns(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, 1])
        await harness.shrink_isr("t", 0, (2,))
        await harness.settle()
        assert harness.metadata.topics["t"].partitions[0].isr == (2,)
        assert await harness.store.children(znodes.ISR_CHANGES) == []
        await harness.kill_broker(2)
        await harness.settle()
        state = await harness.state("t")
        assert (state.leader, state.isr) == (-1, (2,))
        assert harness.metadata.topics["t"].partitions[0].leader == -1
        await harness.start_broker(2)
        await harness.settle()
        state = await harness.state("t")
        assert (state.leader, state.isr) == (2, (2,))

    run(harness, scenario, 2)


def test_unclean_election_happens_only_for_topics_that_enable_it(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, 1])
        await create(harness, "keep", [2, 1])
        await harness.controller.alter_configs(
            "topics", "t", {"unclean.leader.election.enable": "true"}
        )
        await harness.shrink_isr("t", 0, (2,))
        await harness.shrink_isr("keep", 0, (2,))
        await harness.settle()
        await harness.kill_broker(2)
        await harness.settle()
        assert (await harness.state("t"))[:3] == (1, 2, (1,))  # it reports its log in epoch 1
        assert (await harness.state("keep"))[0] == -1

    run(harness, scenario, 2)


def test_a_bounced_broker_is_handled_as_a_failure_and_a_startup(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, 1])
        old = harness.channels[2]
        gone = harness.kill_broker(2)
        back = harness.start_broker(2)
        await asyncio.gather(gone, back)
        await harness.settle()
        assert old.closed
        assert harness.channels[2] is not old
        assert (await harness.state("t")).leader == 1
        assert harness.replicas[2].leaders[T0] == (1, 1)

    run(harness, scenario, 2)


def test_a_changed_broker_address_is_broadcast(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        body = znodes.encode_registration(
            znodes.Registration((znodes.Endpoint("PLAINTEXT", "PLAINTEXT", "elsewhere", 1),)), 0
        )
        await harness.store.set(znodes.broker_path(2), body)
        await harness.settle()
        endpoint = harness.metadata.brokers[2].endpoint("PLAINTEXT")
        assert endpoint is not None
        assert endpoint.host == "elsewhere"

    run(harness, scenario, 2)


def test_a_leader_with_a_failed_disk_is_replaced(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        harness.replicas[2].broken.add(T0)
        await create(harness, "t", [2, 1])
        await harness.settle()
        state = await harness.state("t")
        assert (state.leader, state.isr) == (1, (1,))
        assert harness.metadata.topics["t"].partitions[0].offline_replicas == (2,)

    run(harness, scenario, 2)


def test_a_storage_error_from_before_a_broker_restart_is_ignored(tmp_path: Path) -> None:
    """The controller may handle a response after it has seen the broker restart."""
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2])
        await harness.settle()
        (request,) = [
            each for each in harness.channels[2].requests if hasattr(each, "live_leaders")
        ]
        harness.replicas[2].broken.add(T0)
        response = harness.replicas[2].apply_leader_and_isr(request)
        await harness.kill_broker(2)
        await harness.start_broker(2)
        await harness.settle()
        harness.controller._handlers.responded(2, request, response)
        await harness.settle()
        assert (await harness.state("t")).leader == 2

    run(harness, scenario, 2)


def test_an_election_uses_the_latest_isr_in_the_store(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, 1, 3])
        state = await harness.state("t")
        # The leader shrinks the ISR and dies before notifying the controller.
        path = znodes.state_path("t", 0)
        await harness.store.set(path, znodes.encode_state(state._replace(isr=(2, 3))))
        await harness.kill_broker(2)
        await harness.settle()
        state = await harness.state("t")
        assert (state.leader, state.isr) == (3, (3,))

    run(harness, scenario, 2, 3)


def test_a_stale_controller_epoch_fences_writes(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.set(znodes.CONTROLLER_EPOCH, b"7")  # as a new controller would
        await harness.store.create("/brokers/topics/t", b'{"version":1,"partitions":{"0":[1]}}')
        await harness.settle()
        # It ran for election again, and still owned /controller.
        assert harness.controller.epoch == 7
        assert harness.metadata.has_leaders("t", [0])

    run(harness, scenario)
    assert "Resigned as controller reason=" in caplog.text


def test_the_controller_is_reelected_after_its_znode_is_deleted(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness)
        await harness.store.delete(znodes.CONTROLLER)
        await harness.settle()
        assert harness.controller.active
        assert harness.controller.epoch == 2
        assert harness.replicas[NODE].leaders[T0] == (NODE, 0)

    run(harness, scenario)


def test_the_controller_resigns_when_another_broker_owns_the_znode(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.multi(
            [
                SetData(znodes.CONTROLLER, b"{}"),
            ]
        )
        await harness.store.delete(znodes.CONTROLLER)
        await harness.store.create(znodes.CONTROLLER, znodes.encode_controller(2, 0))
        await harness.settle()
        assert not harness.controller.active
        with pytest.raises(KafkaError) as caught:
            await harness.controller.list_reassignments(None)
        assert caught.value.code is ErrorCode.NOT_CONTROLLER
        await harness.store.delete(znodes.CONTROLLER)
        await harness.settle()
        assert harness.controller.active

    run(harness, scenario)


def test_elect_leaders_reports_an_outcome_for_each_partition(tmp_path: Path) -> None:
    harness = Harness(tmp_path)
    elect = harness

    async def scenario() -> None:
        await create(harness, "t", [2, 1], [1, 2], [2, 1])
        await create(harness, "dead", [3])
        await harness.kill_broker(2)
        await harness.kill_broker(3)
        await harness.settle()
        await harness.start_broker(2)
        await harness.settle()
        await harness.shrink_isr("t", 0, (1, 2))  # broker 2 has caught up on one partition
        await harness.settle()
        partitions = [
            T0,
            TopicPartition("t", 1),
            TopicPartition("t", 2),
            TopicPartition("t", 9),
            TopicPartition("dead", 0),
        ]
        outcomes = await elect.controller.elect_leaders(
            ElectionType.PREFERRED, partitions, timeout_ms=TIMEOUT_MS
        )
        assert {tp: code(error) for tp, error in outcomes.items()} == {
            partitions[0]: ErrorCode.NONE,
            partitions[1]: ErrorCode.ELECTION_NOT_NEEDED,
            partitions[2]: ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
            partitions[3]: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            partitions[4]: ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
        }
        assert (await harness.state("t")).leader == 2
        outcomes = await elect.controller.elect_leaders(
            ElectionType.UNCLEAN, None, timeout_ms=TIMEOUT_MS
        )
        assert {tp: code(error) for tp, error in outcomes.items()} == {
            partitions[0]: ErrorCode.ELECTION_NOT_NEEDED,
            partitions[1]: ErrorCode.ELECTION_NOT_NEEDED,
            partitions[2]: ErrorCode.ELECTION_NOT_NEEDED,
            partitions[4]: ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
        }

    run(harness, scenario, 2, 3)


def test_a_znode_triggers_a_preferred_leader_election(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, 1])
        await harness.kill_broker(2)
        await harness.settle()
        await harness.start_broker(2)
        await harness.settle()
        await harness.shrink_isr("t", 0, (1, 2))
        await harness.settle()
        await harness.store.create(znodes.PREFERRED_ELECTION, znodes.encode_partitions([T0]))
        await harness.settle()
        assert (await harness.state("t")).leader == 2
        assert await harness.store.exists(znodes.PREFERRED_ELECTION) is None

    run(harness, scenario, 2)


def test_controlled_shutdown_moves_leadership_and_shrinks_isrs(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, 1], [1, 2])
        await create(harness, "single", [2])
        await create(harness, "alone", [2, 1])
        await harness.shrink_isr("alone", 0, (2,))
        await harness.settle()
        remaining = await harness.controller.controlled_shutdown(2, -1)
        assert remaining == [TopicPartition("alone", 0)]  # no other replica is in sync
        assert (await harness.state("t", 0))[:3] == (1, 1, (1,))
        assert (await harness.state("t", 1)).isr == (1,)
        assert (await harness.state("single")).leader == 2  # its only replica
        assert sorted(harness.replicas[2].stopped) == [T0, ("t", 1)]
        assert await harness.controller.controlled_shutdown(2, -1) == remaining

    run(harness, scenario, 2)


def test_controlled_shutdown_rejects_unknown_brokers_and_stale_epochs(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        with pytest.raises(KafkaError) as caught:
            await harness.controller.controlled_shutdown(9, -1)
        assert caught.value.code is ErrorCode.BROKER_NOT_AVAILABLE
        with pytest.raises(KafkaError) as caught:
            await harness.controller.controlled_shutdown(NODE, harness.epoch - 1)
        assert caught.value.code is ErrorCode.STALE_BROKER_EPOCH
        assert await harness.controller.controlled_shutdown(NODE, harness.epoch) == []

    run(harness, scenario)


def test_the_controller_recovers_from_a_store_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = Harness(tmp_path)
    monkeypatch.setattr("kavka.replication.controller.controller.RETRY_S", 0)

    async def scenario() -> None:
        multi = harness.store.multi
        failures = iter([True])

        def failing(operations: object) -> "asyncio.Future[object]":
            if next(failures, False):
                future: asyncio.Future[object] = asyncio.get_running_loop().create_future()
                future.set_exception(StoreUnavailable("disk full"))
                return future
            return multi(operations)  # type: ignore[arg-type, return-value]

        await harness.store.create("/brokers/topics/t", b'{"version":1,"partitions":{"0":[1]}}')
        monkeypatch.setattr(harness.store, "multi", failing)
        await harness.metadata.wait_until(lambda: harness.metadata.has_leaders("t", [0]), 10)
        assert harness.metadata.has_leaders("t", [0])
        assert next(failures, None) is None

    run(harness, scenario)
