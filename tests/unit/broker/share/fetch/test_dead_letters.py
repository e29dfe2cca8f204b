"""Every failed record gets a dead letter, or waits for it with a reason (KIP-1191)."""

from types import SimpleNamespace

import pytest

from kavka.broker.controlled_time import ControlledClock
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.share import dead_letter_reminder
from kavka.broker.share.fetch import dead_letter_writer, dead_letters
from kavka.broker.share.fetch.in_flight import ACCEPT, GAP, REJECT, RELEASE, FailedRange
from kavka.broker.world import World
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k21_delete_records as k21
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k86_delete_share_group_state as k86
from kavka.protocol.messages.k57_update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from kavka.protocol.messages.k30014_append_copy import AppendCopyRequest, AppendCopyResponse
from kavka.protocol.messages.k30015_append_dead_letters import (
    AppendDeadLettersRequest,
    AppendDeadLettersResponse,
)
from kavka.protocol.messages.k30016_resume_dead_letters import (
    ResumeDeadLettersRequest,
    ResumeDeadLettersResponse,
)
from kavka.protocol.records.batch import Record, assemble_batch, build_batch
from kavka.protocol.records.legacy import build_message_set
from kavka.replication import znodes
from kavka.testing import Kavka, KavkaCluster
from tests.support import secured
from tests.support.broker_process import wait_for
from tests.support.dead_letters import (
    COPY,
    EXHAUSTED,
    OPT_IN,
    REJECTED,
    TOPIC_NAME,
    header,
    letters_in,
    offsets,
    problems,
)
from tests.support.wire import WireClient
from tests.support.wire_producer import TransactionalProducer, TransactionClient
from tests.support.wire_share_consumer import Queue, batch, only, port_of

TOPIC, BROKER, GROUP = 2, 4, 32
NOT_COPIED = "__kavka.dlq.not.copied"
ONE_STATE_PARTITION = {"share.coordinator.state.topic.num.partitions": "1"}


def alter(client, kind, name, configs):
    """Set configs, or delete those whose value is None. Return the result."""
    changes = [
        k44.AlterableConfig(name=key, value=value, config_operation=int(value is None))
        for key, value in configs.items()
    ]
    resource = k44.AlterConfigsResource(resource_type=kind, resource_name=name, configs=changes)
    request = k44.IncrementalAlterConfigsRequest(resources=[resource])
    return client.call(request, k44.IncrementalAlterConfigsResponse, 1).responses[0]


def with_topic(queue, config=OPT_IN, *, copy=True, partitions=1):
    """Give the group a dead-letter topic, which is created unless ``config`` is None."""
    name = f"dlq.{queue.name}"
    if config is not None:
        queue.client.create_topics(name, partitions=partitions, **config)
    queue.configure(**{TOPIC_NAME: name, COPY: copy})
    return name


def reject_all(queue):
    member = queue.member()
    ranges = [(first, last, REJECT) for first, last, _ in member.acquire(max_records=5000)]
    assert member.acknowledge(*ranges) == ErrorCode.NONE
    return member


def wait_for_problem(queue, text, client=None):
    def found():
        own = (each for each in problems(client or queue.client) if repr(queue.name) in each)
        return any(text in each for each in own)

    wait_for(f"the problem {text!r}", found)


def wait_until_archived(queue, start):
    wait_for("the start offset", lambda: queue.stored() == (start, 0))
    assert not [each for each in problems(queue.client) if repr(queue.name) in each]


@pytest.mark.parametrize("copy", [True, False])
def test_each_way_to_fail_gives_a_letter(clock, queue, copy):
    name = with_topic(queue, copy=copy)
    queue.configure(share_delivery_count_limit=2)
    queue.produce(6)
    member = queue.member()
    member.acquire()
    member.acknowledge((0, 5, ACCEPT, GAP, REJECT, RELEASE, RELEASE, RELEASE))
    assert member.acquire(share_acquire_mode=1, max_records=1) == [(3, 3, 2)]
    member.acknowledge((3, 3, RELEASE))
    assert member.acquire(share_acquire_mode=1, max_records=1) == [(4, 4, 2)]
    member.socket.close()
    assert queue.member().acquire() == [(5, 5, 2)]
    letters_in(queue.client, name, 3)
    clock.advance(31)

    letters = letters_in(queue.client, name, 4)
    assert [(header(e, "delivery.count"), header(e, "message")) for e in letters] == [
        ("1", REJECTED),
        *[("2", EXHAUSTED)] * 3,
    ]
    assert offsets(letters) == [2, 3, 4, 5]
    assert {(e.key, e.value) for e in letters} == {(b"k", bytes(10)) if copy else (None, None)}
    wait_until_archived(queue, 6)


@pytest.mark.parametrize("copy", [True, False])
def test_transaction_markers_get_no_letters(queue, copy):
    name = with_topic(queue, copy=copy)
    with TransactionClient(queue.port) as connection:
        connection.find_coordinators()
        producer = TransactionalProducer(connection, queue.name)
        wait_for("the coordinator", lambda: not producer.request_init().error_code)
        producer.init()
        assert producer.add(queue.name) == [ErrorCode.NONE]
        for committed in (True, False):
            assert producer.produce(queue.name, b"job") == ErrorCode.NONE
            assert producer.end(committed) == ErrorCode.NONE
            wait_for("the marker", lambda: producer.add(queue.name) == [ErrorCode.NONE])
    reject_all(queue)
    wait_until_archived(queue, 4)
    assert offsets(letters_in(queue.client, name)) == [0, 2]


def test_letters_without_copies_do_not_wait_for_a_damaged_log(queue, monkeypatch):
    async def damaged_at_0(*arguments):
        return 0

    monkeypatch.setattr(dead_letter_writer, "verify_slice", damaged_at_0)
    name = with_topic(queue, copy=False)
    queue.produce(2)
    reject_all(queue)
    assert offsets(letters_in(queue.client, name, 2)) == [0, 1]


def test_many_large_records_arrive_once_and_in_order(new_queue):
    queue = new_queue(segment_bytes="1500000", compression_type="zstd")
    name = with_topic(queue, OPT_IN | {"max.message.bytes": "300000", "compression.type": "lz4"})
    queue.produce(700, 1, 600, size=3000)
    reject_all(queue)
    letters = letters_in(queue.client, name, 1301)
    assert offsets(letters) == list(range(1301))
    assert {each.value for each in letters} == {bytes(3000)}


def test_a_letter_goes_to_the_partition_that_kafka_chooses(new_queue):
    queue = new_queue(partitions=4)
    name = with_topic(queue, partitions=2)
    queue.produce(1, partition=3)
    member = queue.member()
    member.acquire()
    member.acknowledge((0, 0, REJECT), partition=3)
    (letter,) = letters_in(queue.client, name, 1, partition=1)
    assert header(letter, "partition") == "3"


def test_waiting_letters_fill_the_window_and_no_more(queue):
    name = with_topic(queue, {})
    queue.configure(share_partition_max_record_locks=100)
    queue.produce(50, 50, 50)
    member = reject_all(queue)
    wait_for_problem(queue, "errors.deadletterqueue.group.enable=true")
    assert member.poll() == []
    assert queue.stored() == (0, 0)
    assert letters_in(queue.client, name) == []
    alter(queue.client, TOPIC, name, OPT_IN)
    assert member.acquire() == [(100, 149, 1)]  # the first letter already makes room
    assert offsets(letters_in(queue.client, name, 100)) == list(range(100))


@pytest.mark.parametrize(
    ("config", "reason", "repair"),
    [
        ({"max.message.bytes": "100"}, "100", {"max.message.bytes": None}),
        ({"cleanup.policy": "compact"}, "rejected", {"cleanup.policy": None}),
    ],
)
def test_letters_wait_for_a_topic_that_rejects_them(queue, config, reason, repair):
    name = with_topic(queue, OPT_IN | config, copy=False)
    queue.produce(2)
    reject_all(queue).socket.close()
    wait_for_problem(queue, reason)
    alter(queue.client, TOPIC, name, repair)
    assert offsets(letters_in(queue.client, name, 2)) == [0, 1]
    wait_until_archived(queue, 2)


def test_a_retry_builds_only_one_letter(queue, monkeypatch):
    sizes, encode = [], dead_letters.encode

    def counting(letters, group_id, *rest):
        if group_id == queue.name:
            sizes.append(len(letters))
        return encode(letters, group_id, *rest)

    monkeypatch.setattr(dead_letters, "encode", counting)
    name = with_topic(queue, {})
    queue.produce(10)
    reject_all(queue)
    wait_for("two retries", lambda: len(sizes) >= 3)
    alter(queue.client, TOPIC, name, OPT_IN)
    assert offsets(letters_in(queue.client, name, 10)) == list(range(10))
    assert (sizes[0], set(sizes[1:-1]), sizes[-1]) == (10, {1}, 9)


def test_the_broker_settings_restrict_names_and_create_topics(new_queue):
    queue = new_queue(encryption_enable="true")
    name, client = f"failed.{queue.name}", queue.client
    prefix = "errors.deadletterqueue.topic.name.prefix"
    create = "errors.deadletterqueue.auto.create.topics.enable"
    queue.configure(**{TOPIC_NAME: name, COPY: True})
    queue.produce(1)
    reject_all(queue)
    wait_for_problem(queue, "must start with dlq.")
    try:
        alter(client, BROKER, "", {prefix: ""})
        wait_for_problem(queue, "does not exist")
        alter(client, BROKER, "", {create: "true"})
        assert letters_in(client, name, 1)[0].value == bytes(10)
    finally:
        alter(client, BROKER, "", {prefix: None, create: None})


@pytest.mark.parametrize("still_encrypted", [True, False])
def test_encrypted_records_are_copied_only_to_an_encrypted_topic(new_queue, still_encrypted):
    queue = new_queue(encryption_enable="true")
    name = with_topic(queue)
    queue.produce(1)
    alter(queue.client, TOPIC, queue.name, {"encryption.enable": str(still_encrypted)})
    reject_all(queue)
    wait_for_problem(queue, "encryption.enable=true")
    assert letters_in(queue.client, name) == []
    alter(queue.client, TOPIC, name, {"encryption.enable": "true"})
    assert letters_in(queue.client, name, 1)[0].value == bytes(10)


def test_letters_without_copies_need_no_encryption(new_queue):
    queue = new_queue(encryption_enable="true")
    name = with_topic(queue, copy=False)
    queue.produce(1)
    reject_all(queue)
    assert letters_in(queue.client, name, 1)[0].value is None


def test_a_record_that_cannot_be_copied_does_not_hold_up_the_others(clock, queue):
    name = with_topic(queue, OPT_IN | {"max.message.bytes": "1000"})
    now = clock.wall_ms()
    queue.produce(2)
    queue.produce(1, size=1000)
    times = {"first_timestamp": now, "max_timestamp": now}
    malformed = assemble_batch(
        b"\xff" * 20, base_offset=0, attributes=0, last_offset_delta=0, records_count=1, **times
    )
    # Only an earlier release can have stored such a batch, or a copy of its log.
    copy = AppendCopyRequest(
        topic=queue.name, expected_offset=3, records=(3).to_bytes(8) + malformed[8:]
    )
    assert not queue.client.call(copy, AppendCopyResponse, 0).error_code
    queue.client.produce(queue.name, build_batch([Record(0, now, b"k", None)], base_offset=0))
    reject_all(queue)
    letters = letters_in(queue.client, name, 5)
    assert [(each.key, dict(each.headers).get(NOT_COPIED)) for each in letters] == [
        (b"k", None),
        (b"k", None),
        (None, b"too large"),
        (None, b"unreadable"),
        (b"k", None),
    ]


def test_copies_are_found_between_gaps_markers_and_old_messages():
    def record(offset):
        return Record(offset, 1, None, b"%d" % offset)

    data = b"".join(
        (
            build_message_set([record(0), record(1)], magic=1, codec=1),
            build_batch([record(3), record(5)], base_offset=2),
            build_batch([record(7)], base_offset=7, control=True),
            build_batch([record(8)], base_offset=8),
        )
    )
    letters = dead_letters.first_letters([FailedRange(1, 9, 1, True)])
    copies = dead_letters.with_copies(letters, SimpleNamespace(view=lambda: memoryview(data)))
    assert [each.offset for each in copies] == list(range(1, 10))
    assert [each.value for each in copies if not each.not_copied] == [b"1", b"3", b"5", b"8"]


def test_a_waiting_letter_outlives_its_record(queue):
    name = with_topic(queue, {})
    queue.produce(4, 2)
    member = queue.member()
    member.acquire()
    member.acknowledge((0, 5, RELEASE, REJECT, RELEASE, ACCEPT, REJECT, RELEASE))
    wait_for_problem(queue, "needs")
    below = k21.DeleteRecordsPartition(partition_index=0, offset=4)
    topics = [k21.DeleteRecordsTopic(name=queue.name, partitions=[below])]
    queue.client.call(k21.DeleteRecordsRequest(topics=topics), k21.DeleteRecordsResponse, 1)
    assert member.acquire() == [(5, 5, 2)]
    member.acknowledge((5, 5, ACCEPT))
    alter(queue.client, TOPIC, name, OPT_IN)
    letters = letters_in(queue.client, name, 2)
    assert offsets(letters) == [1, 4]
    assert [dict(each.headers).get(NOT_COPIED) for each in letters] == [b"deleted", None]
    wait_until_archived(queue, 6)


def test_a_group_that_consumes_its_own_letters_writes_no_letters_about_them(queue):
    name = with_topic(queue)
    queue.produce(2)
    reject_all(queue)
    letters_in(queue.client, name, 2)
    own = Queue(queue.port, name, start=None)
    own.name = queue.name  # the same group
    own.initialize(0)
    reject_all(own)
    wait_until_archived(own, 2)
    own.close()
    assert len(letters_in(queue.client, name)) == 2


def delete_state(queue):
    topic = k86.DeleteStateData(topic_id=queue.topic_id, partitions=[k86.PartitionData()])
    request = k86.DeleteShareGroupStateRequest(group_id=queue.name, topics=[topic])
    queue.client.call(request, k86.DeleteShareGroupStateResponse, 0)


@pytest.mark.parametrize("change", [delete_state, lambda queue: queue.initialize(0, state_epoch=2)])
def test_letters_stop_waiting_after_a_deletion_or_reset(queue, change):
    with_topic(queue, None)
    queue.produce(2)
    reject_all(queue).socket.close()
    wait_for_problem(queue, "does not exist")
    change(queue)
    wait_for("the end of the problem", lambda: repr(queue.name) not in str(problems(queue.client)))


@pytest.mark.parametrize("repaired", [True, False])
def test_a_deleted_group_s_letters_make_its_successor_skip_nothing(queue, repaired):
    name = with_topic(queue, {})
    queue.produce(2)
    reject_all(queue).socket.close()
    wait_for_problem(queue, "needs")
    delete_state(queue)
    queue.initialize(0)  # a new group's state epochs start again
    if repaired:
        alter(queue.client, TOPIC, name, OPT_IN)
        wait_for("the next attempt", lambda: repr(queue.name) not in str(problems(queue.client)))
    assert queue.stored() == (0, 0)
    member = queue.member()  # its first fetch may still find the old share partition, and fail
    (ranges,) = wait_for("the records", lambda: only(member.share_fetch()).acquired_records)
    assert (ranges.first_offset, ranges.last_offset, ranges.delivery_count) == (0, 1, 1)


def test_a_slow_write_does_not_move_the_offsets_of_a_deleted_group_s_successor(queue, monkeypatch):
    encode = dead_letters.encode

    def slow(letters, group_id, *rest):
        if group_id == queue.name:
            delete_state(queue)
            queue.initialize(0)
        return encode(letters, group_id, *rest)

    monkeypatch.setattr(dead_letters, "encode", slow)
    name = with_topic(queue)
    queue.produce(2)
    member = reject_all(queue)
    assert only(member.share_fetch()).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert len(letters_in(queue.client, name)) == 2
    assert queue.stored() == (0, 0)


def test_letters_go_on_while_the_share_coordinator_cannot_be_asked(broker, queue, monkeypatch):
    async def unavailable(keys):
        return dict.fromkeys(keys, KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE))

    name = with_topic(queue)
    queue.produce(2)
    member = queue.member()
    member.acquire()
    monkeypatch.setattr(broker.parts.share_persister, "read_summaries", unavailable)
    assert member.acknowledge((0, 1, REJECT)) == ErrorCode.NONE
    wait_until_archived(queue, 2)
    assert offsets(letters_in(queue.client, name)) == [0, 1]


def test_nothing_stays_in_memory_after_the_last_letter_of_a_group_without_members():
    clock = ControlledClock()
    world = World(clock, new_event_loop=clock.new_event_loop)
    with EmbeddedBroker(ONE_STATE_PARTITION, world=world) as broker:
        queue, manager = Queue(port_of(broker.bootstrap)), broker.parts.share_partitions
        name = with_topic(queue, {})
        queue.produce(1)
        reject_all(queue).socket.close()
        wait_for_problem(queue, "needs")
        wait_for("the end of the session", lambda: not len(manager.sessions))
        clock.advance(31)  # or the lock timer would clean up
        alter(queue.client, TOPIC, name, OPT_IN)
        wait_until_archived(queue, 1)
        wait_for("the cleanup", lambda: not len(manager))
        queue.close()


def test_removing_the_setting_archives_what_waits(queue):
    with_topic(queue, None)
    queue.produce(2)
    reject_all(queue)
    wait_for_problem(queue, "does not exist")
    alter(queue.client, GROUP, queue.name, {TOPIC_NAME: None})
    wait_until_archived(queue, 2)


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("", ErrorCode.NONE),
        ("d" * 249, ErrorCode.NONE),
        *((each, ErrorCode.INVALID_CONFIG) for each in ("__dlq", "dlq a", "..", "d" * 250)),
    ],
)
def test_the_name_must_be_that_of_an_ordinary_topic(queue, name, code):
    assert alter(queue.client, GROUP, queue.name, {TOPIC_NAME: name}).error_code == code


@pytest.mark.parametrize(("level", "succeeds"), [(0, False), (1, True), (2, True), (3, False)])
def test_both_share_versions_can_be_requested(queue, level, succeeds):
    update = FeatureUpdateKey(feature="share.version", max_version_level=level, upgrade_type=1)
    request = UpdateFeaturesRequest(feature_updates=[update])
    assert (queue.client.call(request, UpdateFeaturesResponse, 2).error_code == 0) == succeeds


def test_only_brokers_may_append_and_resume():
    append = AppendDeadLettersRequest(topic="dlq.a", records=batch(1))
    with (
        Kavka({"authorizer.class.name": secured.AUTHORIZER}) as kavka,
        WireClient(port_of(kavka.bootstrap_servers)) as client,
    ):
        kavka.create_topic("dlq.a", config=OPT_IN)
        responses = (
            client.call(append, AppendDeadLettersResponse, 0),
            client.call(ResumeDeadLettersRequest(), ResumeDeadLettersResponse, 0),
        )
        assert {each.error_code for each in responses} == {ErrorCode.CLUSTER_AUTHORIZATION_FAILED}
        assert kavka.records("dlq.a") == []


@pytest.fixture
def quick_reminders(monkeypatch):
    monkeypatch.setattr(dead_letter_reminder, "_INTERVAL_SECONDS", 0.2)


def test_letters_survive_a_restart_and_a_full_disk_without_consumers(quick_reminders):
    with Kavka(ONE_STATE_PARTITION) as kavka:
        queue = Queue(port_of(kavka.bootstrap_servers))
        name = with_topic(queue, {})
        queue.produce(3)
        reject_all(queue)
        queue.close()
        kavka.restart()
        with WireClient(port_of(kavka.bootstrap_servers)) as client:
            wait_for_problem(queue, "needs", client)
            kavka.disk.fill()
            alter(client, TOPIC, name, OPT_IN)
            wait_for_problem(queue, "space", client)
        kavka.disk.heal()
        assert offsets(kavka.records(name, at_least=3)) == [0, 1, 2]


def test_letters_survive_an_offline_topic_and_a_killed_leader_without_consumers(quick_reminders):
    with KavkaCluster(settings=ONE_STATE_PARTITION) as cluster:
        ports = dict(enumerate(map(port_of, cluster.bootstrap_servers.split(",")), 1))
        cluster.create_topic("jobs", replication_factor=3)
        cluster.create_topic("dlq.jobs", replication_factor=1, config=OPT_IN)
        cluster.configure_group("jobs", {TOPIC_NAME: "dlq.jobs", COPY: True})
        holder = cluster.leader("dlq.jobs")
        first, coordinator = (each for each in ports if each != holder)
        cluster.move_leader("jobs", to=first)
        queue = Queue(ports[first], "jobs")
        cluster.move_leader("__share_group_state", to=coordinator)
        queue.produce(3)
        cluster.kill(holder)
        reject_all(queue)
        wait_for_problem(queue, "has no leader")
        cluster.kill(first)
        queue.close()
        cluster.start(first)
        wait_for("the ISR", lambda: first in cluster.isr("jobs"))
        cluster.move_leader("jobs", to=first)  # so that it takes a remote reminder
        with WireClient(ports[first]) as client:
            wait_for_problem(queue, "has no leader", client)
        cluster.start(holder)
        letters = cluster.records("dlq.jobs", at_least=3)
        assert [(header(e, "message"), e.value) for e in letters] == [(REJECTED, bytes(10))] * 3
        again = Queue(ports[first], "jobs", start=None)
        wait_until_archived(again, 3)
        again.close()


def test_a_letter_is_confirmed_only_when_the_isr_has_it():
    def append(timeout_ms):
        request = AppendDeadLettersRequest(topic="dlq.a", records=batch(1), timeout_ms=timeout_ms)
        return client.call(request, AppendDeadLettersResponse, 0).error_code

    with KavkaCluster(2, settings={"replica.lag.time.max.ms": "600000"}) as cluster:
        cluster.create_topic("dlq.a", replication_factor=2, config=OPT_IN)
        leader = cluster.leader("dlq.a")
        (follower,) = set(cluster.brokers) - {leader}
        with WireClient(port_of(cluster.bootstrap_servers.split(",")[leader - 1])) as client:
            cluster.pause(follower)
            assert append(timeout_ms=50) == ErrorCode.REQUEST_TIMED_OUT
            cluster.start(follower)
            assert append(timeout_ms=30_000) == ErrorCode.NONE


def test_a_cluster_with_an_older_broker_rejects_the_setting(monkeypatch):
    with KavkaCluster(2) as cluster:
        with monkeypatch.context() as patch:
            encode = znodes.encode_registration
            patch.setattr(
                znodes,
                "encode_registration",
                lambda new, now_ms: encode(new._replace(dead_letters=False), now_ms),
            )
            cluster.stop(2)
            cluster.start(2)
        with pytest.raises(KafkaError, match=r"need Kavka .* replace broker 2$"):
            cluster.configure_group("workers", {TOPIC_NAME: "dlq.jobs"})
        cluster.configure_group("workers", {TOPIC_NAME: ""})
        cluster.stop(2)
        cluster.start(2)
        cluster.configure_group("workers", {TOPIC_NAME: "dlq.jobs"})


@pytest.mark.parametrize("problem", ["did not respond", "too few replicas"])
def test_records_wait_until_another_broker_confirms_their_letters(monkeypatch, problem):
    send = dead_letter_writer.InterBrokerClient.send

    async def fail_letters(client, broker_id, request, *more, **named):
        if not isinstance(request, AppendDeadLettersRequest):
            return await send(client, broker_id, request, *more, **named)
        if problem == "did not respond":
            raise TimeoutError
        code = ErrorCode.NOT_ENOUGH_REPLICAS
        return AppendDeadLettersResponse(error_code=code, error_message=problem)

    with KavkaCluster(2, settings=ONE_STATE_PARTITION) as cluster:
        cluster.create_topic("jobs", replication_factor=2)
        cluster.create_topic("dlq.jobs", replication_factor=2, config=OPT_IN)
        cluster.configure_group("jobs", {TOPIC_NAME: "dlq.jobs"})
        cluster.move_leader("jobs", to=1)
        cluster.move_leader("dlq.jobs", to=2)
        queue = Queue(port_of(cluster.bootstrap_servers.split(",")[0]), "jobs")
        queue.produce(3)
        with monkeypatch.context() as patch:
            patch.setattr(dead_letter_writer.InterBrokerClient, "send", fail_letters)
            reject_all(queue)
            wait_for_problem(queue, problem)
            assert queue.stored()[0] == 0
        assert offsets(cluster.records("dlq.jobs", at_least=3)) == [0, 1, 2]
        wait_until_archived(queue, 3)
        queue.close()
