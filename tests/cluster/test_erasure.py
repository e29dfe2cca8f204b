"""``max.compaction.lag.ms`` erases a value from the disks of all replicas of a quiet partition."""

from contextlib import suppress

import pytest
from confluent_kafka import Producer

from tests.support.broker_process import wait_for
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


@pytest.mark.long
def test_an_overwritten_value_leaves_every_disk(cluster, tmp_path):
    def copies(value):
        with suppress(FileNotFoundError):  # a swap is under way
            return sum(value in path.read_bytes() for path in tmp_path.rglob("users-0/*.log*"))

    def write(value):
        producer.produce("users", value, b"user")
        assert producer.flush(30) == 0
        wait_for("three copies", lambda: copies(value) == 3)

    cluster.create(
        "users", 1, cleanup_policy="compact", max_compaction_lag_ms="5000", file_delete_delay_ms="0"
    )
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    write(b"secret")
    write(b"erased")
    wait_for("the erasure", lambda: copies(b"secret") == 0, 90)
    write(b"replication goes on")
    assert len(cluster.isr("users")) == 3
