"""A broker on real file systems with no space left, and with the capacity threshold turned off.

The broker must stay up and serve reads. An idempotent producer must lose nothing, and must resume
without a restart once there is space.
"""

import os
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer

from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.log.segment_file import FILL_STEP
from tests.process.disk_load import is_alive, read, send
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.confluent import create
from tests.support.volumes import fill, mounted, shut_down
from tests.support.wire import WireClient

pytestmark = pytest.mark.long

SMALL, LARGE = 200, 500_000  # bytes: below and above the limit of mapped appends
FREE_AT_START = 8 << 20


@pytest.fixture(params=["tmpfs", "ext4", "btrfs", "xfs"])
def volume(request, tmp_path) -> Iterator[Path]:
    with mounted(request.param, tmp_path) as path:
        yield path


@pytest.fixture
def broker(volume, tmp_path) -> Iterator[BrokerProcess]:
    broker = BrokerProcess(volume / "data", {"capacity.threshold.percent": "100"})
    broker.log_path = tmp_path / "broker.log"
    try:
        yield broker.start()
    finally:
        if broker.process is not None:
            broker.kill()


class SteadyProducer(threading.Thread):
    """An idempotent producer that sends numbered messages until it is stopped."""

    def __init__(self, broker, size, pause):
        super().__init__(daemon=True)
        self.sent = 0
        self.acknowledged = {}  # number → offset
        self.errors = []
        self.storage_errors = 0  # responses with KAFKA_STORAGE_ERROR, which it retries
        self._value = bytes(size - 10)
        self._pause = pause  # seconds between two messages
        self._stopping = threading.Event()
        self._producer = Producer(
            {
                "bootstrap.servers": broker.bootstrap,
                "enable.idempotence": True,
                "linger.ms": 0,
                "batch.num.messages": 10,
                "queue.buffering.max.messages": 100 if size == SMALL else 5,
                "message.timeout.ms": 0,
                "retry.backoff.max.ms": 100,
                "debug": "msg",
                "logger": self,
            }
        )

    def log(self, level, template, *arguments):
        """Count retried errors, which the client reports only in its debug log."""
        self.storage_errors += "Disk error" in arguments[-1]

    def run(self):
        while not self._stopping.wait(self._pause):
            try:
                self._producer.produce(
                    "orders", b"%010d" % self.sent + self._value, on_delivery=self._delivered
                )
                self.sent += 1
                self._producer.poll(0)
            except BufferError:
                self._producer.poll(0.05)

    def _delivered(self, error, message):
        if error is None:
            self.acknowledged[int(message.value()[:10])] = message.offset()
        else:
            self.errors.append(error)

    def stop(self):
        self._stopping.set()
        self.join()

    def flush(self):
        assert self._producer.flush(120) == 0


def while_alive(broker, what, condition):
    def check():
        assert is_alive(broker), f"exit status {broker.process.poll()}\n{broker.log()}"
        return condition()

    return wait_for(what, check)


def leave_free(volume, free):
    """Fill the volume except for ``free`` bytes, so that a test does not have to write it all."""
    (volume / "gap").write_bytes(bytes(free))
    fill(volume / "ballast")
    (volume / "gap").unlink()


@pytest.mark.parametrize("filled_by", ["broker", "other process"])
@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_a_producer_survives_a_full_volume(volume, broker, size, filled_by):
    create(broker, "orders")
    read(broker, "orders")  # creates the offsets topic while there is space
    if filled_by == "broker":
        leave_free(volume, FREE_AT_START)
    # At 4 MB/s, the other process gets most of the space.
    producer = SteadyProducer(broker, size, 0 if filled_by == "broker" else size / 4e6)
    producer.start()
    try:
        enough = 2000 if size == SMALL else 2
        while_alive(broker, "first records", lambda: len(producer.acknowledged) > enough)
        if filled_by == "other process":
            fill(volume / "ballast")
        while_alive(broker, "a full volume", lambda: producer.storage_errors > 2)
        fill(volume / "ballast")  # the broker leaves a reserve
        acknowledged = producer.acknowledged.copy()
        assert read(broker, "orders", commit=False).items() >= acknowledged.items()
    finally:
        producer.stop()
    assert len(producer.acknowledged) < producer.sent
    (volume / "ballast").unlink()
    producer.flush()
    assert not producer.errors
    every_message_once = {number: number for number in range(producer.sent)}
    assert producer.acknowledged == every_message_once
    assert read(broker, "orders", commit=False) == every_message_once
    assert "offline" not in broker.log()
    broker.kill()
    broker.start()
    assert read(broker, "orders", commit=False) == every_message_once


def produce_one(client, number):
    now_ms = int(time.time() * 1000)  # retention would delete an old record
    batch = build_batch([Record(0, now_ms, None, b"%010d" % number, ())], base_offset=0)
    [topic] = client.produce("orders", batch).responses
    return topic.partition_responses[0].error_code


def test_appends_to_blocks_that_were_written_back(volume, broker):
    """Copy-on-write file systems need new blocks for these, although they were reserved."""
    create(broker, "orders")
    with WireClient(broker.port) as client:
        for count in range(100):
            assert produce_one(client, count) == ErrorCode.NONE
        [segment] = (broker.data_dir / "orders-0").glob("*.log")
        subprocess.run(["cp", "--reflink=auto", segment, volume / "backup"], check=True)
        os.sync()
        fill(volume / "ballast")
        while (code := produce_one(client, count + 1)) == ErrorCode.NONE:
            count += 1
        assert code == ErrorCode.KAFKA_STORAGE_ERROR
        (volume / "ballast").unlink()
        wait_for("space", lambda: produce_one(client, count + 1) == ErrorCode.NONE)
    assert read(broker, "orders", commit=False) == {each: each for each in range(count + 2)}
    assert "offline" not in broker.log()


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_a_broker_restarts_on_a_volume_that_it_filled(volume, broker, how):
    create(broker, "orders")
    read(broker, "orders")
    leave_free(volume, FREE_AT_START)
    producer = SteadyProducer(broker, LARGE, 0)
    producer.start()
    try:
        while_alive(broker, "a full volume", lambda: producer.storage_errors > 2)
    finally:
        producer.stop()
    getattr(broker, how)()
    broker.start()
    assert read(broker, "orders", commit=False).items() >= producer.acknowledged.items()
    (volume / "ballast").unlink()
    producer.flush()
    assert not producer.errors
    assert read(broker, "orders", commit=False) == {each: each for each in range(producer.sent)}


def test_a_partition_that_did_not_fit_comes_online(tmp_path):
    with mounted("ext4", tmp_path) as volume:  # on ext4, a new directory needs a block
        directories = f"{tmp_path / 'data'},{volume / 'data'}"
        settings = {"log.dirs": directories, "capacity.threshold.percent": "100"}
        with running_broker(tmp_path / "data", settings) as broker:
            create(broker, "first")  # the next partition goes to the other directory
            fill(volume / "ballast")
            create(broker, "orders")
            wait_for("the failure", lambda: "Replicas are offline" in broker.log())
            (volume / "ballast").unlink()
            with WireClient(broker.port) as client:
                wait_for("a leader", lambda: produce_one(client, 0) == ErrorCode.NONE)
            assert (volume / "data" / "orders-0").is_dir()
            assert read(broker, "orders", commit=False) == {0: 0}


def test_a_failed_volume_leaves_the_other_directory_online(tmp_path):
    with mounted("ext4", tmp_path) as volume:
        settings = {"log.dirs": f"{tmp_path / 'data'},{volume / 'data'}"}
        with running_broker(tmp_path / "data", settings) as broker:
            create(broker, "healthy")
            create(broker, "orders")
            with WireClient(broker.port) as client:
                for count in range(100):
                    assert produce_one(client, count) == ErrorCode.NONE
                os.sync()
                shut_down(volume)
                # Appends to the mapped window do not notice; the next system call does.
                codes = {produce_one(client, 100) for _ in range(FILL_STEP // 70)}
                assert codes - {ErrorCode.NONE} == {ErrorCode.KAFKA_STORAGE_ERROR}
            assert not send(broker, "healthy", 1).errors
