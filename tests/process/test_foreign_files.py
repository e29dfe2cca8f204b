"""Kavka deletes or overwrites only what it, or Kafka, has created.

Each case fills a directory that a user can name with files, folders and links whose names resemble
Kavka's. It then runs the commands that write there, both successfully and not.
"""

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from kavka.management.instances import files
from kavka.management.instances.home import Home
from kavka.management.instances.states import State
from kavka.security.tls.staging import Staging, Upload
from tests.cluster.cluster_up import free_row, up
from tests.encryption import ONE
from tests.instances.conftest import free_ports
from tests.support import cli
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.zookeeper import require_zookeeper

SEGMENT = f"{0:020}.log"
FILES = """
    export-orders.jsonl export-2024.csv export-0123456789ab.txt export-old/notes
    export-202401311200.csv
    report-2024 to-delete gone-stray notes.tmp notes.deleted metadata.db.bak
    backup-1/database.sql photos-2024/draft.tmp photos-2024/old.deleted logs-2024-01/a.log
    copies-3/orders-0/data supervisor.conf supervisor-old/notes notes.log notes.pid
    broker-2.notes snapshots/1.json ca.crt.old tls-mine.keystore.pem .hidden
""".split()  # noqa: SIM905 - a list would take a line for each


class Foreign:
    """The user's entries, wherever they were put."""

    def __init__(self, root: Path) -> None:
        self._entries = {}
        self.outside = root / "outside"
        self.add(self.outside / "photo.tmp", self.outside / "nested" / SEGMENT)

    def add(self, *paths: Path) -> None:
        for path in paths:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"the user's {path.name}")
            self.keep(path, path.parent if path.parent.name[-1].isdigit() else path)

    def keep(self, *paths: Path) -> None:
        self._entries |= {path: _state(path) for path in paths if not _is_shared(path)}

    def link(self, path: Path, target: Path) -> None:
        path.symlink_to(target)
        self.keep(path)

    def fill(self, directory: Path) -> Path:
        self.add(*(directory / name for name in FILES))
        (directory / "empty").mkdir()
        self.keep(directory / "empty")
        self.link(directory / "archive-7", self.outside)
        self.link(directory / "latest-8", self.outside / "photo.tmp")
        return directory

    def forget(self, directory: Path) -> None:
        """Stop watching the entries of a directory that is deleted on request."""
        for path in [each for each in self._entries if each.is_relative_to(directory)]:
            del self._entries[path]

    def check(self) -> None:
        assert {path: _state(path) for path in self._entries} == self._entries


def _is_shared(path: Path) -> bool:
    return path.name in ("orders-0", "orders-1") and not path.is_symlink()


def _state(path: Path):
    if path.is_symlink():
        return path.readlink()
    if path.is_dir():
        return sorted(each.name for each in path.iterdir())
    return path.read_text(errors="replace") if path.exists() else None


def succeeds(line: str) -> str:
    done = cli.run(*line.split())
    assert done.returncode == 0, done.stderr
    return done.stdout


def fails(line: str) -> str:
    done = cli.run(*line.split())
    assert done.returncode != 0, done.stdout
    return done.stderr


def log_directory(root: Path, foreign: Foreign) -> None:
    data = foreign.fill(root / "data")
    settings = {
        "management.listener": f"127.0.0.1:{free_port()}",
        "log.segment.delete.delay.ms": "0",
        "log.encryption.key.location": ONE,
    }
    with running_broker(data, settings) as broker:
        at = f"-b {broker.bootstrap}"
        succeeds(f"topics create orders --partitions 2 {at}")
        for partition in (0, 1):
            succeeds(f"produce orders --partition {partition} --value one {at}")
        assert f"{data}/backup-1 is not a partition" in fails(f"topics create backup -p 3 {at}")
        succeeds(f"topics create backup --partitions 1 {at}")
        assert f"{data}/backup-1 is not" in fails(f"topics alter backup --partitions 2 {at}")
        succeeds(f"topics delete backup {at}")
        left_over = data / "export-0123456789ab.csv"
        left_over.touch()
        assert Browser(broker.console).get("/").status == 200
        wait_for("the console's sweep", lambda: not left_over.exists())
        succeeds(f"export orders --output {root}/orders.jsonl --console {broker.console}")
        fails(f"export orders --output {data}/export-orders.jsonl --console {broker.console}")
        succeeds(f"capacity show --console {broker.console}")
        assert broker.log().count(f"path={data}/backup-1\n") == 1
    foreign.check()

    moved = (data / "orders-0").rename(root / "moved")
    (data / "orders-0").symlink_to(moved)
    foreign.add(moved / "notes.tmp", data / "orders-1/notes.tmp", data / "orders-1/notes.swap")
    foreign.link(data / "orders-1/archive", foreign.outside)
    succeeds(f"check {data}")
    succeeds(f"salvage {data} --execute")
    succeeds(f"encrypt --encryption-keys {ONE} {data}")
    fails(f"salvage {data} --partition backup-1 --execute")
    with running_broker(data, settings) as broker:
        at = f"-b {broker.bootstrap}"
        assert succeeds(f"consume orders --from-beginning --max-messages 2 {at}") == "one\none\n"
        foreign.check()
        foreign.forget(data / "orders-1")
        succeeds(f"topics delete orders {at}")
        wait_for("the deletion", lambda: not [*data.glob("orders-*")])
    assert [each.name for each in moved.iterdir()] == ["notes.tmp"]


def uploaded_certificates(root: Path, foreign: Foreign) -> None:
    data = foreign.fill(root / "data")
    foreign.add(*(data / f"tls-{number}.pem" for number in range(100)))  # the newest few are kept
    (root / "password").write_text("Secret-password-9")
    succeeds(f"certs generate --dir {root}/certs --password-file {root}/password")
    upload = Upload((root / "certs/server.keystore.jks").read_bytes(), "Secret-password-9")
    assert Path(Staging(str(data)).stage(upload, ()).key_store).exists()


def certificate_directory(root: Path, foreign: Foreign) -> None:
    certs = foreign.fill(root / "certs")
    foreign.link(certs / "ca-key", root / "unmounted/ca-key")
    assert "would be overwritten" in fails(f"certs generate --dir {certs}")
    foreign.check()
    foreign.forget(certs / "ca-key")
    (certs / "ca-key").unlink()
    succeeds(f"certs generate --dir {certs}")
    fails(f"certs generate --dir {certs}")
    succeeds(f"certs generate --dir {certs} --overwrite --keep-ca")


def backup_directory(root: Path, foreign: Foreign) -> None:
    backup, other = root / "backup", foreign.fill(root / "other")
    with running_broker(root / "data") as broker:
        succeeds(f"produce orders --value one -b {broker.bootstrap}")
        fails(f"copy --from {broker.bootstrap} --to {other}")
        succeeds(f"copy --from {broker.bootstrap} --to {backup}")
        foreign.fill(backup)
        foreign.link(backup / "live-0", foreign.outside / "nested")
        succeeds(f"produce orders --value two -b {broker.bootstrap}")
        succeeds(f"copy --from {broker.bootstrap} --to {backup}")
    succeeds(f"backup prune {backup} --keep-last 1")
    fails(f"backup prune {other} --keep-last 1")


def cluster_directory(root: Path, foreign: Foreign) -> None:
    require_zookeeper()
    directory = foreign.fill(root / "cluster")

    def start(path: Path, *options: str) -> subprocess.Popen:
        ports = ("--zookeeper-port", str(free_row(3)), "--set", "management.listener=")
        return up(path, free_row(1), "--brokers", "1", *ports, *options)

    def run(path: Path, *options: str) -> str:
        """Return the errors of a cluster that is stopped as soon as it is ready."""
        process = start(path, *options)
        if any("The cluster is ready" in line for line in process.stdout):
            process.send_signal(signal.SIGTERM)
        return process.communicate()[1]

    taken = ("zookeeper/zoo.cfg", "zookeeper/log4j.properties", "zookeeper-2/data/myid")
    for number, name in enumerate([*taken, "zookeeper/data/version-2/snapshot.0"]):
        path = root / f"project{number}x"
        foreign.add(path / name)
        servers = "3" if "myid" in name else "1"
        assert "belongs to another ZooKeeper" in run(path, "--zookeeper-servers", servers)
    foreign.add(directory / "zookeeper/Dockerfile")
    assert run(directory) == ""
    assert "belongs" not in run(directory, "--set", "num.partitions=none")  # it knows its own


def instance_home(root: Path, foreign: Foreign) -> None:
    home = Home(foreign.fill(root / "home"))
    port = free_ports()

    def create(name: str) -> str:
        return f"instance create {name} --brokers 1 --unit MB --port {port} --home {home.path}"

    def settle(name: str) -> None:
        wait_for("the supervisor", lambda: not (home.path / name / "supervisor.pid").exists())

    volume = home.path / "volume"
    foreign.add(volume / "lost+found/#12")
    with socket.create_server(("127.0.0.1", port)):
        for name in ("backup-1", "report-2024", "archive-7"):
            assert f"{home.path / name}" in fails(create(name))
        assert "in use" in fails(create("volume"))
        settle("volume")
        foreign.add(volume / "supervisor.conf")  # beside the record of the failed creation
        assert "supervisor.conf exists" in fails(create("volume"))
    foreign.check()
    foreign.forget(volume / "supervisor.conf")
    (volume / "supervisor.conf").unlink()

    succeeds(create("volume"))
    try:
        foreign.fill(volume)
        foreign.add(volume / "broker-2/.lock", volume / "broker-2/notes")  # a copy of broker-1
        os.truncate(volume / "notes.log", files.INSTANCE_LOG_BYTES_MAX + 1)
        files.rotate_logs(volume)
        assert not (volume / "notes.log.1").exists()
        (volume / "notes.log").write_text("the user's notes.log")
        succeeds(f"instance restart volume --home {home.path}")
        require_zookeeper()
        assert "broker-2/.lock" in fails(f"instance extend volume --brokers 2 --home {home.path}")
        assert home.folder("volume").read().state is State.RUNNING
        foreign.check()
    finally:
        succeeds(f"instance delete volume --confirm volume --home {home.path}")
    settle("volume")
    wait_for("the deletion", lambda: not [*home.path.glob(".kavka-*")])
    users = {Path(each).parts[0] for each in FILES}
    users |= {"archive-7", "broker-2", "empty", "latest-8", "lost+found"}
    assert {each.name for each in volume.iterdir()} == users


@pytest.mark.parametrize(
    "use",
    [
        log_directory,
        uploaded_certificates,
        certificate_directory,
        backup_directory,
        cluster_directory,
        instance_home,
    ],
)
def test_the_users_files_stay_unchanged(tmp_path, use):
    foreign = Foreign(tmp_path)
    use(tmp_path, foreign)
    foreign.check()


def test_an_empty_partition_with_a_users_file_stays_a_partition(tmp_path):
    broker = BrokerProcess(tmp_path / "data")
    with running_broker(broker.data_dir, broker.settings) as first:
        succeeds(f"topics create orders -b {first.bootstrap}")
    for each in (broker.data_dir / "orders-0").iterdir():
        each.unlink()
    (broker.data_dir / "orders-0/.DS_Store").touch()
    with running_broker(broker.data_dir, broker.settings) as second:
        succeeds(f"produce orders --value one -b {second.bootstrap}")
        assert "Ignored" not in second.log()
