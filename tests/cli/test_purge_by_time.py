"""A deletion by time takes only records that are known to be older."""

import asyncio
import time
from collections import deque
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from aiokafka import AIOKafkaProducer

from kavka.cli.connection import ConnectionOptions
from kavka.client import purge
from kavka.client.consumer.batches import Fetched
from kavka.client.consumer.fetcher import fetch
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import NO_TIMESTAMP, Record, build_batch
from kavka.protocol.topics import TopicPartition
from kavka.testing import Kavka
from tests.support.admin import run_admin
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.cli import kavka, run
from tests.support.wire import WireClient

HOUR_MS = 3_600_000


def batch_at(*timestamps: int) -> bytes:
    records = [Record(offset, at, None, b"value") for offset, at in enumerate(timestamps)]
    return build_batch(records, base_offset=0)


def starts(broker: BrokerProcess, topic: str) -> list[int]:
    lines = kavka(broker, f"records offsets {topic} --time earliest").stdout.split()
    return [int(each.rpartition(":")[2]) for each in lines]


def test_records_without_timestamps_stay_before_a_later_record(broker: BrokerProcess) -> None:
    now = int(time.time() * 1000)
    old = now - 30 * HOUR_MS
    partitions = [
        [batch_at(NO_TIMESTAMP), batch_at(now)],
        [batch_at(old), batch_at(NO_TIMESTAMP), batch_at(now)],
        [batch_at(old, NO_TIMESTAMP, now)],
        [batch_at(old, old, now)],
        [batch_at(old), batch_at(now), batch_at(NO_TIMESTAMP)],
    ]
    with WireClient(broker.port) as client:
        client.create_topics("followed", partitions=len(partitions))
        for partition, batches in enumerate(partitions):
            for batch in batches:
                client.produce("followed", batch, partition=partition)
    done = kavka(broker, "records delete followed --before-time 1d --execute")
    assert starts(broker, "followed") == [0, 0, 0, 2, 1]
    assert done.returncode == 1 and done.stdout.count("have no timestamps") == 3


@pytest.mark.parametrize("is_timed", [False, True])
def test_a_commit_marker_does_not_date_its_records(broker: BrokerProcess, is_timed: bool) -> None:
    topic = f"committed-{is_timed}"
    kavka(broker, f"topics create {topic} -p 1 --config retention.ms=-1").check_returncode()
    timestamp = 1_500_000_000_000 if is_timed else NO_TIMESTAMP

    async def commit() -> None:
        producers = [
            AIOKafkaProducer(bootstrap_servers=broker.bootstrap, transactional_id=f"{topic}-{n}")
            for n in range(4)
        ]
        async with AsyncExitStack() as stack:  # the markers follow all records
            for producer in producers:
                await stack.enter_async_context(producer)
                await stack.enter_async_context(producer.transaction())
                await producer.send_and_wait(topic, b"value", timestamp_ms=timestamp)

    asyncio.run(commit())
    end = f"records offsets {topic}"
    wait_for("the markers", lambda: kavka(broker, end).stdout.endswith(":8\n"))
    done = kavka(broker, f"records delete {topic} --before-time 2020-01-01Z --execute")
    assert (done.returncode, starts(broker, topic)) == ((0, [4]) if is_timed else (1, [0]))

    # With the cut behind the markers, the search has to step back over them.
    behind = {TopicPartition(topic, 0): range(4 if is_timed else 0, 8)}
    found = run_admin(broker, lambda cluster: purge._last_timestamps(cluster, behind))
    assert list(found.values()) == ([] if is_timed else [NO_TIMESTAMP])


@pytest.mark.parametrize(
    ("text", "is_deleted"), [("1d", False), ("5min", False), ("now", True), ("2100-01-01Z", True)]
)
def test_records_without_timestamps_do_not_count_as_old(
    broker: BrokerProcess, text: str, is_deleted: bool
) -> None:
    topic = f"untimed-{text}"
    yesterday = int(time.time() * 1000) - 30 * HOUR_MS
    timestamps = [[NO_TIMESTAMP], [yesterday, NO_TIMESTAMP], [NO_TIMESTAMP, yesterday], []]
    with WireClient(broker.port) as client:
        client.create_topics(topic, partitions=len(timestamps))
        for partition, each in enumerate(timestamps):
            for timestamp in each:
                batch = build_batch([Record(0, timestamp, None, b"value")], base_offset=0)
                client.produce(topic, batch, partition=partition)
    done = kavka(broker, f"records delete {topic} --before-time {text} --execute")
    assert done.stdout.count("have no timestamps") == (0 if is_deleted else 2)
    assert done.returncode == (0 if is_deleted else 1)
    assert starts(broker, topic) == ([1, 2, 2, 0] if is_deleted else [0, 0, 2, 0])


def test_a_second_partition_is_not_dropped_from_a_deletion(broker: BrokerProcess) -> None:
    with WireClient(broker.port) as client:
        client.create_topics("twice", partitions=2)
        client.produce("twice", batch_at(NO_TIMESTAMP), partition=1)
    line = "records delete twice --before-time now --execute"
    refused = kavka(broker, line, "--partition", "0", "--partition", "1")
    assert refused.returncode == 2 and "once for each" in refused.stderr
    assert starts(broker, "twice") == [0, 0]
    kavka(broker, line, "--partition", "1").check_returncode()
    assert starts(broker, "twice") == [0, 1]


def test_a_user_who_may_not_read_cannot_delete_records_of_unknown_age(tmp_path: Path) -> None:
    settings = {"authorizer.class.name": "kafka.security.authorizer.AclAuthorizer"}
    settings["allow.everyone.if.no.acl.found"] = "true"
    an_hour_ago = int(time.time() * 1000) - HOUR_MS
    with running_broker(tmp_path / "data", settings) as broker:
        with WireClient(broker.port) as client:
            client.create_topics("t", partitions=3)
            client.produce("t", batch_at(NO_TIMESTAMP), partition=0)
            client.produce("t", batch_at(NO_TIMESTAMP, an_hour_ago + HOUR_MS), partition=1)
            client.produce("t", batch_at(an_hour_ago), partition=2)
        allow = "acls add --allow-principal User:ANONYMOUS --operation Delete --topic t"
        kavka(broker, allow).check_returncode()
        done = kavka(broker, "records delete t --before-time 5min --execute")
    untimed, followed, old = done.stdout.splitlines()
    assert "have no timestamps" in untimed
    assert "have no timestamps" in followed
    assert "deleted: 1" in old


def test_records_that_cannot_be_fetched_do_not_count_as_old() -> None:
    with Kavka() as fixture:
        address = fixture.bootstrap_servers
        with WireClient(int(address.rpartition(":")[2])) as client:
            client.create_topics("t")
            for timestamp in int(time.time() * 1000) - HOUR_MS, NO_TIMESTAMP:
                client.produce("t", build_batch([Record(0, timestamp, None, b"")], base_offset=0))
        fixture.faults.on(api="Fetch").error("UNKNOWN_SERVER_ERROR").always()
        done = run(*f"records delete t --before-time 5min --execute -b {address}".split())
        assert done.returncode == 1
        assert len(fixture.records("t")) == 2


def test_records_that_a_new_leader_does_not_serve_yet_do_not_count_as_old(
    broker: BrokerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nothing(cluster, positions, **_):
        return {tp: Fetched(b"", deque(), {}, at, at, at) for tp, at in positions.items()}

    now = int(time.time() * 1000)
    with WireClient(broker.port) as client:
        client.create_topics("lagging")
        for timestamp in now - 2 * HOUR_MS, NO_TIMESTAMP:
            client.produce("lagging", build_batch([Record(0, timestamp, None, b"")], base_offset=0))
    monkeypatch.setattr(purge, "fetch", nothing)
    results = ConnectionOptions(broker.bootstrap, None, {}).run(
        lambda cluster: purge.purge_topic(cluster, "lagging", before_time=now - HOUR_MS)
    )
    assert results[0].code is ErrorCode.OFFSET_NOT_AVAILABLE


def test_the_check_fetches_little_of_the_records_that_stay(
    broker: BrokerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = []

    async def measured(*arguments, **options):
        results = await fetch(*arguments, **options)
        sizes.extend(len(each.data) for each in results.values())
        return results

    def large_batch(timestamp: int, size: int) -> bytes:
        return build_batch([Record(0, timestamp, None, bytes(size))], base_offset=0)

    now = int(time.time() * 1000)
    with WireClient(broker.port) as client:
        client.create_topics("busy", partitions=4)
        for partition, timestamp in enumerate([now - 600_000] * 3 + [NO_TIMESTAMP]):
            client.produce("busy", large_batch(timestamp, 50_000), partition=partition)
            client.produce("busy", large_batch(now, 900_000), partition=partition)
    monkeypatch.setattr(purge, "fetch", measured)
    results = run_admin(
        broker, lambda cluster: purge.purge_topic(cluster, "busy", before_time=now - 300_000)
    )
    assert [results[index] for index in range(3)] == [range(1)] * 3
    assert "have no timestamps" in str(results[3])
    assert sum(sizes) < 300_000
