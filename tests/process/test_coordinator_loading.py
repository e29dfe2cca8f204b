"""Restarts and coordinator changes after a long history of commits.

The long tests print their measurements: run them with ``pytest --long -s``.
"""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from kavka.broker.coordination.ownership import partition_for
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.groups.loading import GroupReplay
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k22_init_producer_id import (
    InitProducerIdRequest,
    InitProducerIdResponse,
)
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.commit_history import (
    GROUP,
    MIB,
    TOPIC,
    commit_history,
    committed,
    log_bytes,
)
from tests.support.wire import WireClient

OFFSETS_LOG = f"__consumer_offsets-{partition_for(GROUP, 50)}"


def find_coordinator(client: WireClient, key: str = GROUP, key_type: int = 0):
    def found():
        request = FindCoordinatorRequest(key=key, key_type=key_type)
        response = client.call(request, FindCoordinatorResponse, 2)
        return None if response.error_code else response

    return wait_for("a coordinator", found)


def produce_one(client: WireClient) -> None:
    response = client.produce(TOPIC, build_batch([Record(0, 1, None, b"v")], base_offset=0))
    assert not response.responses[0].partition_responses[0].error_code


def test_a_burst_of_commits_is_compacted_without_waiting_for_the_backoff(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", {"log.cleaner.backoff.ms": "3600000"}) as broker:
        with WireClient(broker.port) as client:
            client.create_topics(TOPIC, partitions=10)
            find_coordinator(client)
            last = commit_history(client, 300, 10, 10, "m" * 4_000)  # 12 MB
        wait_for("compaction", lambda: log_bytes(broker.data_dir / OFFSETS_LOG) < 6 * MIB, 5)
        broker.kill()
        with WireClient(broker.start().port) as client:
            assert wait_for("the offsets", lambda: committed(client)) == last


def test_a_large_active_segment_is_compacted_after_a_start(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", {"log.cleaner.enable": "false"}) as broker:
        with WireClient(broker.port) as client:
            client.create_topics(TOPIC, partitions=10)
            find_coordinator(client)
            last = commit_history(client, 75, 10, 10, "m" * 4_000)  # 3 MB
        assert broker.stop() == 0
        directory = broker.data_dir / OFFSETS_LOG
        assert len([*directory.glob("*.log")]) == 1  # small segments only serve the cleaner
        del broker.settings["log.cleaner.enable"]
        broker.start()
        wait_for("compaction", lambda: log_bytes(directory) < MIB // 10, 5)
        assert broker.stop() == 0
        with WireClient(broker.start().port) as client:
            assert wait_for("the offsets", lambda: committed(client)) == last


def test_the_transaction_log_is_compacted_early(tmp_path: Path) -> None:
    name = "x" * 900
    request = InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000)

    def next_epoch(client: WireClient) -> int:
        def initialized():
            response = client.call(request, InitProducerIdResponse, 1)
            return None if response.error_code else response

        return wait_for("a producer id", initialized).producer_epoch

    with running_broker(tmp_path / "data", {"log.cleaner.backoff.ms": "100"}) as broker:
        with WireClient(broker.port) as client:
            find_coordinator(client, name, 1)
            epochs = [next_epoch(client) for _ in range(1_200)]  # 1.2 MB
        directory = broker.data_dir / f"__transaction_state-{partition_for(name, 50)}"
        wait_for("compaction", lambda: log_bytes(directory) < MIB // 2, 5)
        broker.kill()
        with WireClient(broker.start().port) as client:
            assert next_epoch(client) == epochs[-1] + 1


def test_producers_are_served_while_groups_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = free_port()
    settings = {"listeners": f"PLAINTEXT://127.0.0.1:{port}"}
    with EmbeddedBroker(settings, data_dir=str(tmp_path)), WireClient(port) as client:
        client.create_topics(TOPIC)
        find_coordinator(client)
        last = commit_history(client, 3, 1, 1)

    may_load = threading.Event()
    feed = GroupReplay.feed
    monkeypatch.setattr(GroupReplay, "feed", lambda *args: may_load.wait() and feed(*args))

    def connect() -> WireClient | None:
        with contextlib.suppress(ConnectionRefusedError):
            return WireClient(port)
        return None

    broker = EmbeddedBroker(settings, data_dir=str(tmp_path))
    consumer = Consumer(
        {"bootstrap.servers": f"127.0.0.1:{port}", "group.id": GROUP, "log_level": 0}
    )
    with ThreadPoolExecutor() as threads:
        started = threads.submit(broker.start)
        try:
            with wait_for("the port to open", connect, 5) as client:
                produce_one(client)
                pending = threads.submit(consumer.committed, [TopicPartition(TOPIC, 0)], 120)
                assert committed(client) is None
                assert not started.done()  # EmbeddedBroker.start() returns only when all is loaded
                may_load.set()
                started.result()
                assert committed(client) == last
                assert pending.result()[0].offset == last[0]
        finally:
            may_load.set()
            started.result()
            consumer.close()
            broker.stop()


# -- at real size -----------------------------------------------------------------------------

MAX_COMPACTED_BYTES = 32 * MIB  # of the 120 or 240 MiB that are written


def restart_and_report(broker: BrokerProcess, last: dict[int, int], after: str) -> None:
    size = log_bytes(broker.data_dir / OFFSETS_LOG)
    began = time.monotonic()
    with WireClient(broker.start().port) as client:
        produce_one(client)
        produced = time.monotonic() - began
        assert wait_for("the offsets", lambda: committed(client)) == last
    loaded = time.monotonic() - began
    print(
        f"\nafter {after}: {size / MIB:.1f} MiB, produce {produced:.2f} s, offsets {loaded:.2f} s"
    )
    assert 0 < size < MAX_COMPACTED_BYTES


@pytest.mark.long
@pytest.mark.parametrize("per_commit", [200, 1])
def test_restarts_after_two_million_offsets(tmp_path: Path, per_commit: int) -> None:
    with running_broker(tmp_path / "data") as broker:
        with WireClient(broker.port) as client:
            client.create_topics(TOPIC, partitions=200)
            find_coordinator(client)
            last = commit_history(client, 10_000, 200, per_commit)
        # The cleaner's low priority delays it on a busy machine.
        wait_for(
            "compaction", lambda: log_bytes(broker.data_dir / OFFSETS_LOG) < MAX_COMPACTED_BYTES
        )
        broker.kill()
        restart_and_report(broker, last, "kill -9")
        assert broker.stop() == 0
        restart_and_report(broker, last, "a clean stop")
