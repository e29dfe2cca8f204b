"""Topics that get another id in the middle of a copy, or between its passes."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kavka.client.copy import cluster
from kavka.client.copy.cluster import ClusterSide
from kavka.client.copy.copier import Copier
from kavka.protocol.errors import ErrorCode, KafkaError
from tests.copying.helpers import (
    bounds,
    commit,
    committed,
    copy,
    create,
    fill,
    must,
    producer,
    purge,
    read,
    refusal,
    send,
)
from tests.support.broker_process import BrokerProcess, running_broker

Before = Callable[..., None]


@pytest.fixture
def before(monkeypatch: pytest.MonkeyPatch) -> Before:
    """A function that runs an action once, before a call of an async function."""

    def arrange(owner: object, name: str, action: Callable[[], object], call: int = 1) -> None:
        real, calls = getattr(owner, name), 0

        async def wrapper(*args: Any, **kwargs: Any) -> Any:
            nonlocal calls
            calls += 1
            if calls == call:
                await asyncio.to_thread(action)
            return await real(*args, **kwargs)

        monkeypatch.setattr(owner, name, wrapper)

    return arrange


def recreate(broker: BrokerProcess, topic: str, *configs: str) -> None:
    must(broker, f"topics --delete --topic {topic}")
    fill(broker, topic, *configs)


def fill_two_reads(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    send(producer(broker), topic, range(2), value=bytes(700_000))


def test_a_backup_does_not_join_two_topics(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path, before: Before
) -> None:
    fill_two_reads(old, topic)
    before(ClusterSide, "read", lambda: recreate(old, topic), call=2)
    assert "new generation" in str(copy(old, tmp_path, "--topic", topic)["warnings"])
    copy(tmp_path, new)
    assert read(new, topic) == read(old, topic)


def test_a_cluster_gets_no_record_of_the_namesake(
    old: BrokerProcess, new: BrokerProcess, topic: str, before: Before
) -> None:
    fill_two_reads(old, topic)
    before(ClusterSide, "read", lambda: recreate(old, topic), call=2)
    assert "was recreated" in refusal(old, new, "--topic", topic)
    assert bounds(new, topic) == (0, 1)


def test_the_old_offsets_are_not_stored_with_the_new_topic(
    old: BrokerProcess, topic: str, tmp_path: Path, before: Before
) -> None:
    fill(old, topic)
    commit(old, topic, topic, 15)
    before(ClusterSide, "topics", lambda: recreate(old, topic))
    assert copy(old, tmp_path, "--topic", topic)["groups"] == []


def test_the_new_configs_do_not_reach_the_copy_of_the_old_topic(
    old: BrokerProcess, new: BrokerProcess, topic: str, before: Before
) -> None:
    def replace_with_purged() -> None:
        recreate(old, topic, "retention.ms=1")
        purge(old, topic, 20)  # so that no record is read

    fill(old, topic)
    copy(old, new, "--topic", topic)
    before(cluster, "describe_configs", replace_with_purged)
    assert "was recreated" in refusal(old, new, "--topic", topic)
    assert bounds(new, topic) == (0, 20)


@pytest.mark.parametrize("is_between_passes", [False, True])
def test_a_recreated_target_gets_no_offsets(
    old: BrokerProcess, new: BrokerProcess, topic: str, before: Before, is_between_passes: bool
) -> None:
    def replace_target() -> None:
        recreate(new, topic)
        if is_between_passes:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)

    fill(old, topic)
    commit(old, topic, topic, 15)
    before(Copier, "_copy_groups", replace_target)
    assert "a producer wrote" in refusal(old, new, "--topic", topic)
    assert committed(new, topic, topic)[0] < 0


def test_the_offsets_of_an_emptied_topic_skip_no_record_of_its_namesake(
    old: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    commit(old, topic, topic, 20)
    copy(old, tmp_path / "full", "--topic", topic)
    purge(old, topic, 20)
    copy(old, tmp_path / "empty", "--topic", topic)
    recreate(old, topic)
    assert "was recreated" in refusal(tmp_path / "empty", old, "--offsets-only", "--group", topic)

    must(old, f"topics --delete --topic {topic}")
    copy(tmp_path / "full", old)  # a restored topic has a new id too
    assert copy(tmp_path / "empty", old, "--offsets-only", "--group", topic)["groups"] == [topic]


def test_a_topic_that_has_only_lost_its_metadata_is_backed_up_whole(
    new: BrokerProcess, topic: str, tmp_path: Path, before: Before
) -> None:
    data, directory = tmp_path / "data", tmp_path / "backup"

    def lose_metadata() -> None:
        broker.stop()
        for each in [*data.rglob("metadata.db*"), *data.rglob("partition.metadata")]:
            each.unlink()
        broker.start()
        create(broker, topic)

    settings = {"cluster.id": "A" * 21 + "Q", "auto.create.topics.enable": "false"}
    with running_broker(data, settings) as broker:
        fill(broker, topic)
        commit(broker, topic, topic, 15)
        copy(broker, directory)
        send(producer(broker), topic, range(5))
        records = read(broker, topic)
        before(Copier, "_transfer", lose_metadata)
        assert "new generation" in str(copy(broker, directory)["warnings"])
        copy(directory, new)
        assert read(new, topic) == records
        copy(directory, broker, "--snapshot", "1", "--offsets-only", "--group", topic)
        assert committed(broker, topic, topic)[0] == 15
