"""Machines that an operator runs by hand, each with its own loopback address and disks."""

import contextlib
import itertools
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from tests.rehearsal.probe import MECHANISM, Address
from tests.rehearsal.programs import Kafka, Kavka
from tests.rehearsal.site import PATIENCE, Broker, Site, eventually, jaas, properties
from tests.support.broker_process import free_port
from tests.support.fork_server import Forked
from tests.support.zookeeper import ZooKeeper

STEP = 100  # brokers.per.machine.step
HOSTS = [f"127.0.0.{number}" for number in range(21, 41)]


@dataclass
class Machine:
    id: int
    host: str
    directory: Path
    program: Kavka | Kafka
    broker_count: int
    disks: list[Path] = field(default_factory=list)
    process: subprocess.Popen | Forked | None = None

    @property
    def config(self) -> Path:
        return self.directory / "server.properties"

    @property
    def log(self) -> Path:
        return self.directory / "broker.log"

    @property
    def broker_ids(self) -> list[int]:
        return [self.id + STEP * index for index in range(self.broker_count)]

    def log_dirs_of(self, broker_id: int) -> list[Path]:
        if broker_id == self.id:
            return self.disks
        return [disk / ".brokers" / str(broker_id) for disk in self.disks]

    def options_of(self, broker_id: int) -> str:
        """Return the options of a command that acts on one of the machine's stopped brokers."""
        options = f"--config {self.config}"
        if broker_id != self.id:
            log_dirs = ",".join(map(str, self.log_dirs_of(broker_id)))
            options += f" --set broker.id={broker_id} --set log.dirs={log_dirs}"
        return options

    def kill(self) -> None:
        if self.process is None or self.process.poll() is not None:
            return
        parent = psutil.Process(self.process.pid)
        family = [parent, *parent.children(recursive=True)]
        for each in family:
            with contextlib.suppress(psutil.NoSuchProcess):
                each.kill()
        self.process.wait(PATIENCE)
        psutil.wait_procs(family, timeout=5)


def wipe(disk: Path) -> None:
    """Empty a directory, which may be a mount point."""
    for each in disk.iterdir():
        if each.is_dir():
            shutil.rmtree(each)
        else:
            each.unlink()


class Cluster(Site):
    """Three machines with ZooKeeper, or a standalone broker until it is expanded."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.machines: list[Machine] = []
        self.settings: dict[str, str] = {}  # the operator's additions to every file
        self.zookeeper = ZooKeeper(self.directory / "zookeeper")
        self.cleanup.callback(self.zookeeper.stop)
        self.broker_user = "broker"
        self.super_users = ["admin", "broker"]
        self.passwords["broker"] = self.new_password()
        self._volume_bytes = 256 << 20
        self._hosts = iter(HOSTS)
        self._ids = itertools.count(1)
        self._disk_numbers = itertools.count(1)
        listeners = ("replication", "client", "public")
        self._ports = {name: free_port(STEP, 2 * STEP) for name in listeners}
        self._ports |= {"console": free_port(), "registry": free_port()}

    def create(self) -> None:
        if "standalone" in self.features:
            self.add_machine(self.installed, 1)
        else:
            self.use_zookeeper()
            for _ in range(3):
                self.add_machine(self.installed, 2 if "several-brokers" in self.features else 1)
        if self.is_secure:
            self.generate_certificates(self.certs)
            shutil.copy(self.certs / "ca.crt", self.trusted)
        self.create_first_users()
        self.start(*self.machines)

    def use_zookeeper(self) -> None:
        self.zookeeper.start()
        self.settings["zookeeper.connect"] = f"{self.zookeeper.address}/kafka"
        self.settings["default.replication.factor"] = "3"

    def generate_certificates(self, directory: Path) -> None:
        """Create a new CA, and a certificate for all present and future machines."""
        hosts = " ".join(f"--host {each}" for each in HOSTS)
        password = f"--password-file {self.store_password}"
        self.inline(f"certs generate --dir {directory} {hosts} {password}")

    def create_first_users(self) -> None:
        if self.is_secure:
            first = self.machines[0]
            self._write_config(first)
            for user in ("admin", self.broker_user):
                self.local(f"users set {user} --config {first.config} {self.password_option(user)}")

    def add_machine(self, program: Kavka, broker_count: int, broker_id: int = 0) -> Machine:
        """Install a machine at a new address, without starting it."""
        host = next(self._hosts)
        directory = self.directory / host
        machine = Machine(broker_id or next(self._ids), host, directory, program, broker_count)
        self.add_disk(machine)
        self.cleanup.callback(machine.kill)
        self.machines.append(machine)
        return machine

    def add_disk(self, machine: Machine) -> None:
        disk = machine.directory / f"disk-{next(self._disk_numbers)}"
        disk.mkdir(parents=True)
        if "full-volumes" in self.features:
            size = f"size={self._volume_bytes}"
            subprocess.run(["mount", "-t", "tmpfs", "-o", size, "tmpfs", disk], check=True)
            self.cleanup.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
        machine.disks.append(disk)

    def resize_volumes(self, size: int) -> None:
        self._volume_bytes = size
        for disk in self.log_dirs:
            subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)

    def brokers_of(self, machine: Machine) -> list[Broker]:
        def address(listener: str, broker_id: int) -> Address:
            return Address(machine.host, self._ports[listener] + broker_id - machine.id)

        is_clustered = "zookeeper.connect" in self.settings
        return [
            Broker(
                each,
                address("client", each),
                address("public", each),
                address("replication", each) if is_clustered else None,
            )
            for each in machine.broker_ids
        ]

    @property
    def brokers(self) -> list[Broker]:
        running = [each for each in self.machines if each.process]
        return [broker for machine in running for broker in self.brokers_of(machine)]

    @property
    def consoles(self) -> list[Address]:
        return [Address(each.host, self._ports["console"]) for each in self.machines]

    @property
    def registries(self) -> list[Address]:
        return [Address(each.host, self._ports["registry"]) for each in self.machines]

    @property
    def log_dirs(self) -> list[Path]:
        return [disk for machine in self.machines for disk in machine.disks]

    @property
    def log_files(self) -> list[Path]:
        return sorted(self.directory.glob("*/broker.log"))

    def _write_config(self, machine: Machine) -> None:
        address = {name: Address(machine.host, port) for name, port in self._ports.items()}
        protocol = self.listener
        settings = {
            "broker.id": machine.id,
            "host.name": machine.host,
            "listeners": f"{protocol}://{address['client']}",
            "management.listener": address["console"],
            "log.dirs": ",".join(map(str, machine.disks)),
        }
        if "zookeeper.connect" in self.settings:
            settings |= {
                "listeners": f"REPLICATION://{address['replication']},{settings['listeners']}",
                "listener.security.protocol.map": f"REPLICATION:{protocol},{protocol}:{protocol}",
                "inter.broker.listener.name": "REPLICATION",
            }
        if machine.broker_count > 1:
            settings["brokers.per.machine"] = machine.broker_count
        if "schemas" in self.features:
            settings["schema.registry.listener"] = address["registry"]
        tls = ""
        if self.is_secure:
            settings |= self._security_settings(machine)
            tls = (self.certs / "server.tls.properties").read_text()
        machine.config.write_text(tls + properties(settings | self.file_settings() | self.settings))

    def _security_settings(self, machine: Machine) -> dict[str, str]:
        login = jaas(self.broker_user, self.passwords[self.broker_user])
        settings = {
            "sasl.mechanism.inter.broker.protocol": MECHANISM,
            "listener.name.replication.scram-sha-512.sasl.jaas.config": login,
            "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
            "super.users": ";".join(f"User:{each}" for each in self.super_users),
        }
        if isinstance(machine.program, Kafka):
            settings |= {
                "authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer",
                "sasl.enabled.mechanisms": MECHANISM,
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": login,
            }
        return settings

    def start(self, *machines: Machine) -> None:
        """Start machines with the current settings, and wait until the cluster is in sync."""
        self.launch(*machines)
        self.await_in_sync()

    def launch(self, *machines: Machine) -> None:
        """Start machines with the current settings, without waiting."""
        for machine in machines:
            self._write_config(machine)
            with machine.log.open("a") as log:
                machine.process = machine.program.serve(machine.config, log)

    def assert_in_sync(self) -> None:
        for machine in self.machines:
            if machine.process and machine.process.poll() is not None:
                last_lines = machine.log.read_text().splitlines()[-3:]
                raise RuntimeError(f"machine {machine.id} has exited: {last_lines}")
        super().assert_in_sync()

    def stop(self, *machines: Machine) -> None:
        """Stop machines. If an interruption is due, kill them instead."""
        is_killed = self.take_interruption()
        self.has_killed |= is_killed
        for machine in machines:
            if is_killed:
                machine.kill()
                self.was_interrupted = True
            else:
                machine.process.send_signal(signal.SIGTERM)
        for machine in machines:
            status = machine.process.wait(PATIENCE)
            if machine.process.stdout:
                machine.process.stdout.close()
            machine.process = None
            if not is_killed and isinstance(machine.program, Kavka):
                assert status == 0, f"machine {machine.id} stopped with status {status}"
        # A killed broker's console ends a moment later. A service manager would wait for it.
        for machine in machines:
            eventually(lambda host=machine.host: self._bind_console_port(host))

    def _bind_console_port(self, host: str) -> None:
        socket.create_server((host, self._ports["console"])).close()

    def rolling(self) -> Iterator[Machine]:
        """Restart one machine at a time, and yield each while it is stopped."""
        for machine in self.random.sample(self.machines, len(self.machines)):
            self.stop(machine)
            yield machine
            self.start(machine)

    def upgrade(self) -> None:
        self.installed = self.program
        for machine in self.rolling():
            machine.program = self.program

    def restart(self) -> None:
        for _ in self.rolling():
            pass
