"""A probed broker with an authorizer and a running console, and connections to it."""

import json
import socket
import time
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from bench.brokers import BrokerFactory, Kavka
from bench.measure import cpu_seconds, sleep_count, until
from bench.wire import Client
from kavka.broker.security.authorization import Operation, Resource
from tests.support import secured
from tests.support.acl_requests import PREFIXED, grant
from tests.support.broker_process import free_port

PREFIX: Final = "app-"  # of the names that the ordinary user may use
TIMEOUT: Final = 600.0  # seconds
_QUIET_SECONDS: Final = 0.5
_QUIET_LOAD: Final = 0.04  # of a core
_QUIET_CPU_PER_SLEEP: Final = 0.0005  # seconds


class Reading(NamedTuple):
    """The probe's results since its previous reading, in seconds of CPU time."""

    pause: float  # the longest
    stack: str  # of that pause, if it was sampled
    cpu: float  # of all threads, without garbage collections
    collection: float  # the longest


class Site:
    """The broker. ``client`` is an ordinary user with prefixed ACLs, and ``admin`` a super user."""

    client: Client
    admin: Client

    def __init__(self, make: BrokerFactory) -> None:
        self._console = f"127.0.0.1:{free_port()}"
        self._sasl = f"127.0.0.1:{free_port()}"
        self._clients: list[Client] = []
        broker = make(secured.settings([]))
        assert isinstance(broker, Kavka)
        self.broker = broker
        broker.settings |= {
            "listeners": f"PLAINTEXT://{broker.bootstrap},SASL_PLAINTEXT://{self._sasl}",
            "management.listener": self._console,
            "management.metrics.open": "true",
        }
        self._probe = str(broker.directory / "probe")
        broker.program = ("-P", str(Path(__file__).with_name("probe.py")), self._probe)

    def start(self) -> None:
        """Start the broker and its console for the first time."""
        self._launch()
        resources = (Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID)
        permissions = [(resource, PREFIX, Operation.ALL) for resource in resources]
        grant(self.admin, "ANONYMOUS", permissions, pattern=PREFIXED)
        self.scrape()

    def restart(self, settings: Mapping[str, str]) -> None:
        """Stop the broker cleanly, and start it with further settings."""
        self.broker.stop()
        self.broker.settings.update(settings)
        self._launch()

    def _launch(self) -> None:
        self.broker.start()
        self.client = self.connect()
        self.admin = self.connect(self._sasl)
        secured.log_in(self.admin, secured.ADMIN)

    def close(self) -> None:
        """Kill the broker and delete its data."""
        self.broker.remove()
        for client in self._clients:
            client.socket.close()

    def connect(self, address: str = "", source: str | None = None) -> Client:
        """Open a connection, by default as the ordinary user."""
        client = Client(address or self.broker.bootstrap, timeout=TIMEOUT, source=source)
        self._clients.append(client)
        return client

    def start_console(self) -> None:
        """Start the console, which then samples the broker every minute."""
        self._get("/login")

    def scrape(self) -> None:
        """Read all metrics, which makes the console sample the broker now."""
        self._get("/metrics")

    def _get(self, path: str) -> None:
        with urllib.request.urlopen(f"http://{self._console}{path}", timeout=TIMEOUT) as response:
            response.read()

    def settle(self) -> None:
        """Wait until the broker has finished its background work."""
        pid = self.broker.pid

        def is_quiet() -> bool:
            cpu_before = cpu_seconds(pid)
            sleeps_before = sleep_count(pid)
            time.sleep(_QUIET_SECONDS)  # the period over which the load is measured
            cpu = cpu_seconds(pid) - cpu_before
            # On a busy machine, a broker with work may also get little CPU, but it rarely sleeps.
            sleeps_often = cpu < (sleep_count(pid) - sleeps_before) * _QUIET_CPU_PER_SLEEP
            return sleeps_often and cpu < _QUIET_SECONDS * _QUIET_LOAD

        until(is_quiet, TIMEOUT)

    def read(self, *, collect: bool = False) -> Reading:
        """Read and reset the probe, after a full garbage collection if ``collect``."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(self._probe)
            connection.sendall(b"collect\n" if collect else b"\n")
            with connection.makefile() as response:
                return Reading(**json.load(response))
