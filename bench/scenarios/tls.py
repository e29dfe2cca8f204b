"""TLS and SASL: broker CPU per MB and per connection with TLS 1.3, versus plaintext and TLS 1.2."""

import ssl
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from bench.brokers import Kavka
from bench.byte_costs import lowest_costs
from bench.compiled_checks import compile_checks
from bench.handshakes import connect_often
from bench.measure import cpu_seconds
from bench.run import Run
from bench.table import OURS
from bench.wire import Client
from tests.support import secured
from tests.support.broker_process import free_port
from tests.support.tls_broker import generate, values

KB: Final = 1 << 10
USER: Final = "bench"
SIZES: Final = {"16 KB": 16 * KB, "64 KB": 64 * KB, "1 MB": 1_000_000}
CONNECTIONS: Final = 200
CIPHER: Final = "AES-256-GCM alone: CPU ms per MB"
TLS_RECORD: Final = 16 * KB
VERSIONS: Final = {"TLS 1.2": ssl.TLSVersion.TLSv1_2, "TLS 1.3": ssl.TLSVersion.TLSv1_3}
LOGINS: Final = (
    ("connection, X25519", "X25519", False),
    ("connection, P-384", "P-384", False),
    ("connection with SASL, X25519", "X25519", True),
)


class _Secured:
    """A broker with one listener for each security protocol."""

    def __init__(self, directory: Path) -> None:
        self._ports = {
            protocol: free_port() for protocol in ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
        }
        listeners = ",".join(
            f"{protocol}://127.0.0.1:{port}" for protocol, port in self._ports.items()
        )
        config = directory / "server.properties"
        config.write_text(f"listeners={listeners}\n")
        certs = directory / "certs"
        generate(certs, "--config", str(config))
        self._authority = str(certs / "ca.crt")
        users = secured.jaas([USER])
        self.broker = Kavka(
            {
                "listeners": listeners,
                **values(certs / "server.tls.properties"),
                "sasl.enabled.mechanisms": "PLAIN",
                "listener.name.sasl_plaintext.plain.sasl.jaas.config": users,
                "listener.name.sasl_ssl.plain.sasl.jaas.config": users,
            }
        )
        self.broker.bootstrap = f"127.0.0.1:{self._ports['PLAINTEXT']}"

    def connect(self, version: str = "", *, user: bool = False) -> Client:
        """Connect with TLS ``version`` (plaintext if empty), and with SASL PLAIN if ``user``."""
        return self.connector(version, user=user)()

    def connector(self, version: str, *, user: bool) -> Callable[[], Client]:
        """Return :meth:`connect` as a function that another process can call."""
        protocol = f"{'SASL_' * user}{'SSL' if version else 'PLAINTEXT'}"
        return partial(_connect, self._ports[protocol], self._authority, version, user)


def _connect(port: int, authority: str, version: str, user: bool) -> Client:
    client = Client(f"127.0.0.1:{port}")
    if version:
        context = ssl.create_default_context(cafile=authority)
        context.minimum_version = context.maximum_version = VERSIONS[version]
        client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
    if user:
        secured.log_in(client, USER)
    return client


def run(run: Run) -> None:
    with tempfile.TemporaryDirectory() as directory:
        server = _Secured(Path(directory))
        try:
            server.broker.start()
            compile_checks(server.broker)
            for number in range(run.rounds + 1):
                print(f"  round {number} of {run.rounds}", flush=True)
                _round(run, server, number == 0)
        finally:
            server.broker.remove()


def _round(run: Run, server: _Secured, warm_up: bool) -> None:
    def add(what: str, value: float, name: str = OURS) -> None:
        if not warm_up:
            run.results.add(what, name, value)

    pid = server.broker.pid
    for version in ("", *VERSIONS):
        column = {"": "plaintext", "TLS 1.3": OURS}.get(version, version)
        with server.connect(version) as client:
            costs = {
                label: lowest_costs(server.broker, client, size, run.options.scale)
                for label, size in SIZES.items()
            }
        for label, cost in costs.items():
            add(f"produce {label}: CPU ms per MB", cost.produce, column)
        add("consume 1 MB: CPU ms per MB", costs["1 MB"].consume, column)
        for what, group, user in LOGINS:
            cpu = cpu_seconds(pid)
            connect_often(server.connector(version, user=user), CONNECTIONS, group)
            cpu = cpu_seconds(pid) - cpu
            add(f"{what}: CPU ms each", cpu * 1e3 / CONNECTIONS, column)
    add(CIPHER, cipher_ms())


def cipher_ms() -> float:
    """Return the CPU ms to encrypt 1 MB in TLS-sized records, with the broker's library."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    cipher, record, nonce = AESGCM(bytes(32)), bytes(TLS_RECORD), bytes(12)
    rounds = 4000
    began = time.process_time()
    for _ in range(rounds):
        cipher.encrypt(nonce, record, None)
    return (time.process_time() - began) * 1e3 / (rounds * TLS_RECORD / 1e6)
