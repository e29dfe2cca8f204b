"""Machines with a restricted listener, for tests of the rules that a cluster must keep."""

import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from kavka.protocol.messages import k32_describe_configs as k32
from tests.support.broker_process import BrokerProcess, free_port
from tests.support.cli import kavka, run
from tests.support.secured import jaas, log_in
from tests.support.tls_broker import generate, values
from tests.support.wire import WireClient

USERS = ("alice", "bob", "carol")
LIST = "listener.name.partners.allowed.principals"
COUNT = "brokers.per.machine"
STEP = 100
_PROTOCOLS = "PLAINTEXT:PLAINTEXT,PARTNERS:SASL_PLAINTEXT,SSL:SSL,OLD:PLAINTEXT,INNER:PLAINTEXT"


class Machine(BrokerProcess):
    """A ``kavka serve``."""

    def __init__(self, directory: Path, broker_id: int, settings: dict[str, str]) -> None:
        self.id = broker_id
        names = ("PLAINTEXT", "PARTNERS", "SSL", "OLD", "INNER", "PUBLIC_PLAIN")
        self.ports = {name: free_port(STEP) for name in names}
        own = {
            "broker.id": str(broker_id),
            "broker.machine": f"machine-{broker_id}",
            "listener.security.protocol.map": _PROTOCOLS,
            "listener.name.partners.plain.sasl.jaas.config": jaas(USERS),
            "management.listener": f"127.0.0.1:{free_port()}",
        }
        super().__init__(directory / f"data-{broker_id}", own | settings)
        self.listen("PLAINTEXT", "PARTNERS")

    def listen(self, *names: str) -> "Machine":
        """Set the listeners for the next start."""
        self.settings["listeners"] = ",".join(f"{n}://127.0.0.1:{self.ports[n]}" for n in names)
        return self

    def arguments(self) -> list[str]:
        return [f"--set={name}={value}" for name, value in self.settings.items()]

    def launch(self) -> None:
        self.fork_console = COUNT not in self.settings
        super().launch()

    def restart(self, settings: dict[str, str] | None = None) -> None:
        assert self.stop() == 0
        self.settings.update(settings or {})
        self.start()

    def command(self, line: str) -> str:
        """Run a command that must succeed, and return its output."""
        if line.startswith(("listeners", "certs")):
            done = run(*line.split(), "--console", self.console)
        else:
            done = kavka(self, line)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def offsets(self) -> range:
        """Return what each broker of the machine adds to the id and the ports."""
        return range(0, int(self.settings.get(COUNT, "1")) * STEP, STEP)

    def public_addresses(self) -> str:
        port = self.ports["PUBLIC_PLAIN"]
        return " ".join(f"--address {self.id + n}=127.0.0.1:{port + n}" for n in self.offsets())

    def admitted(self, offset: int = 0) -> list[str]:
        """Return the users who may use the listener PARTNERS."""
        return [user for user in USERS if self.serves("PARTNERS", offset, user)]

    def serves(self, listener: str, offset: int = 0, user: str | None = None) -> bool:
        resource = k32.DescribeConfigsResource(resource_type=4, resource_name="")
        request = k32.DescribeConfigsRequest(resources=[resource])
        try:
            with WireClient(self.ports[listener] + offset) as wire:
                if user is not None:
                    log_in(wire, user)
                return wire.call(request, k32.DescribeConfigsResponse, 1).results[0].error_code == 0
        except ConnectionError, EOFError:
            return False


class Certificates:
    """An old certificate for the brokers' files, and a new one to upload. Commands trust both."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        old = directory / "old"
        self._new = directory / "new"
        for each in (old, self._new):
            generate(each, "--host", "127.0.0.1")
        both = directory / "both.crt"
        both.write_text((old / "ca.crt").read_text() + (self._new / "ca.crt").read_text())
        monkeypatch.setenv("KAVKA_CA_FILE", str(both))
        self.settings = values(old / "server.tls.properties")

    def replace(self, machine: Machine) -> None:
        password = self._new / "password"
        password.write_text(values(self._new / "server.tls.properties")["ssl.keystore.password"])
        store = self._new / "server.keystore.jks"
        machine.command(f"certs replace --key-store {store} --password-file {password}")

    def require_new(self, port: int) -> None:
        ssl.get_server_certificate(("127.0.0.1", port), ca_certs=str(self._new / "ca.crt"))


@contextmanager
def machines(directory: Path, settings: dict[str, str]) -> Iterator[Callable[[], Machine]]:
    """Yield a function that creates the next machine. All are stopped at the end."""
    created: list[Machine] = []
    ids = count(1)

    def create() -> Machine:
        created.append(Machine(directory, next(ids), settings))
        return created[-1]

    try:
        yield create
    finally:
        for each in created:
            if each.process is not None:
                each.stop()
