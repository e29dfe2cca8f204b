"""The round trips, bytes and memory of a copy of many partitions."""

import asyncio
from pathlib import Path

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from kavka.cli.connection import ConnectionOptions
from kavka.client.admin import topics
from kavka.client.connection import ClusterClient
from kavka.client.copy.cluster import ClusterSide
from kavka.client.copy.topic_changes import TopicChanges
from kavka.protocol.messages.k01_fetch import FetchRequest, FetchResponse
from tests.copying.helpers import Side, commit, copy, create, producer
from tests.support.broker_process import BrokerProcess
from tests.support.round_trips import count_round_trips
from tests.support.scale import others_long

MIB = 1 << 20


def add_records(broker: BrokerProcess, names: list[str], partitions: int, size: int) -> None:
    client = producer(broker, message_max_bytes=10 * MIB)
    client.list_topics(timeout=60)
    for name in names:
        for index in range(partitions):
            client.produce(name, bytes(size), partition=index)
    assert client.flush(120) == 0


def test_topics_partitions_and_groups_share_round_trips(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    def round_trips(source: Side, target: Side, *options: str) -> int:
        with count_round_trips() as traffic:
            assert copy(source, target, "--topic", f"{topic}.*", *options)["groups"] == names
        return traffic.round_trips

    create(new, "other")
    commit(new, "other", "other", 0)  # a coordinator that is still starting would cause retries
    names = [f"{topic}-{n:02}" for n in range(20)]
    admin = AdminClient({"bootstrap.servers": old.bootstrap, "log_level": 0})
    for name, created in admin.create_topics([NewTopic(each, 5) for each in names]).items():
        created.result()
        offsets = ConsumerGroupTopicPartitions(name, [TopicPartition(name, 0, 1)])
        admin.alter_consumer_group_offsets([offsets])[name].result()
    add_records(old, names, 5, 100)
    assert round_trips(old, tmp_path, "--until", "2100-01-01T00:00") <= 35
    assert round_trips(tmp_path, new) <= 35
    assert round_trips(tmp_path, new, "--offsets-only", "--group", ".*") <= 30
    add_records(old, names, 5, 100)
    assert round_trips(old, new) <= 70
    assert round_trips(old, new, "--verify") <= 60


def test_the_check_of_a_copy_does_not_read_its_backlog(
    old: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    create(old, topic, partitions=10)
    add_records(old, [topic], 10, 100)
    copy(old, tmp_path, "--topic", topic)
    add_records(old, [topic], 10, 100_000)
    with count_round_trips() as traffic:
        assert copy(old, tmp_path, "--topic", topic)["topics"][topic]["records"] == 10
    assert traffic.bytes_received < 1_300_000


@pytest.mark.parametrize(("partitions", "size"), others_long((30, MIB // 2), (3, 9 * MIB)))
def test_records_do_not_pile_up_before_a_slow_target(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    tmp_path: Path,
    partitions: int,
    size: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real, waiting, most = ClusterSide.append, 0, 0

    async def append(self, tp, offset, data) -> None:
        nonlocal waiting, most
        waiting += len(data)
        most = max(most, waiting)
        await asyncio.sleep(0.2)
        await real(self, tp, offset, data)
        waiting -= len(data)

    monkeypatch.setattr(ClusterSide, "append", append)
    create(old, topic, partitions=partitions)
    add_records(old, [topic], partitions, size)
    copy(old, tmp_path, "--topic", topic)
    copy(tmp_path, new, "--as", f"{topic}-restored")
    copy(old, new, "--topic", topic)
    assert size < most < 10 * MIB
    copy(old, new, "--topic", topic, "--verify")


def test_requests_shrink_while_a_quota_withholds_their_responses(
    old: BrokerProcess, topic: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real, withheld = ClusterClient.send, []

    async def send(self, request, *args, **kwargs):
        if isinstance(request, FetchRequest) and request.max_bytes > MIB // 2:
            assert request.max_bytes not in withheld
            withheld.append(request.max_bytes)
            return FetchResponse(throttle_time_ms=1)
        return await real(self, request, *args, **kwargs)

    create(old, topic)
    add_records(old, [topic], 1, 100)
    monkeypatch.setattr(ClusterClient, "send", send)
    assert copy(old, tmp_path, "--topic", topic)["topics"][topic]["records"] == 1
    assert withheld


def test_shared_requests_stay_within_the_partition_limit(new: BrokerProcess) -> None:
    wanted = {name: topics.NewTopic(name, 4_000) for name in "abc"}
    options = ConnectionOptions(new.bootstrap, None, {})
    results = options.run(lambda client: TopicChanges(client, dry_run=True).create(wanted))
    assert results == dict.fromkeys(wanted)
