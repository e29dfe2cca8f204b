"""Real file systems that are unmounted, or that drop their unsynced writes, without a reboot."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.kafka_cluster import Cluster
from tests.cluster.verifiable_writer import Writer, verify_records
from tests.support.volumes import mounted, remount, shut_down
from tests.support.zookeeper import needs_zookeeper, running_zookeeper


@pytest.mark.parametrize(
    "kind", ["ext4", *(pytest.param(each, marks=pytest.mark.long) for each in ("xfs", "btrfs"))]
)
def test_a_mount_id_changes_with_a_remount_but_not_with_the_namespace(kind, tmp_path) -> None:
    from kavka.storage.directories.mounts import mount_id

    parent = tmp_path / "with space"
    parent.mkdir()
    with mounted(kind, parent) as path:
        before = mount_id(str(path))
        # As in a container: new namespaces, a new sysfs, and the volume under another path.
        script = 'mount -t sysfs sysfs /sys && mount --bind "$1" "$2" && exec "$3" -c "$4" "$2"'
        code = "import sys, kavka.storage.directories.mounts as m; print(m.mount_id(sys.argv[1]))"
        command = ["unshare", "--mount", "--net", "sh", "-c", script, "sh"]
        inside = subprocess.check_output(
            [*command, path, tmp_path, sys.executable, code], text=True
        )
        assert inside.strip() == before != ""
        remount(path)
        assert mount_id(str(path)) not in (before, "")


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_no_record_is_lost_if_a_disk_is_detached_while_its_broker_is_down(tmp_path: Path) -> None:
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper, mounted("xfs", tmp_path) as path:
        cluster = Cluster(zookeeper, tmp_path)
        last = cluster[1]
        (path / "data").mkdir()
        last.data_dir.symlink_to(path / "data")
        try:
            cluster.start().create("t", replica_assignment=[[1, 2, 3]], min_insync_replicas="2")
            writer = Writer(cluster, "t", partitions=1).start()
            writer.stop()
            for number in (3, 2):
                cluster[number].kill()
                cluster.wait_for_brokers(range(1, number))
            last.kill()
            shut_down(path, flush=False)
            remount(path)
            for number in (1, 2, 3):
                cluster[number].start()
            cluster.wait_for_isr("t", 3, 60)
            verify_records(writer)
        finally:
            cluster.stop()
