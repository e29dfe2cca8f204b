"""Kavka replaces an Apache Kafka broker in place, and Kafka replaces Kavka again.

Both use the same data directory, ZooKeeper and broker id, as in a real migration.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from tests.support import takeover_content as content
from tests.support.broker_process import BrokerProcess, free_port, running_broker
from tests.support.kafka_process import KafkaProcess, running_kafka
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.java, needs_zookeeper]


class BrokerSlot:
    """The address, directory and settings that both brokers use."""

    def __init__(self, directory: Path, connect: str) -> None:
        port = free_port()
        self.bootstrap = f"127.0.0.1:{port}"
        self.directory = directory
        self.data_dir = directory / "data"
        self.settings = {
            **content.SETTINGS,
            "broker.id": "1",
            "listeners": f"PLAINTEXT://{self.bootstrap}",
            "zookeeper.connect": connect,
            "zookeeper.session.timeout.ms": "4000",
        }

    def responds(self) -> bool:
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        try:
            return bool(admin.list_topics(timeout=1).brokers)
        except Exception:  # not ready yet
            return False

    @contextmanager
    def kafka(self, release: str) -> Iterator[KafkaProcess]:
        """Run the Kafka broker, and kill it at the end unless it has been stopped."""
        with running_kafka(release, self.directory, self.settings) as process:
            process.wait_for("Kafka to respond", self.responds)
            yield process

    def ours(self) -> BrokerProcess:
        return BrokerProcess(self.data_dir, self.settings)


@pytest.mark.long
def test_brokers_take_over_from_each_other(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    release = "3.9"  # tests/cluster/test_mixed.py covers 2.3
    slot = BrokerSlot(tmp_path, zookeeper.chroot())
    with slot.kafka(release):  # killed at the end of the block
        content.create_topics(slot, "")
        content.fill(slot, "")
    with running_broker(slot.data_dir, slot.settings) as broker:
        content.assert_serves(slot, "")
        content.assert_resumes(slot, "")
        broker.kill()
        with slot.kafka(release) as kafka:
            assert content.read(slot, content.PLAIN, 1)[-10:] == content.printable(10)
            assert committed(slot)[-4:] == [b"6:0", b"6:1", b"6:2", b"6:3"]
            content.transact(content.transactional(slot), "", 8)
            kafka.stop()
        broker.start()
        assert committed(slot)[-4:] == [b"8:0", b"8:1", b"8:2", b"8:3"]


def committed(slot: BrokerSlot) -> list[bytes | None]:
    return content.values(slot, content.TRANSACTIONS, "read_committed")
