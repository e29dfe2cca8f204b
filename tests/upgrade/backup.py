"""The sample ``backup``: what ``kavka copy`` wrote in two runs, and the broker that it copied."""

from pathlib import Path

from confluent_kafka import Producer

from tests.support.broker_process import BrokerProcess
from tests.upgrade import sample
from tests.upgrade.release import Release

SETTINGS = sample.SETTINGS | sample.AUTHORIZER | {"log.retention.ms": "-1"}
NOTES = [b"before the first run", b"before the second run"]


def record(release: Release, directory: Path) -> None:
    broker = BrokerProcess(directory / "data", SETTINGS)
    with release.running(broker):
        address = {"bootstrap.servers": broker.bootstrap}
        sample.fill_records(address)
        producer = Producer(address)
        for note in NOTES:
            producer.produce("notes", note, partition=0)
            assert producer.flush(60) == 0
            release.run(f"copy --from {broker.bootstrap} --to {directory / 'backup'}")
