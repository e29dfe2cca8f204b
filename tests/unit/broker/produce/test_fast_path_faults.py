"""Under faults, the fast path of Produce gives the responses and logs of the normal path."""

import errno
import os
import random
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.network.connection import Connection
from kavka.broker.world import World
from kavka.protocol import headers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import PartitionProduceResponse, ProduceResponse
from kavka.protocol.records.batch import Record, build_batch, iter_batches, read_header
from kavka.replication.partitions.partition import Partition
from kavka.storage.fs import FileSystem
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient, produce_request

SEEDS: Final = 12
PARTITIONS: Final = 2
TOPIC_SETTINGS: Final = (
    {},
    {"segment_bytes": "1500"},
    {"segment_bytes": "6000"},
    {"max_message_bytes": "1500"},
)
NOW: Final = 1_700_000_000_000
LARGE_WRITE: Final = 3000  # bytes; more than any single batch of these tests


class FaultyDisk(FileSystem):
    """A disk on which writes of more than ``free_bytes`` bytes to a segment fail with ``code``."""

    free_bytes: int | None = None
    code = errno.ENOSPC

    def _check(self, file, buffers) -> None:
        size = sum(len(each) for each in buffers if any(each[:32]))  # zero padding always fits
        if self.free_bytes is not None and size > self.free_bytes and file.path.endswith(".log"):
            raise OSError(self.code, os.strerror(self.code))

    def pwrite(self, file, data, offset) -> None:
        self._check(file, [data])
        super().pwrite(file, data, offset)

    def pwritev(self, file, buffers, offset) -> None:
        self._check(file, buffers)
        super().pwritev(file, buffers, offset)

    def map(self, file, length, *, offset=0, write=False):
        if write and file.path.endswith(".log"):  # so that every append is a call that can fail
            raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))
        return super().map(file, length, offset=offset, write=write)


@contextmanager
def running(directory: Path, disk: FaultyDisk) -> Iterator[tuple[EmbeddedBroker, WireClient]]:
    """Run a broker; the directory is emptied first, because its path occurs in error messages."""
    shutil.rmtree(directory, ignore_errors=True)
    settings = {"log.retention.ms": "-1"}
    with (
        EmbeddedBroker(settings, data_dir=str(directory), world=World(disk=disk)) as broker,
        WireClient(int(broker.bootstrap.rpartition(":")[2])) as client,
    ):
        yield broker, client


def batch(count: int = 2, size: int = 20, **fields: int) -> bytes:
    records = (Record(n, NOW + n, b"key", bytes(size)) for n in range(count))
    return build_batch(records, base_offset=0, **fields)


def random_batch(rng: random.Random, sequences: list[int], partition: int) -> bytes:
    count, size, kind = rng.randint(1, 3), rng.choice([10, 200, 800]), rng.random()
    if kind < 0.003:
        return batch(count, size, max_timestamp=-1)
    if kind < 0.7:
        return batch(count, size, codec=rng.choice([0, 0, 0, 1]))
    sequence = sequences[partition]
    if kind < 0.95:
        sequences[partition] += 2
    else:  # a retry, or a gap
        sequence = max(sequence + rng.choice([-2, -4, 2]), 0)
    return batch(2, size, producer_id=7, producer_epoch=0, base_sequence=sequence)


def play(seed: int, directory: Path) -> tuple[list[ProduceResponse], list[bytes]]:
    """Send bursts of pipelined requests, each under a fault or none; return responses and logs."""
    rng, disk = random.Random(seed), FaultyDisk()
    version, acks = rng.choice([5, 7, 8, 9, 11]), rng.choice([1, -1])
    settings = TOPIC_SETTINGS[seed % len(TOPIC_SETTINGS)]
    responses: list[ProduceResponse] = []
    sequences = [0] * PARTITIONS
    with running(directory, disk) as (_, client):
        client.create_topics("t", partitions=PARTITIONS, **settings)
        for _ in range(8):
            disk.free_bytes = rng.choice([None, None, 0, LARGE_WRITE])
            disk.code = rng.choice([errno.ENOSPC, errno.EDQUOT])
            before, frames = [*sequences], []
            for number in range(rng.randint(1, 12)):
                partition = rng.randrange(PARTITIONS)
                records = random_batch(rng, sequences, partition)
                request = produce_request("t", records, partition, acks)
                frames.append(headers.encode_request(0, version, number, "wire", request))
            client.socket.sendall(b"".join(frames))
            responses += (client.receive(ProduceResponse, version) for _ in frames)
            if disk.free_bytes == 0:
                sequences = before  # the producer sends them again
        disk.free_bytes = None
        return responses, [log_of(client, partition) for partition in range(PARTITIONS)]


def log_of(client: WireClient, partition: int) -> bytes:
    """Return the batches of all segments."""
    log, offset = b"", 0
    while data := client.fetch("t", offset, partition=partition).responses[0].partitions[0].records:
        *_, (last, _, _) = iter_batches(data)
        log, offset = log + data, read_header(data, last).next_offset
    return log


def result_of(response: ProduceResponse) -> PartitionProduceResponse:
    return response.responses[0].partition_responses[0]


def test_both_paths_give_the_same_responses_and_logs(tmp_path, runs, monkeypatch) -> None:
    codes = set()
    for seed in range(SEEDS):
        fast = play(seed, tmp_path / "data")
        with monkeypatch.context() as patch:
            patch.setattr(Connection, "allows_fast_path", False)
            normal = play(seed, tmp_path / "data")
        assert fast == normal, f"seed {seed}"
        codes |= {result_of(response).error_code for response in normal[0]}
    assert sum(size > 1 for size in runs) > 3 * SEEDS
    assert codes >= {
        ErrorCode.NONE,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.MESSAGE_TOO_LARGE,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        ErrorCode.RECORD_LIST_TOO_LARGE,
    }


def test_a_full_disk_gives_a_retriable_error_on_the_fast_path(tmp_path, runs) -> None:
    disk = FaultyDisk()
    with running(tmp_path / "data", disk) as (_, client):
        client.create_topics("t")
        client.produce("t", batch(), version=9)
        disk.free_bytes = 0
        failed = result_of(client.produce("t", batch(), version=9))
        disk.free_bytes = None
        retried = result_of(client.produce("t", batch(), version=9))
    assert runs == [1, 1]
    assert failed.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    assert (retried.error_code, retried.base_offset) == (0, 2)


def test_requests_that_fit_a_segment_only_one_by_one_are_all_stored(tmp_path, runs) -> None:
    frame = headers.encode_request(0, 9, 1, "wire", produce_request("t", batch(2, 300)))
    with running(tmp_path / "data", FaultyDisk()) as (_, client):
        client.create_topics("t", segment_bytes="1000")
        client.socket.sendall(frame * 4)
        results = [result_of(client.receive(ProduceResponse, 9)) for _ in range(4)]
    assert runs == [3]
    assert [result.base_offset for result in results] == [0, 2, 4, 6]


@pytest.mark.parametrize("fast", [True, False])
def test_a_request_that_loses_its_leader_while_it_waits_gets_a_leader_hint(
    tmp_path, runs, monkeypatch, fast: bool
) -> None:
    if not fast:
        monkeypatch.setattr(Connection, "allows_fast_path", False)
    with running(tmp_path / "data", FaultyDisk()) as (broker, client):
        client.create_topics("t")
        client.produce("t", batch(), version=11)
        monkeypatch.setattr(Partition, "acknowledged", lambda *_: False)
        client.send(produce_request("t", batch()), 11)
        partition = broker.parts.replicas.partition("t", 0)
        wait_for("the append", lambda: partition.log.log_end_offset == 4)

        def resign() -> None:
            partition.become_follower(2, partition.leader_epoch + 1)
            broker.parts.purgatory.notify(partition)

        broker.parts.loop.call_soon_threadsafe(resign)
        response = client.receive(ProduceResponse, 11)
    assert sum(runs) == fast
    assert result_of(response).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert [node.node_id for node in response.node_endpoints] == [1]
    assert partition.traffic.failed_produces == 1
