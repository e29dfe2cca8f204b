"""Real ZooKeeper processes from Debian's ``zookeeper`` package: one server or an ensemble."""

import itertools
import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kavka.management.instances.zookeeper import ZooKeeperMissing, java_command
from tests.java import NO_VERIFICATION
from tests.support.broker_process import TIMEOUT_FACTOR, free_port, freeze, wait_for
from tests.support.prerequisites import unavailable

_CONFIG = """\
tickTime=200
initLimit=300
syncLimit=150
minSessionTimeout=400
maxSessionTimeout=600000
maxClientCnxns=0
dataDir={data}
clientPortAddress=127.0.0.1
clientPort={port}
admin.enableServer=false
4lw.commands.whitelist=ruok,srvr,cons
"""
_numbers = itertools.count(1)

Route = Callable[[int, Mapping[int, int]], Mapping[int, int]]


def is_installed() -> bool:
    """Return whether ZooKeeper can be started on this machine."""
    try:
        java_command(os.environ)
    except ZooKeeperMissing:
        return False
    return True


def require_zookeeper() -> None:
    """Check that ZooKeeper can be started."""
    if not is_installed():
        unavailable("needs ZooKeeper and Java")


needs_zookeeper = pytest.mark.prerequisite(check=require_zookeeper)


class ZooKeeper:
    """One ZooKeeper server, whose data persists across restarts. ``jars`` selects a release."""

    def __init__(self, directory: Path, settings: str = "", jars: str = "") -> None:
        require_zookeeper()
        self._jars = jars
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.port = free_port()
        self.process: subprocess.Popen[bytes] | None = None
        config = _CONFIG.format(data=directory / "data", port=self.port) + settings
        (directory / "zoo.cfg").write_text(config)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def chroot(self) -> str:
        """Return a ``zookeeper.connect`` value with a unique chroot."""
        return _own_path(self.address)

    def start(self) -> "ZooKeeper":
        """Start the server and wait until it serves clients."""
        self.launch()
        self.await_serving()
        return self

    def launch(self) -> None:
        """Start the server without waiting for it."""
        with (self.directory / "zookeeper.log").open("ab") as log:
            java, *rest = java_command(os.environ)
            if self._jars:
                rest[rest.index("-cp") + 1] = self._jars
            quick = ["-Dzookeeper.fsync.warningthresholdms=60000", "-Dzookeeper.forceSync=no"]
            self.process = subprocess.Popen(
                [java, *NO_VERIFICATION, *quick, *rest, str(self.directory / "zoo.cfg")],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def await_serving(self) -> None:
        """Wait until a launched server serves clients. An ensemble member needs a quorum."""
        assert self.process is not None
        deadline = time.monotonic() + 60 * TIMEOUT_FACTOR
        while time.monotonic() < deadline:
            assert self.process.poll() is None, self.log()
            if self.mode():
                return
            time.sleep(0.1)  # polling interval
        raise AssertionError(f"ZooKeeper did not start:\n{self.log()}")

    def mode(self) -> str:
        """Return ``standalone``, ``leader`` or ``follower``, or "" if it is not serving."""
        found = re.search(r"^Mode: (\w+)", self._four_letter_word("srvr"), re.MULTILINE)
        return found[1] if found else ""

    def _four_letter_word(self, word: str) -> str:
        try:
            with socket.create_connection(("127.0.0.1", self.port), 1.0) as connection:
                connection.sendall(word.encode())
                return connection.recv(4096).decode()
        except OSError:
            return ""

    def log(self) -> str:
        path = self.directory / "zookeeper.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def pause(self) -> None:
        assert self.process is not None
        assert freeze(self.process)

    def resume(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Stop the server, by default with SIGKILL, which ZooKeeper is designed to survive."""
        if self.process is not None:
            self.process.send_signal(how)
            self.process.wait(30)
            self.process = None

    def back_up(self, name: str = "backup") -> Path:
        """Copy the data directory, and return the copy."""
        return Path(shutil.copytree(self.directory / "data", self.directory / name))

    def restart_with(self, backup: Path | None) -> None:
        """Restart with the data of a backup, which is used up, or without any data."""
        self.stop()
        shutil.rmtree(self.directory / "data")
        if backup is not None:
            backup.rename(self.directory / "data")
        self.start()


def _own_path(address: str) -> str:
    return f"{address}/test-{os.getpid()}-{next(_numbers)}"


class Ensemble:
    """An ensemble of three servers, which tolerates one failure.

    ``route`` gets a server's number and the others' ports for followers, by their numbers. It
    returns the ports at which that server reaches them.
    """

    def __init__(
        self, directory: Path, settings: str = "", route: Route = lambda number, ports: ports
    ) -> None:
        numbers = range(1, 4)
        quorum_ports = {number: free_port() for number in numbers}
        election_ports = {number: free_port() for number in numbers}
        self.members: list[ZooKeeper] = []
        for number in numbers:
            others = {each: port for each, port in quorum_ports.items() if each != number}
            ports = {**quorum_ports, **route(number, others)}
            voters = "".join(
                f"server.{each}=127.0.0.1:{ports[each]}:{election_ports[each]}\n"
                for each in numbers
            )
            member = ZooKeeper(directory / f"{number}", voters + settings)
            data = member.directory / "data"
            data.mkdir()
            (data / "myid").write_text(f"{number}")
            self.members.append(member)

    def chroot(self) -> str:
        """Return a ``zookeeper.connect`` value with a unique chroot."""
        return _own_path(",".join(member.address for member in self.members))

    def leader(self) -> ZooKeeper:
        """Wait for the ensemble's leader and return it."""
        return wait_for(
            "a leader of the ensemble",
            lambda: next((each for each in self.members if each.mode() == "leader"), None),
        )


@contextmanager
def running_ensemble(directory: Path, **options: Any) -> Iterator[Ensemble]:
    ensemble = Ensemble(directory, **options)
    try:
        for member in ensemble.members:
            member.launch()
        for member in ensemble.members:
            member.await_serving()
        yield ensemble
    finally:
        for member in ensemble.members:
            member.stop()


@contextmanager
def running_zookeeper(directory: Path) -> Iterator[ZooKeeper]:
    server = ZooKeeper(directory).start()
    try:
        yield server
    finally:
        server.stop()
