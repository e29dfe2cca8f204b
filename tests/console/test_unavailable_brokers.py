"""Data that is unavailable because a broker is down is reported as missing."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

import pytest

from kavka.client.admin.offsets import Offset
from kavka.client.admin.topics import Partition, Topic
from kavka.client.consumer import search
from kavka.management.forwarding import LivenessChecker
from kavka.management.metrics import sampler
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from tests.support.monitoring_samples import broker, reading


def test_a_search_names_partitions_without_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    partitions = [Partition(0, 1, [1], [1], [], 0), Partition(1, None, [2], [], [2], 0)]
    error = KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "no leader")
    offsets = {TopicPartition("t", 0): Offset(0, -1, 0), TopicPartition("t", 1): error}
    topics = {"t": Topic("t", None, False, partitions)}
    monkeypatch.setattr(search, "describe_topics", AsyncMock(return_value=topics))
    monkeypatch.setattr(search, "list_offsets", AsyncMock(return_value=offsets))
    found = asyncio.run(search.find_records(Mock(), search.Query(topic="t")))
    assert (found.errors, found.why) == ({1: str(error)}, None)


def test_a_hung_broker_is_probed_once_and_recovers_when_it_responds() -> None:
    async def run() -> None:
        awake, probed = asyncio.Event(), []

        async def probe(broker: int) -> None:
            probed.append(broker)
            await awake.wait()

        presence = LivenessChecker(probe, seconds=0)
        assert [await presence.is_responsive(2) for _ in range(3)] == [False] * 3
        awake.set()
        assert await presence.is_responsive(2)
        assert probed == [2]

    asyncio.run(run())


def test_only_brokers_with_replicas_are_reported_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    now = reading(broker(), None, None)._replace(at=time.time())
    monkeypatch.setattr(sampler, "read", AsyncMock(return_value=now))

    async def missing() -> list[int]:
        sampling = sampler.Sampler(Mock(), Mock())
        await sampling.sample()
        return sampling.missing()

    assert asyncio.run(missing()) == [2]
