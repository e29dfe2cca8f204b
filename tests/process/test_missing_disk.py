"""A standalone broker, one of whose disks is not mounted. Renaming stands for the mount."""

import shutil
import subprocess

import pytest

from kavka.protocol.errors import ErrorCode
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.cli import kavka, run
from tests.support.logs import batch, records
from tests.support.volumes import fill, mounted
from tests.support.wire import WireClient


class Machine:
    """A broker with the metadata on its first disk, and a partition of ``t`` on each."""

    def __init__(self, root, first=None, second=None):
        self.root = root
        self.disks = [first or root / "disk0", second or root / "disk1"]
        self.settings = {
            "log.dirs": ",".join(map(str, self.disks)),
            "cluster.id": "c3RvcmFnZS1yZXByby0wMQ",
        }
        with self.running() as broker, WireClient(broker.port) as client:
            client.create_topics("t", partitions=2, retention_ms="-1")
            assert [write(client, each, "old") for each in range(2)] == [0, 0]
        self.partitions = [int(next(each.glob("t-*")).name[2:]) for each in self.disks]

    def running(self):
        (self.root / "broker.log").unlink(missing_ok=True)
        return running_broker(self.root / "broker", self.settings)

    def run(self, *command):
        return run(*command, "--set", f"log.dirs={self.settings['log.dirs']}")

    def unmount(self, number):
        self.disks[number].rename(self.root / "away")
        self.disks[number].mkdir()

    def mount(self, number):
        self.disks[number].rmdir()  # fails if anything was written to the mount point
        (self.root / "away").rename(self.disks[number])

    def values(self, client):
        fetched = (client.fetch("t", 0, partition=each) for each in self.partitions)
        found = (each.responses[0].partitions[0].records or b"" for each in fetched)
        return [[record.value for record in records(each)] for each in found]


def write(client, partition, value):
    response = client.produce("t", bytes(batch(value)[1]), partition=partition)
    return response.responses[0].partition_responses[0].error_code


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_a_missing_disk_takes_no_records_and_returns_whole(machine):
    machine.unmount(1)
    with machine.running() as broker, WireClient(broker.port) as client:
        assert write(client, machine.partitions[0], "new") == ErrorCode.NONE
        assert write(client, machine.partitions[1], "new") != ErrorCode.NONE
        doctor = kavka(broker, "doctor")
        assert doctor.returncode == 1
        assert str(machine.disks[1]) in doctor.stdout
        assert "Mount, repair or replace the disk" in doctor.stdout
        assert "Mount its disk" in broker.log()
        machine.mount(1)  # before the shutdown, which must not take the disk for a failed one
    with machine.running() as broker, WireClient(broker.port) as client:
        assert machine.values(client) == [[b"old", b"new"], [b"old"]]
        assert "may have been lost" not in broker.log()


def test_a_replaced_disk_is_accepted_as_the_error_says(machine):
    machine.unmount(1)
    assert machine.run("users", "list").returncode == 0
    shutil.copy(machine.disks[0] / "meta.properties", machine.disks[1])
    with machine.running() as broker, WireClient(broker.port) as client:
        assert write(client, machine.partitions[1], "new") == ErrorCode.NONE
        assert machine.values(client) == [[b"old"], [b"new"]]
        assert "may have been lost" in broker.log()


def test_nothing_runs_without_the_disk_of_the_metadata(machine):
    machine.unmount(0)
    advice = f"copy {machine.disks[1]}/meta.properties into this directory"
    broker = BrokerProcess(machine.root / "refused", machine.settings)
    try:
        with pytest.raises(AssertionError, match=advice):
            broker.start()
    finally:
        broker.kill()
    for command in (("users", "list"), ("cluster", "recover", "--standalone")):
        refused = machine.run(*command)
        assert refused.returncode == 1
        assert advice in refused.stderr
    machine.mount(0)
    with machine.running() as broker, WireClient(broker.port) as client:
        assert machine.values(client) == [[b"old"], [b"old"]]


def test_a_replaced_disk_of_the_metadata_is_accepted_as_the_error_says(machine):
    with machine.running() as broker, WireClient(broker.port) as client:
        client.create_topics("u", partitions=2)  # a topic of which only one partition is left
    machine.unmount(0)
    shutil.copy(machine.disks[1] / "meta.properties", machine.disks[0])
    recovered = machine.run("cluster", "recover", "--standalone")
    assert recovered.returncode == 0, recovered.stderr
    with machine.running() as broker, WireClient(broker.port) as client:
        assert machine.values(client) == [[], [b"old"]]


@pytest.mark.parametrize("state", ["full", "read-only"])
def test_a_disk_that_takes_no_list_stops_no_start(tmp_path, state):
    with mounted("tmpfs", tmp_path) as volume:
        machine = Machine(tmp_path, second=volume / "data")
        if state == "full":
            fill(volume / "ballast")
        else:
            subprocess.run(["mount", "-o", "remount,ro", volume], check=True)
        machine.settings["log.dirs"] += f",{tmp_path / 'added'}"
        with machine.running() as broker, WireClient(broker.port) as client:
            assert machine.values(client) == [[b"old"], [b"old"] if state == "full" else []]
