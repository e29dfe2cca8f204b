"""After the installation guide, root's commands leave files that the service user can use."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

from kavka.management.instances.process import find
from kavka.runtime import platform
from kavka.runtime.atomic_file import PRIVATE, write_file
from tests.cluster.cluster_up import free_row
from tests.instances.conftest import free_ports
from tests.instances.samples import PASSWORD
from tests.manual.blocks import ROOT, blocks
from tests.support.broker_process import free_port, wait_for
from tests.support.prerequisites import needs_programs
from tests.support.zookeeper import needs_zookeeper

USER = 65534
SERVICE = {"user": USER, "group": USER, "extra_groups": []}

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


class Machine:
    """A directory that stands for the root of a server's file system."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.etc, self.data = root / "etc/kavka", root / "var/lib/kavka"
        self.port, self.console = free_port(), free_port()
        self.broker = None
        self._variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "KAVKA_INSTANCES": str(self.data / "instances"),
            "KAVKA_CFG_MANAGEMENT_LISTENER": f"127.0.0.1:{self.console}",
            "KAVKA_CFG_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
        }
        for each in (self.etc, self.data):  # install -d -m 750 -o kavka
            each.mkdir(0o750, parents=True)
            os.chown(each, USER, 0)

    def spawn(self, commands: str, **user) -> subprocess.Popen:
        own = {
            "/etc/kavka": self.etc,
            "/var/lib/kavka": self.data,
            "kafka.example.org": "localhost",
            "9093": self.port,
            "chown -R kavka": f"chown -R {USER}",
        }
        pattern = rf"(?<![\w])({'|'.join(own)})\b"
        commands = re.sub(pattern, lambda found: str(own[found[0]]), commands)
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        return subprocess.Popen(
            ["bash", "-ec", commands],
            cwd=self.etc,
            env=self._variables,
            stderr=subprocess.STDOUT,
            text=True,
            **pipes,
            **user,
        )

    def run(self, commands: str, status: int = 0, **user) -> str:
        process = self.spawn(commands, **user)
        output = process.communicate(f"{PASSWORD}\n")[0]
        assert process.returncode == status, f"{commands}\n{output}"
        return output

    def start(self, line="serve --config server.properties", ready="kavka is ready", **user):
        self.broker = self.spawn(f"exec kavka {line}", **user)
        lines = []
        for each in self.broker.stdout:
            lines.append(each)
            if ready in each:
                return
        raise AssertionError("".join(lines))

    def stop(self) -> None:
        if self.broker is not None:
            self.broker.terminate()
            output = self.broker.communicate()[0]
            self.broker = None
            assert "Permission denied" not in output

    def roots_files(self) -> list[Path]:
        found = [*self.etc.rglob("*"), *self.data.rglob("*")]
        return [each for each in found if each.lstat().st_uid != USER]


@pytest.fixture
def machine():
    root = Path(tempfile.mkdtemp(prefix="kavka-root-"))  # other users cannot enter tmp_path
    root.chmod(0o755)
    found = Machine(root)
    try:
        if found.spawn("kavka --version", **SERVICE).wait():
            pytest.skip("other users cannot run this installation")
        yield found
    finally:
        found.stop()
        shutil.rmtree(root)


def recipe(page: str, containing: str) -> str:
    return next(each.text for each in blocks(ROOT / page, "sh") if containing in each.text)


@needs_programs("openssl")
def test_the_service_restarts_after_each_command_of_root(machine):
    for step in ("cat > server.properties", "kavka users set", "chown -R"):
        machine.run(recipe("docs/install.md", step))
    settings = (machine.etc / f"certs/clients/java-{machine.port}.properties").read_text()
    admin = machine.root / "admin.properties"
    admin.write_text(re.sub(r"\*+", PASSWORD, settings))
    login = f"--command-config {admin}"
    source = f"--from localhost:{machine.port} --from-config {admin}"
    back_up = f"kavka copy {source} --to /var/lib/kavka/.backup"
    machine.start(**SERVICE)
    machine.run(f"kavka produce orders --value one {login}")
    machine.run(back_up, **SERVICE)

    def serve_as_root():
        machine.start()
        machine.run(f"kavka produce payments --value two {login}")
        machine.run(back_up)
        machine.run(f"kavka topics create refunds {login}")  # writes the audit log
        url = f"https://localhost:{machine.console}/readyz"
        wait_for("the console", lambda: not machine.spawn(f"curl -sk {url}").wait())
        machine.stop()

    keys = "--encryption-keys encryption.keys /var/lib/kavka"
    for command in (
        "kavka certs generate --overwrite --keep-ca",
        "kavka certs generate --dir new/certs --config server.properties",
        "rm /var/lib/kavka/.lock; kavka users set alice --config server.properties",
        "kavka overrides list --config server.properties",
        serve_as_root,
        "kavka backup prune /var/lib/kavka/.backup --keep-last 1",
        recipe("docs/encryption.md", "> encryption.keys)")
        + "echo log.encryption.key.location=/etc/kavka/encryption.keys >> server.properties",
        f"kavka encrypt {keys}",
        f"rm /var/lib/kavka/.lock; kavka check {keys}",
        f"kavka salvage {keys}; ! kavka salvage --execute {keys}",
        f"kavka encrypt --decrypt {keys}",
    ):
        machine.stop()
        command() if callable(command) else machine.run(command)
        assert machine.roots_files() == [], command
        machine.start(**SERVICE)
        read = f"kavka consume orders --from-beginning --max-messages 1 {login}"
        assert machine.run(read).startswith("one\n"), command


def test_the_first_user_needs_no_change_of_owners(machine):
    machine.run("kavka users set admin --set log.dirs=/var/lib/kavka/new")
    assert (machine.data / "new/metadata.db").exists()
    assert machine.roots_files() == []


def test_an_instance_stays_its_owners(machine):
    folder = machine.data / "instances/shop"
    create = f"create shop --brokers 1 --unit MB --port {free_ports()} --user admin"
    machine.run(f"kavka instance {create}", **SERVICE)

    def reboot():
        supervisor = psutil.Process(find(folder / "supervisor.pid").pid)
        supervisor.terminate()
        wait_for("the end", lambda: find(folder / "supervisor.pid") is None)

    try:
        for command in (
            "rm /var/lib/kavka/instances/{.lock,requests.log}; kavka instance edit shop --tag a=b",
            "kavka instance password shop",
            f"kavka certs generate --dir {folder}/certs --overwrite --keep-ca",
            "kavka instance edit shop --no-auto-create",
            reboot,
        ):
            if command is reboot:
                reboot()
                (folder / "supervisor.log").unlink()
                command = "kavka instance unfreeze shop"
            machine.run(command)
            assert machine.roots_files() == [], command
            machine.run("kavka instance restart shop", **SERVICE)
        assert psutil.Process(find(folder / "broker-1.pid").pid).uids().real == USER

        reboot()
        before = (folder / "instance.json").read_bytes()
        private = machine.root / "private"
        private.mkdir(0o700)
        (private / "venv").symlink_to(sys.prefix)
        refused = machine.run(f"{private}/venv/bin/python -m kavka instance unfreeze shop", 1)
        assert "cannot run this installation" in refused
        assert (folder / "instance.json").read_bytes() == before
    finally:
        machine.run("kavka instance delete shop --confirm shop")


@needs_zookeeper
def test_a_local_cluster_stays_its_owners(machine):
    line = f"cluster up --brokers 1 --base-port {free_row(1)} --zookeeper-port {free_port()}"
    for user in (SERVICE, {}, SERVICE):
        machine.start(line, "The cluster is ready", **user)
        machine.stop()
        assert machine.roots_files() == []


@pytest.mark.parametrize(
    ("directory", "old", "new"),
    [
        ((USER, 0o750), None, (USER, 0, 0o600)),
        ((USER, 0o750), (0, 0, 0o600), (0, 0, 0o600)),  # such as a CA key that is kept from it
        ((0, 0o755), None, (0, 0, 0o600)),
        ((0, 0o755), (USER, USER, 0o644), (USER, USER, 0o600)),
        ((0, 0o755), (0, USER, 0o640), (0, USER, 0o640)),
        ((0, 0o1777), (USER, USER, 0o600), (0, 0, 0o600)),  # anyone could have put it there
        ((0, 0o777), (USER, USER, 0o600), (0, 0, 0o600)),
        ((USER, 0o777), (USER, USER, 0o600), (USER, 0, 0o600)),
        ((USER, 0o1777), None, (0, 0, 0o600)),
    ],
)
def test_the_owner_of_a_private_file(tmp_path, directory, old, new):
    path = tmp_path / "key"
    os.chown(tmp_path, directory[0], 0)
    tmp_path.chmod(directory[1])
    if old is not None:
        path.touch()
        os.chown(path, old[0], old[1])
        path.chmod(old[2])
    write_file(path, b"secret", PRIVATE)
    found = path.stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == new


@pytest.mark.parametrize("name", ["new", "new/", "./new"])
def test_the_spelling_of_a_path_does_not_change_its_owner(tmp_path, monkeypatch, name):
    os.chown(tmp_path, USER, USER)
    monkeypatch.chdir(tmp_path)
    platform.create_directory(name)
    assert (tmp_path / "new").stat().st_uid == USER


def test_a_link_does_not_give_away_its_target(machine):
    secret = machine.root / "secret"
    secret.touch()
    (machine.data / ".lock").symlink_to(secret)
    machine.run("kavka users set admin --set log.dirs=/var/lib/kavka")
    assert secret.stat().st_uid == 0


@needs_programs("setpriv")
def test_root_keeps_its_files_if_it_could_not_use_them_otherwise(machine):
    machine.data.chmod(0o777)
    limited = "setpriv --bounding-set=-fowner --inh-caps=-all"
    machine.run(f"{limited} kavka users set admin --set log.dirs=/var/lib/kavka")
    assert (machine.data / "metadata.db").stat().st_uid == 0


@pytest.fixture
def owners(monkeypatch) -> list[int]:
    """The users that files are given to, even if only for a moment."""
    given, fchown = [], os.fchown

    def record(descriptor, user, group):
        given.append(user)
        fchown(descriptor, user, group)

    monkeypatch.setattr(os, "fchown", record)
    return given


def test_a_key_that_is_kept_from_the_service_user_is_never_theirs(tmp_path, owners):
    os.chown(tmp_path, USER, 0)
    (tmp_path / "key").touch(PRIVATE)
    write_file(tmp_path / "key", b"secret", PRIVATE)
    assert USER not in owners  # the user could have opened it meanwhile


@pytest.mark.parametrize("name", ["certs", "certs/clients", "link"])
def test_a_directory_that_anyone_could_have_created_gets_no_new_secret(tmp_path, name):
    shared = tmp_path / "tmp"
    for each in (shared / "certs/clients", tmp_path / "home"):
        each.mkdir(parents=True)
    (shared / "link").symlink_to(tmp_path / "home")
    for each in (shared / "certs", shared / "certs/clients", shared / "link", tmp_path / "home"):
        os.lchown(each, USER, USER)
    shared.chmod(0o1777)
    write_file(shared / name / "key", b"secret", PRIVATE)
    write_file(shared / name / "certificate", b"public")
    found = [(shared / name / each).stat().st_uid for each in ("key", "certificate")]
    assert found == [0, USER]


def test_a_file_outside_the_users_directory_is_not_given_away(tmp_path, monkeypatch):
    theirs, roots, link = tmp_path / "theirs", tmp_path / "roots", tmp_path / "link"
    theirs.mkdir()
    roots.mkdir()
    os.chown(theirs, USER, USER)
    link.symlink_to(theirs)
    real_open = os.open

    def open_while_the_link_leads_elsewhere(path, flags, *mode, **options):
        if not flags & os.O_CREAT:
            return real_open(path, flags, *mode, **options)
        return real_open(roots / Path(path).name, flags, *mode, **options)

    monkeypatch.setattr(os, "open", open_while_the_link_leads_elsewhere)
    os.close(platform.open_file(link / ".lock", os.O_WRONLY | os.O_CREAT))
    assert (roots / ".lock").stat().st_uid == 0


def test_root_creates_an_instance_in_an_empty_directory_of_another_user(machine):
    folder, private = machine.data / "instances/shop", machine.root / "private"
    folder.mkdir(parents=True)  # such as a mount point
    os.chown(folder, USER, USER)
    private.mkdir(0o700)
    (private / "venv").symlink_to(sys.prefix)
    create = f"instance create shop --brokers 1 --unit MB --port {free_ports()}"
    try:
        machine.run(f"{private}/venv/bin/python -m kavka {create}")
    finally:
        machine.run("kavka instance delete shop --confirm shop")


@needs_zookeeper
def test_root_runs_a_local_cluster_that_its_owner_cannot_reach(machine):
    line = f"cluster up --brokers 1 --base-port {free_row(1)} --zookeeper-port {free_port()}"
    machine.start(line, "The cluster is ready", **SERVICE)
    machine.stop()
    machine.root.chmod(0o700)  # as after a copy to root's home
    machine.start(line, "The cluster is ready")
