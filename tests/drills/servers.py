"""The server processes of a drill, each on its own host and with default timeouts."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from kavka.management.instances.zookeeper import java_command
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from tests import java
from tests.drills.network import Host
from tests.support.broker_process import wait_for
from tests.support.kafka_process import format_storage, server_command
from tests.support.wire import WireClient

KAVKA = str(Path(sys.executable).with_name("kavka"))
PORT = 9092
PER_MACHINE = "brokers.per.machine"
STEP = 100
_ZOOKEEPER_PORT = 2181


class Process:
    """A program that can be started repeatedly. Signals reach its child processes too."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        self.directory = directory
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def run(self, command: Sequence[str]) -> None:
        assert not self.is_running
        with (self.directory / "output.log").open("ab") as log:
            self._process = subprocess.Popen(
                # The process must not outlive a drill that is killed.
                ["setpriv", "--pdeathsig", "KILL", *command],
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # In a new session, Linux would give it a full CPU share despite `nice`.
                process_group=0,
            )

    def log(self) -> str:
        return (self.directory / "output.log").read_text(errors="replace")

    def pause(self) -> None:
        self.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Shut the process down gracefully."""
        assert self._process is not None
        self._process.terminate()
        wait_for(f"{self.directory.name} to stop", lambda: not self.is_running, 60)
        self.kill()

    def kill(self) -> None:
        if self._process is not None:
            self.send_signal(signal.SIGKILL)
            self._process.wait()
            self._process = None

    def send_signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        with contextlib.suppress(ProcessLookupError):  # it has exited by itself
            os.killpg(self._process.pid, number)


class ZooKeeper(Process):
    """A member of an ensemble, with the timeouts of ZooKeeper's sample configuration."""

    def __init__(self, directory: Path, host: Host, ensemble: Sequence[Host]) -> None:
        super().__init__(directory)
        self.host = host
        self.address = f"{host.address}:{_ZOOKEEPER_PORT}"
        self.data = directory / "version-2"
        (directory / "myid").write_text(str(ensemble.index(host) + 1))
        settings = {
            "tickTime": "2000",
            "initLimit": "10",
            "syncLimit": "5",
            "dataDir": str(directory),
            "clientPort": str(_ZOOKEEPER_PORT),
            "admin.enableServer": "false",
            **{f"server.{n}": f"{each.address}:2888:3888" for n, each in enumerate(ensemble, 1)},
        }
        _write_properties(directory / "zoo.cfg", settings)

    def launch(self) -> None:
        self.run(self.host.command(*java_command(os.environ), "zoo.cfg"))

    def mode(self) -> str:
        """Return ``leader`` or ``follower``, or "" if the server is not serving."""
        address = (self.host.address, _ZOOKEEPER_PORT)
        with contextlib.suppress(OSError), socket.create_connection(address, 1.0) as connection:
            connection.sendall(b"srvr")
            if found := re.search(r"^Mode: (\w+)", connection.makefile().read(), re.MULTILINE):
                return found[1]
        return ""


class Broker(Process):
    """A Kavka service with the listeners and settings that the manual gives for production."""

    def __init__(self, directory: Path, host: Host, broker_id: int) -> None:
        super().__init__(directory)
        self.host = host
        self.id = broker_id
        self.bootstrap = f"{host.address}:{PORT}"
        self.program = KAVKA
        self.log_dirs = [directory / "data"]
        self.settings = {
            "broker.id": str(broker_id),
            "listeners": f"REPLICATION://{host.address}:9091,PLAINTEXT://{self.bootstrap}",
            "listener.security.protocol.map": "REPLICATION:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "inter.broker.listener.name": "REPLICATION",
            "min.insync.replicas": "2",
        }

    @property
    def ids(self) -> list[int]:
        """The brokers that the service runs."""
        return [self.id + STEP * n for n in range(int(self.settings.get(PER_MACHINE, "1")))]

    @property
    def all_log_dirs(self) -> list[Path]:
        further = (each / f".brokers/{id_}" for each in self.log_dirs for id_ in self.ids[1:])
        return [*self.log_dirs, *further]

    def is_in_sync(self) -> bool:
        """Return the verdict of the console's probe."""
        probe = self.host.command("curl", "-sf", "-m", "30", "http://127.0.0.1:9999/readyz/in-sync")
        return subprocess.run(probe, capture_output=True).returncode == 0

    def launch(self) -> None:
        """Start the broker without waiting for it."""
        self.run(self.host.command(self.program, "serve", "--config", self._write_settings()))

    def recover(self) -> None:
        """Run ``kavka cluster recover`` on this broker's host."""
        command = (self.program, "cluster", "recover", "--brokers", "1,2,3")
        subprocess.run(self.host.command(*command, "--config", self._write_settings()), check=True)

    def metadata(self, topics: Sequence[str] | None = None) -> MetadataResponse | None:
        """Return this broker's metadata, or None if it does not respond within a second."""
        request = MetadataRequest(allow_auto_topic_creation=False, topics=_requested(topics))
        with contextlib.suppress(OSError), self.connect(timeout=1) as client:
            return client.call(request, MetadataResponse, 7)
        return None

    def connect(self, timeout: float = 30) -> WireClient:
        return WireClient(PORT, host=self.host.address, timeout=timeout)

    def controller_id(self) -> int:
        metadata = self.metadata([])
        return -1 if metadata is None else metadata.controller_id

    def _write_settings(self) -> str:
        path = self.directory / "server.properties"
        _write_properties(path, {**self.settings, "log.dirs": ",".join(map(str, self.log_dirs))})
        return str(path)


class KafkaBroker(Broker):
    """An Apache Kafka node that is both a broker and a KRaft controller."""

    def __init__(self, directory: Path, host: Host, quorum: Sequence[Host]) -> None:
        super().__init__(directory, host, quorum.index(host) + 1)
        voters = (f"{n}@{each.address}:9093" for n, each in enumerate(quorum, 1))
        self.settings["listeners"] += f",CONTROLLER://{host.address}:9093"
        self.settings["listener.security.protocol.map"] += ",CONTROLLER:PLAINTEXT"
        self.settings |= {
            "process.roles": "broker,controller",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(voters),
        }

    def launch(self) -> None:
        release = java.RELEASES[0]
        config = Path(self._write_settings())
        if not self.log_dirs[0].exists():
            # A shared JVM would stay in the drill's network, where later tests cannot use it.
            format_storage(release, config, alone=True)
        flags = (*java.JVM_FLAGS, "-Xmx1g")  # the heap of kafka-server-start.sh
        self.run(self.host.command(*server_command(release, config, flags)))

    def controller_id(self) -> int:
        # With KRaft, a Metadata response names a random broker as the controller.
        state = self.log_dirs[0] / "__cluster_metadata-0/quorum-state"
        return int(json.loads(state.read_text())["leaderId"])


def _requested(topics: Sequence[str] | None) -> list[MetadataRequestTopic] | None:
    return None if topics is None else [MetadataRequestTopic(name=name) for name in topics]


def _write_properties(path: Path, settings: Mapping[str, str]) -> None:
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
