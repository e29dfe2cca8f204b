"""Every legal topic name keeps its records, whatever the name resembles."""

import base64
import random
import string
from pathlib import Path

import pytest

from kavka.protocol.messages import k20_delete_topics as deletion
from kavka.protocol.messages import k21_delete_records as purge
from kavka.protocol.messages import k34_alter_replica_log_dirs as moves
from kavka.protocol.topics import collision_name, topic_name_problem
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.cli import run
from tests.support.logs import batch, records
from tests.support.wire import WireClient

UNIQUE = "0123456789abcdef" * 2
BEGINNINGS = ("", ".", "..", "-", "__", ".kavka_", ".kavka-", ".Trash", ".brokers", f"{0:020}")
MIDDLES = ("", "t", "t-0", "meta.properties", "metadata.db", "lost-found", "snapshots", "export")
ENDINGS = (
    *("", ".", "-", "-0", "-01", ".tmp", ".log", ".deleted", ".swap", ".part", "-wal"),
    *(f"-{kind}" for kind in ("delete", "future", "stray")),
    *(f"-0.{UNIQUE}-{kind}" for kind in ("delete", "future", "stray")),
    f"-0.{0:032}-stray",
)
LEGAL = string.ascii_lowercase + string.digits + "._-"
SECRET = "confidential"


def legal_names(rng):
    """Return names that use each beginning and ending, some of them at the maximum length."""
    parts = [(each, rng.choice(ENDINGS)) for each in BEGINNINGS]
    parts += [(rng.choice(BEGINNINGS), each) for each in ENDINGS]
    names = {}
    for number, (beginning, ending) in enumerate(parts):
        middle = rng.choice(MIDDLES)
        if number % 5 == 0:
            middle = "".join(rng.choices(LEGAL, k=249 - len(beginning + ending)))
        name = beginning + middle + ending
        if topic_name_problem(name) is None:
            names[collision_name(name)] = name
    return list(names.values())


class Topics:
    """Topics of one partition, and the records that they must hold."""

    def __init__(self, rng, disks):
        self.rng = rng
        self.disks = disks
        self.expected = {}

    def some(self):
        return self.rng.sample(list(self.expected), len(self.expected) // 2)

    def create(self, client, names):
        client.create_topics(*names, retention_ms="-1", file_delete_delay_ms="0")
        self.expected |= {name: {} for name in names}

    def write(self, client):
        for name, values in self.expected.items():
            for _ in range(2):
                value = f"{SECRET}-{self.rng.random()}"
                response = client.produce(name, bytes(batch(value)[1]))
                offset = response.responses[0].partition_responses[0].base_offset
                assert offset == max(values, default=-1) + 1, name
                values[offset] = value.encode()

    def delete_first_records(self, client):
        for name in self.some():
            first = min(self.expected[name])
            partition = purge.DeleteRecordsPartition(partition_index=0, offset=first + 1)
            topic = purge.DeleteRecordsTopic(name=name, partitions=[partition])
            request = purge.DeleteRecordsRequest(topics=[topic], timeout_ms=60_000)
            client.call(request, purge.DeleteRecordsResponse, 1)
            del self.expected[name][first]

    def move(self, client):
        for name in self.expected:
            (target,) = (each for each in self.disks if not (each / f"{name}-0").exists())
            topic = moves.AlterReplicaLogDirTopic(name=name, partitions=[0])
            request = moves.AlterReplicaLogDirsRequest(
                dirs=[moves.AlterReplicaLogDir(path=str(target), topics=[topic])]
            )
            response = client.call(request, moves.AlterReplicaLogDirsResponse, 1)
            assert not response.results[0].partitions[0].error_code, name
        wait_for("the moves", lambda: not self.directories("*-future"))

    def recreate(self, client):
        names = self.some()
        request = deletion.DeleteTopicsRequest(topic_names=names, timeout_ms=60_000)
        client.call(request, deletion.DeleteTopicsResponse, 3)
        self.create(client, names)

    def directories(self, pattern):
        return [path for each in self.disks for path in each.glob(pattern)]

    def verify(self, client):
        for name, values in self.expected.items():
            found = client.fetch(name, min(values)).responses[0].partitions[0]
            assert found.log_start_offset == min(values), name
            stored = {each.offset: each.value for each in records(found.records)}
            assert {at: each for at, each in stored.items() if at >= min(values)} == values, name


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 9))]
)
def test_any_legal_name_keeps_its_records(tmp_path, seed):
    rng = random.Random(seed)
    disks = [tmp_path / "disk0", tmp_path / "disk1"]
    topics = Topics(rng, disks)
    keys = tmp_path / "keys"
    keys.write_bytes(base64.b64encode(rng.randbytes(32)))
    keys.chmod(0o600)
    settings = {
        "log.dirs": ",".join(map(str, disks)),
        "log.segment.delete.delay.ms": "0",
        "log.encryption.key.location": str(keys),
    }
    broker = BrokerProcess(tmp_path / "broker", settings)
    steps = [topics.delete_first_records, topics.move, topics.recreate]
    rng.shuffle(steps)
    steps.insert(0, lambda client: topics.create(client, legal_names(rng)))
    endings = [*rng.sample([broker.stop, broker.kill, broker.kill], 3), broker.stop]
    for step, end in zip(steps, endings, strict=True):
        broker.start()
        try:
            with WireClient(broker.port) as client:
                topics.verify(client)
                step(client)
                topics.write(client)
        finally:
            end()

    for disk in map(str, disks):
        assert run("encrypt", disk, "--encryption-keys", str(keys)).returncode == 0
        checked = run("check", disk, "--deep", "--encryption-keys", str(keys))
        assert checked.returncode == 0, checked.stdout
        assert "is not in this directory" not in checked.stderr

    backup = str(tmp_path / "backup")
    with running_broker(tmp_path / "broker", settings) as broker, WireClient(broker.port) as client:
        topics.verify(client)
        wait_for("the deleted logs to go", lambda: not topics.directories("*-delete"))
        assert run("copy", "--from", broker.bootstrap, "--to", backup).returncode == 0
    assert "may have been lost" not in broker.log()
    assert len(topics.directories("*/partition.metadata")) == len(topics.expected)
    stored = b"".join(map(Path.read_bytes, topics.directories("*/*.log")))
    assert SECRET.encode() not in stored

    assert run("backup", "check", backup).returncode == 0
    with running_broker(tmp_path / "restored") as broker, WireClient(broker.port) as client:
        assert run("copy", "--from", backup, "--to", broker.bootstrap).returncode == 0
        topics.verify(client)
