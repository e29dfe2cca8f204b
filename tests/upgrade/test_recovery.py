"""A cluster that loses its ZooKeeper in the middle of an upgrade is recovered whole."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.cluster.kafka_cluster import SHORT_SESSIONS, Cluster
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.support.releases import PREVIOUS_RELEASE, launch_release, unpack
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, needs_zookeeper]


def recover(member, source=None):
    """Run the command of this version, or of the release that is unpacked in ``source``."""
    path = member.data_dir.with_suffix(".properties")
    path.write_text("".join(f"{name}={value}\n" for name, value in member.settings.items()))
    arguments = ["cluster", "recover", "--brokers", "1,2,3", "--config", str(path)]
    return subprocess.check_output(
        [sys.executable, "-P", "-m", "kavka", *arguments],
        env={**os.environ, "PYTHONPATH": str(source)} if source else None,
        text=True,
    )


def test_a_recovery_admits_the_disks_of_both_versions(tmp_path):
    source = unpack(PREVIOUS_RELEASE, tmp_path)
    with ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper"))
        cluster = Cluster(zookeeper, tmp_path, settings=SHORT_SESSIONS)
        stack.callback(cluster.stop)
        for member in cluster.members.values():
            launch_release(member, source)
            member.await_ready()
        cluster.wait_for_brokers(cluster.members)
        cluster.create("t")
        backup = zookeeper.back_up()
        writer = Writer(cluster, "t").start()
        assert cluster[1].stop() == 0
        cluster[1].start()
        cluster.wait_for_isr("t", 3)
        writer.progress()
        writer.stop()
        compare_replicas(cluster, "t")
        for member in cluster.members.values():
            member.kill()
        zookeeper.restart_with(backup)

        recover(cluster[3], source)
        recover(cluster[2])  # upgraded while it was down
        assert "remaining" not in recover(cluster[1])
        launch_release(cluster[3], source)
        cluster[3].await_ready()
        cluster[1].start()
        cluster[2].start()
        cluster.wait_for_isr("t", 3)
        assert cluster[3].stop() == 0
        cluster[3].start()
        cluster.wait_for_isr("t", 3)

        verify_records(writer)
        assert compare_replicas(cluster, "t") > 0
        assert not list(tmp_path.glob("broker-*/*-stray"))
        assert "Records may have been lost" not in cluster.logs()
