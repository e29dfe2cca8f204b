"""Brokers that ``kavka instance`` runs."""

import shlex
import shutil
import signal
import subprocess
from pathlib import Path

from kavka.management.instances.process import find
from tests.rehearsal.probe import Address
from tests.rehearsal.programs import finish, output_of
from tests.rehearsal.site import PUBLIC, SETTINGS, Broker, Site, properties
from tests.support.broker_process import free_port, wait_for

BROKERS_MAX = 4
_HOST = "127.0.0.1"
_NAME = "rehearsal"
# Distances from a broker's client port.
_REPLICATION, _CONSOLE, _ZOOKEEPER, _PUBLIC = 100, 200, 300, 50


class Instance(Site):
    """An instance of three brokers, or of one until it is extended."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._home = self.directory / "instances"
        self._files = self._home / _NAME
        self._count = 1 if "standalone" in self.features else 3
        distances = (0, _REPLICATION, _CONSOLE, _ZOOKEEPER, _PUBLIC)
        self._port = free_port(*(each + n for each in distances for n in range(BROKERS_MAX)))
        self.certs = self._files / "certs"

    def instance(self, verb: str, options: str) -> None:
        output_of(finish(self._launch(verb, options)))

    def _launch(self, verb: str, options: str = "") -> subprocess.Popen[str]:
        line = f"instance {verb} {_NAME} --home {self._home} {options}"
        return self.installed.launch(shlex.split(line))

    def upgrade(self) -> None:
        """Replace the supervisor, as ``docs/upgrade.md#instances`` says."""
        self.installed = self.program
        self.instance("freeze", "")
        supervisor = self._launch("run")
        pid_file = self._files / "supervisor.pid"

        def has_taken_over() -> bool:
            process = find(pid_file)
            return process is not None and process.pid == supervisor.pid

        wait_for("the new supervisor", has_taken_over)
        supervisor.send_signal(signal.SIGINT)
        output_of(finish(supervisor))
        self.instance("unfreeze", "")

    def create(self) -> None:
        settings = self.file_settings()
        options = f"--brokers {self._count} --port {self._port}"
        options += f" --flavour {settings.pop('instance.flavour', 'none')}"
        options += f" --capacity-policy {settings.pop('capacity.policy', 'produce_reject')}"
        options += "".join(f" --set '{name}={value}'" for name, value in SETTINGS.items())
        if self.is_secure:
            options += f" --user admin {self.password_option('admin')}"
        self.cleanup.callback(self._delete)
        self.instance("create", options)
        if self.is_secure:
            shutil.copy(self.certs / "ca.crt", self.trusted)
        if edits := {name: value for name, value in settings.items() if name not in SETTINGS}:
            for path in self._files.glob("broker-*.properties"):
                path.write_text(path.read_text() + properties(edits))
            self.instance("restart", "")

    def _delete(self) -> None:
        """End all processes, including the supervisor, and keep the brokers' logs."""
        for path in self.log_files:
            shutil.copy(path, self.directory)
        if self._files.exists():
            self.instance("delete", f"--confirm {_NAME}")

    def extend(self, count: int) -> None:
        new = [self._broker(index) for index in range(self._count, count)]
        options = f"--brokers {count}"
        for broker in new:
            if PUBLIC in self.listeners_of(broker):
                options += f" --public-address {broker.public}"
        self.instance("extend", options)
        self._count = count
        self.await_in_sync()
        self.welcome(new)

    def _broker(self, index: int) -> Broker:
        port = self._port + index
        return Broker(index + 1, Address(_HOST, port), Address(_HOST, port + _PUBLIC))

    @property
    def brokers(self) -> list[Broker]:
        return [self._broker(index) for index in range(self._count)]

    @property
    def consoles(self) -> list[Address]:
        return [Address(_HOST, each.address.port + _CONSOLE) for each in self.brokers]

    @property
    def log_dirs(self) -> list[Path]:
        return [self._files / f"broker-{each.id}" for each in self.brokers]

    @property
    def log_files(self) -> list[Path]:
        return sorted(self._files.glob("broker-*.log"))
