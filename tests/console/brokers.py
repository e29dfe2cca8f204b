"""Helpers that give a broker data to show, and that reach its console."""

import time
from contextlib import suppress
from pathlib import Path

import psutil
from confluent_kafka import Consumer, TopicPartition

from kavka.protocol.records.batch import Record, build_batch
from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.browser import Browser
from tests.support.console_pages import submit
from tests.support.wire import WireClient


def consoles(broker: BrokerProcess) -> list[psutil.Process]:
    """Return the broker's management processes, which have its log as their stdout."""
    stdout = 1, str(broker.log_path.resolve())
    found = []
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):  # it has just ended
            if stdout in ((file.fd, file.path) for file in process.open_files()):
                found.append(process)
    return found


def fill(broker: BrokerProcess, topic: str, *counts: int, **settings: str) -> None:
    """Create a topic with this many records in each partition."""
    with WireClient(broker.port) as client:
        client.create_topics(topic, partitions=len(counts), **settings)
        for index, count in enumerate(counts):
            if count:
                records = [Record(offset, -1, b"k", b"v", ()) for offset in range(count)]
                client.produce(topic, build_batch(records, base_offset=0), partition=index)


def commit(broker: BrokerProcess, group: str, *offsets: tuple[str, int, int]) -> None:
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": group})
    consumer.commit(offsets=[TopicPartition(*each) for each in offsets], asynchronous=False)
    consumer.close()


def log_in(broker: BrokerProcess, name: str) -> Browser:
    browser = Browser(broker.console)
    submit(browser, "/login", name=name, password=secured.secret(name))
    return browser


def write_hanging_transaction(data: Path) -> None:
    """Create the topic "stuck" with a 20 minutes old transaction that no coordinator knows.

    The broker refuses such a batch, so it is written to the log, as an old Kafka could leave it.
    """
    with running_broker(data) as broker, WireClient(broker.port) as client:
        client.create_topics("stuck")
    record = Record(0, int((time.time() - 20 * 60) * 1000), None, b"v", ())
    batch = build_batch(
        [record],
        base_offset=0,
        producer_id=987_654,
        producer_epoch=0,
        base_sequence=0,
        leader_epoch=0,
        transactional=True,
    )
    (data / "stuck-0" / f"{0:020}.log").write_bytes(batch)
