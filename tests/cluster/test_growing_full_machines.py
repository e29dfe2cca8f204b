"""Machines whose small volumes are 70 % full grow, join and retire under a steady load.

Run it with ``-s`` to see each volume's predicted and real peak.
"""

import json
import shutil
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest
from confluent_kafka import Producer

from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.support.broker_process import free_port, wait_for
from tests.support.cli import kavka
from tests.support.volumes import mounted
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

MEGABYTES = 600
PARTITIONS = 18
RECORD = bytes(20_000)
RECORDS_PER_SECOND = 50
TOLERANCE = 7  # percentage points, of which one partition has four
SETTINGS = {
    **LASTING_SESSIONS,
    "fast.failover.timeout.ms": "30000",  # twelve brokers may share two cores
    "min.insync.replicas": "2",
    # Retention is scaled down with the volumes. Deleted files stay for the default minute.
    "log.segment.bytes": "1048576",
    "log.retention.check.interval.ms": "2000",
}


class Load:
    """A producer that also records the highest usage of each volume."""

    def __init__(self, bootstrap, volumes):
        self.producer = Producer(
            {
                "bootstrap.servers": bootstrap,
                "enable.idempotence": True,
                "batch.size": 100_000,
                "log_level": 0,
            }
        )
        self.volumes = volumes
        self.sent = 0
        self.results = []
        self.peaks = defaultdict(float)
        self.stopping = threading.Event()

    def write(self):
        self.producer.produce(
            "t",
            RECORD,
            partition=self.sent % PARTITIONS,
            on_delivery=lambda error, _: self.results.append(error),
        )
        self.producer.poll(0)
        self.sent += 1

    def run(self):
        while not self.stopping.wait(1 / RECORDS_PER_SECOND):
            self.write()
            peaks = self.peaks  # a step that begins meanwhile must not inherit these
            for number, volume in self.volumes.items():
                peaks[number] = max(peaks[number], percent(volume))


def percent(volume):
    total, _, free = shutil.disk_usage(volume)
    return 100 * (total - free) / total


def has_no_deleted_replicas(volume):
    return not any(volume.glob("data/*-delete")) and not any(
        volume.glob("data/.brokers/*/*-delete")
    )


def stop_all(cluster):
    """Stop the machines cleanly, because the brokers of a killed one would outlive its volume."""
    for member in cluster.running:
        member.stop()


def move(cluster, load, step, command):
    """Run a command, and compare each volume's peak with that of its dry run."""
    for volume in load.volumes.values():  # a dry run counts these as free
        wait_for("the previous step's files to go", partial(has_no_deleted_replicas, volume), 90)
    preview = kavka(cluster[2], f"{command} --dry-run")
    assert preview.returncode == 0, preview.stderr
    load.peaks = defaultdict(float)
    done = kavka(cluster[2], f"{command} --throttle 10000000")
    assert done.returncode == 0, done.stderr
    rows = [line.split() for line in preview.stdout.splitlines() if "%" in line]
    assert len(rows) == len(cluster.running)
    errors = []
    for brokers, _, _, now, peak, *_ in rows:
        real = load.peaks[int(brokers.partition(",")[0])]
        print(f"{step}: brokers {brokers} from {now}, predicted {peak}, real {real:.1f}%")
        errors.append(abs(real - float(peak.rstrip("%"))))
    return errors


@pytest.mark.parametrize("policy", ["produce_reject", "time_base"])
def test_no_record_is_deleted_and_no_write_fails(zookeeper, tmp_path, policy):
    cluster = Cluster(zookeeper, tmp_path, 0, {**SETTINGS, "capacity.policy": policy})
    with ExitStack() as stack:
        volumes = {}
        for number in (1, 2, 3, 4):
            (tmp_path / str(number)).mkdir()
            volumes[number] = stack.enter_context(
                mounted("ext4", tmp_path / str(number), MEGABYTES)
            )
            own = {
                "log.dirs": str(volumes[number] / "data"),
                "listeners": f"PLAINTEXT://127.0.0.1:{free_port(100, 200)}",
                "broker.machine": f"host{number}",
            }
            cluster.add(number, own)
        stack.callback(cluster.stop)
        stack.callback(stop_all, cluster)
        for number in (1, 2, 3):
            cluster[number].start()
        cluster.wait_for_brokers({1, 2, 3})
        retained = shutil.disk_usage(volumes[1]).total * 63 // 100 // PARTITIONS
        cluster.create("t", PARTITIONS, 3, retention_bytes=str(retained))
        load = Load(cluster.bootstrap, volumes)
        while percent(volumes[1]) < 70:
            for _ in range(5 * PARTITIONS):
                load.write()
            assert load.producer.flush(60) == 0
        writing = stack.enter_context(ThreadPoolExecutor()).submit(load.run)
        stack.callback(load.stopping.set)

        def run_three_brokers(number):
            cluster[number].settings["brokers.per.machine"] = "3"
            cluster[number].start()
            cluster.wait_for_isr("t", 3)
            wait_for(
                "its brokers",
                lambda: (
                    {number, number + 100, number + 200}
                    <= set(cluster.metadata(cluster[2]).brokers)
                ),
            )

        for number in (1, 2, 3):
            assert cluster[number].stop() == 0
            run_three_brokers(number)
        errors = move(cluster, load, "grow", "cluster spread")
        run_three_brokers(4)
        errors += move(cluster, load, "join", "cluster spread")

        path = tmp_path / "plan.json"
        path.write_text(json.dumps({"version": 1, "topics": [{"topic": "t"}]}))
        staying = ",".join(str(number + step) for number in (2, 3, 4) for step in (0, 100, 200))
        generate = f"reassign --generate --topics-to-move-json-file {path} --broker-list {staying}"
        path.write_text(kavka(cluster[2], generate).stdout.splitlines()[-1])
        errors += move(
            cluster, load, "retire", f"reassign --execute --wait --reassignment-json-file {path}"
        )
        assert cluster[1].stop() == 0
        for node in (1, 101, 201):
            retired = kavka(cluster[2], f"cluster unregister --id {node}")
            assert retired.returncode == 0 and "holds replicas" not in retired.stderr

        load.stopping.set()
        writing.result()
        assert load.producer.flush(120) == 0
        assert len(load.results) == load.sent and not any(load.results)
        assert "Capacity threshold reached" not in cluster.logs()
        assert max(errors) < TOLERANCE
