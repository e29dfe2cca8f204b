"""Copies of share groups, which repeat no more jobs than they must, and skip none."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer

from kavka.cli.connection import ConnectionOptions
from kavka.client.admin.share_offsets import ShareOffset, alter_share_offsets, share_offsets
from kavka.client.copy import share_groups
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from tests.copying.helpers import copy, create, fill, must, producer, purge, refusal, send
from tests.support.broker_process import wait_for
from tests.support.kafka_node import KafkaNode

MAY_REPEAT = "some finished records may be delivered again"


def progress(broker, name, topic=None) -> ShareOffset:
    """Return the progress of the group ``name``, by default in the topic of that name."""
    options = ConnectionOptions(broker.bootstrap, None, {})
    found = options.run(lambda client: share_offsets(client, [name]))
    return found[name][TopicPartition(topic or name, 0)]


def set_start(broker, name, offset, partition=0) -> None:
    options = ConnectionOptions(broker.bootstrap, None, {})
    starts = {TopicPartition(name, partition): offset}
    options.run(lambda client: alter_share_offsets(client, name, starts))


def copy_group(source, target, name, *options) -> str:
    """Copy the topic and the group ``name``, and return what the report lists as not copied."""
    return " ".join(copy(source, target, "--topic", name, "--group", name, *options)["not_copied"])


@contextmanager
def changed_progress(monkeypatch, broker, change) -> Iterator[None]:
    """Pass each partition's progress through ``change`` when a copy has read it from a broker."""

    async def read(client, names):
        found = await share_offsets(client, names)
        if broker.port not in {each.port for each in (await client.brokers()).values()}:
            return found
        return {name: {tp: change(o) for tp, o in each.items()} for name, each in found.items()}

    with monkeypatch.context() as patch:
        patch.setattr(share_groups, "share_offsets", read)
        yield


def like_kafka(offset: ShareOffset) -> ShareOffset:
    """Return the progress with a start offset that is one acknowledgement of ten records behind."""
    return offset._replace(start=offset.start - 10)


@pytest.mark.parametrize("is_renamed", [False, True])
def test_finished_group_goes_on_at_the_end(old, new, topic, monkeypatch, is_renamed):
    copied = f"{topic}-copy" if is_renamed else topic
    options = ("--as", copied) if is_renamed else ()
    fill(old, topic)
    set_start(old, topic, 20)
    with changed_progress(monkeypatch, old, like_kafka):
        assert MAY_REPEAT not in copy_group(old, new, topic, *options)
        assert progress(new, topic, copied).start == 20
        send(producer(old), topic, range(5))
        assert MAY_REPEAT in copy_group(old, new, topic, *options)
        assert progress(new, topic, copied).start == 20
        copy_group(old, new, topic, *options, "--verify")


def test_finished_group_is_restored_at_the_end(old, new, topic, tmp_path, monkeypatch):
    fill(old, topic)
    set_start(old, topic, 20)
    with changed_progress(monkeypatch, old, like_kafka):
        copy_group(old, tmp_path, topic)
    assert MAY_REPEAT not in copy_group(tmp_path, new, topic)
    assert progress(new, topic).start == 20


def test_jobs_that_arrive_between_the_reads_are_not_skipped(old, new, topic, monkeypatch):
    def then_produce(offset):
        send(producer(old), topic, [1])
        return like_kafka(offset)

    fill(old, topic)
    set_start(old, topic, 20)
    with changed_progress(monkeypatch, old, then_produce):
        copy_group(old, new, topic)
        assert progress(new, topic).start <= 20
        set_start(new, topic, 20)  # as by a copy without lag
        copy_group(old, new, topic)
    assert progress(new, topic).start == 20


def test_group_that_has_done_more_on_the_target_is_refused(old, new, topic, monkeypatch):
    fill(old, topic)
    set_start(old, topic, 15)
    with changed_progress(monkeypatch, old, like_kafka):
        assert MAY_REPEAT in copy_group(old, new, topic)
        assert progress(new, topic).start == 5
        set_start(new, topic, 16)
        assert "5 at the source, and 16 on the target" in refusal(old, new, "--topic", topic)


def test_target_that_is_past_an_unfinished_job_is_refused(old, new, topic):
    with worker(old, topic) as consumer:
        finish(consumer, take_new_jobs(old, consumer, topic, 20), released=[4])
    copy_group(old, new, topic)
    set_start(new, topic, 10)  # as by a member that joined at the end, before more jobs were copied
    for options in ((), ("--verify",)):
        assert "4 at the source, and 10 on" in refusal(old, new, "--topic", topic, *options)


def test_backup_keeps_an_unfinished_job_of_a_rewound_group(old, new, topic, tmp_path):
    with worker(old, topic) as consumer:
        finish(consumer, take_new_jobs(old, consumer, topic, 20))
    copy_group(old, tmp_path, topic)
    set_start(old, topic, 0)
    send(producer(old), topic, [20])
    with member(old, topic) as consumer:
        done = 0
        while done < 21:
            jobs = wait_for("jobs", lambda: list(consumer.poll(1)))
            done = jobs[-1].offset() + 1
            finish(consumer, jobs, released=[4])
    copy_group(old, tmp_path, topic)
    copy_group(tmp_path, new, topic)
    assert progress(new, topic).start == 4


def test_backup_follows_a_group_that_is_rewound(old, new, topic, tmp_path):
    fill(old, topic)
    for offset in (20, 5):
        set_start(old, topic, offset)
        copy_group(old, tmp_path, topic)
    copy_group(tmp_path, new, topic)
    assert progress(new, topic).start == 5


def test_unreadable_start_offset_is_read_again(old, new, topic, monkeypatch):
    errors = [ShareOffset(error=KafkaError(ErrorCode.LEADER_NOT_AVAILABLE))]
    fill(old, topic)
    set_start(old, topic, 7)
    with changed_progress(monkeypatch, old, lambda offset: errors.pop() if errors else offset):
        copy_group(old, new, topic)
    assert progress(new, topic).start == 7


def test_missing_start_offset_is_reported(old, new, topic, monkeypatch):
    fill(old, topic)
    set_start(old, topic, 7)
    with changed_progress(monkeypatch, old, lambda _: ShareOffset()):
        assert f"none in 1 of its partitions, such as {topic}-0" in copy_group(old, new, topic)


def test_backup_keeps_a_start_offset_that_has_become_unreadable(
    old, new, topic, tmp_path, monkeypatch
):
    unreadable = ShareOffset(error=KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR))
    create(old, topic, partitions=2)
    send(producer(old), topic, range(20), partition=0)
    set_start(old, topic, 7)
    set_start(old, topic, 0, partition=1)
    copy_group(old, tmp_path, topic)
    with changed_progress(monkeypatch, old, lambda each: unreadable if each.start else each):
        assert f"Group {topic}" in refusal(old, tmp_path, "--topic", topic)
    copy_group(tmp_path, new, topic, "--allow-loss")  # the offsets are those of the first run
    assert progress(new, topic).start == 7


@pytest.mark.parametrize("silent", [{7}, {7, 3}], ids=["one partition", "all partitions"])
def test_backup_keeps_a_start_offset_that_the_source_no_longer_reports(
    old, new, topic, tmp_path, monkeypatch, silent
):
    create(old, topic, partitions=2)
    for partition, start in enumerate((7, 3)):
        send(producer(old), topic, range(20), partition=partition)
        set_start(old, topic, start, partition)
    copy_group(old, tmp_path, topic)
    with changed_progress(monkeypatch, old, lambda o: ShareOffset() if o.start in silent else o):
        copy_group(old, tmp_path, topic)
    copy_group(tmp_path, new, topic, "--exact")
    assert progress(new, topic).start == 7


# -- Apache Kafka as the source -------------------------------------------------------------


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    settings = {
        "offsets.topic.num.partitions": "1",
        "share.coordinator.state.topic.num.partitions": "1",
        "share.coordinator.state.topic.replication.factor": "1",
        "share.coordinator.state.topic.min.isr": "1",
    }
    node = KafkaNode(tmp_path_factory.mktemp("kafka"), settings, "4.4")
    try:
        yield node.start()
    finally:
        node.stop()


def worker(kafka, name):
    """Create the topic ``name``, and return a member of the share group of that name."""
    create(kafka, name)
    must(kafka, f"configs alter --group {name} --add-config share.auto.offset.reset=earliest")
    return member(kafka, name)


@contextmanager
def member(kafka, name) -> Iterator[ShareConsumer]:
    settings = {"bootstrap.servers": kafka.bootstrap, "group.id": name}
    consumer = ShareConsumer(settings | {"share.acknowledgement.mode": "explicit"})
    try:
        consumer.subscribe([name])
        yield consumer
    finally:
        consumer.close()


def take_new_jobs(kafka, consumer, name, count) -> list:
    send(producer(kafka, linger_ms=1000), name, range(count))
    jobs = wait_for("jobs", lambda: list(consumer.poll(1)))
    assert len(jobs) == count
    return jobs


def finish(consumer, jobs, released=()) -> None:
    for job in jobs:
        kind = AcknowledgeType.RELEASE if job.offset() in released else AcknowledgeType.ACCEPT
        consumer.acknowledge(job, kind)
    consumer.commit_sync(60)


@pytest.mark.long
@pytest.mark.java
def test_kafkas_finished_jobs_are_not_repeated(kafka, new, topic):
    with worker(kafka, topic) as consumer:
        for _ in range(2):
            finish(consumer, take_new_jobs(kafka, consumer, topic, 100))
    start, _, lag, _ = progress(kafka, topic)
    assert (start, lag) == (100, 0)
    assert MAY_REPEAT not in copy_group(kafka, new, topic)
    assert progress(new, topic).start == 200

    send(producer(kafka), topic, range(5))
    for options in ((), ("--verify",)):
        copy_group(kafka, new, topic, *options)
    assert progress(new, topic).start == 200

    with member(kafka, topic) as consumer:  # any acknowledgement ends the trailing
        finish(consumer, wait_for("jobs", lambda: list(consumer.poll(1))), released=[200])
    assert progress(kafka, topic).start == 200
    copy_group(kafka, new, topic)


@pytest.mark.long
@pytest.mark.java
def test_kafkas_released_job_is_not_skipped(kafka, new, topic):
    with worker(kafka, topic) as consumer:
        finish(consumer, take_new_jobs(kafka, consumer, topic, 100), released=[40])
    assert MAY_REPEAT in copy_group(kafka, new, topic)
    assert progress(new, topic).start <= 40


@pytest.mark.long
@pytest.mark.java
def test_jobs_deleted_while_in_flight_do_not_hide_a_lag(kafka, new, topic):
    with worker(kafka, topic) as slow:
        deleted = take_new_jobs(kafka, slow, topic, 100)
        send(producer(kafka), topic, range(100))
        purge(kafka, topic, 200)
        with member(kafka, topic) as fast:
            later = take_new_jobs(kafka, fast, topic, 100)
            finish(slow, deleted)
            finish(fast, later)
    send(producer(kafka), topic, range(100))  # no lag, if Kafka counted the deleted jobs
    copy_group(kafka, new, topic)
    assert progress(new, topic).start <= 300
