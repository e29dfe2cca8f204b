"""TLS and SASL for test brokers: a throwaway CA, users, and matching client settings."""

import atexit
import os
import ssl
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from kavka.runtime.clock import real_wall_ms

PLAINTEXT: Final = "PLAINTEXT"
PROTOCOLS: Final = (PLAINTEXT, "SSL", "SASL_PLAINTEXT", "SASL_SSL")
OAUTHBEARER: Final = "OAUTHBEARER"
USERS: Final = {"alice": "alice-secret", "bob": "bob-secret"}
USERS_VARIABLE: Final = "KAVKA_FIXTURE_USERS"  # passes ``users`` to a child process, as JSON
LIBRARIES: Final = ("confluent-kafka", "aiokafka", "kafka-python", "java")

ELSEWHERE: Final = "ELSEWHERE"
"""The listener for clients on another network, such as containers."""

_MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", OAUTHBEARER)
_HOSTS: Final = ("localhost", "127.0.0.1")
_VALID_DAYS: Final = 7305  # a test may advance the clock by years


class Certificates(NamedTuple):
    """A CA certificate, and a broker's key and certificate, in PEM format."""

    authority: str
    key: str
    certificate: str


@lru_cache(maxsize=8)
def certificates(also_at: str) -> Certificates:
    """Return a CA and a broker certificate that is valid for localhost and the host ``also_at``.

    The certificates are generated only once per process.
    """
    from datetime import UTC, datetime

    from kavka.security.tls.generate import (
        CertificateGenerator,
        CertificateSubject,
        certificate_pem,
        key_pem,
    )

    hosts = (*_HOSTS, also_at) if also_at else _HOSTS
    # OpenSSL checks the validity period against the real date, even if the test has frozen time.
    maker = CertificateGenerator(
        datetime.fromtimestamp(real_wall_ms() // 1000, UTC), _VALID_DAYS, os.urandom
    )
    authority = maker.authority("Kavka test", elliptic=True)
    issued = maker.issue(authority, CertificateSubject("localhost", hosts), elliptic=True)
    return Certificates(
        certificate_pem(authority.certificate).decode(),
        key_pem(issued.key).decode(),
        certificate_pem(issued.certificate).decode(),
    )


@cache
def authority_file(authority: str) -> str:
    """Return the path of a file with this CA certificate, which lasts until the process exits."""
    import tempfile

    from kavka.runtime.atomic_file import write_file

    path = os.path.join(tempfile.gettempdir(), f"kavka-ca-{os.urandom(8).hex()}.pem")
    write_file(Path(path), authority.encode("ascii"))
    Path(path).chmod(0o644)  # a container that mounts it may run as another user
    atexit.register(_remove, path, os.getpid())
    return path


def _remove(path: str, owner: int) -> None:
    if os.getpid() == owner:  # a forked child inherits the exit handlers
        with suppress(OSError):
            Path(path).unlink()


def parse_mechanisms(protocol: str, mechanisms: str | Iterable[str]) -> tuple[str, ...]:
    """Return the SASL mechanisms in a list or in comma-separated text. Raises ValueError."""
    given = mechanisms.split(",") if isinstance(mechanisms, str) else mechanisms
    names = tuple(dict.fromkeys(each.strip() for each in given))
    for name in names:
        if name not in _MECHANISMS:
            raise ValueError(f"mechanisms must be among {', '.join(_MECHANISMS)}, not {name!r}")
    if names and not protocol.startswith("SASL"):
        raise ValueError(f"mechanisms need security SASL_PLAINTEXT or SASL_SSL, not {protocol}")
    return names


def broker_settings(
    protocol: str,
    users: Mapping[str, str],
    port: str = "0",
    also_at: str = "",
    mechanisms: Sequence[str] = (),
) -> dict[str, str]:
    """Return the listener and security settings for ``protocol``. Raises ValueError."""
    if protocol not in PROTOCOLS:
        raise ValueError(f"security must be one of {', '.join(PROTOCOLS)}, not {protocol!r}")
    settings = {"listeners": f"{protocol}://127.0.0.1:{port}"}
    if also_at:
        settings["advertised.listeners"] = f"{settings['listeners']},{ELSEWHERE}://{also_at}:0"
        settings["listeners"] += f",{ELSEWHERE}://0.0.0.0:0"
        settings["listener.security.protocol.map"] = f"{protocol}:{protocol},{ELSEWHERE}:{protocol}"
        settings["inter.broker.listener.name"] = protocol
    if protocol.endswith("SSL"):
        generated = certificates(also_at)
        settings["ssl.keystore.key"] = generated.key
        settings["ssl.keystore.certificate.chain"] = generated.certificate
    if protocol.startswith("SASL") and (not mechanisms or "PLAIN" in mechanisms):
        settings.update(sasl_settings(protocol, users, also_at))
    if mechanisms:
        settings["sasl.enabled.mechanisms"] = ",".join(mechanisms)
    return settings


def sasl_settings(protocol: str, users: Mapping[str, str], also_at: str) -> dict[str, str]:
    """Return the JAAS settings that let ``users`` authenticate with SASL/PLAIN."""
    from kavka.config import jaas

    options = {f"user_{name}": password for name, password in users.items()}
    entry = jaas.render(jaas.JaasEntry(jaas.LOGIN_MODULES["PLAIN"], "required", options))
    return {
        f"listener.name.{listener.lower()}.plain.sasl.jaas.config": entry
        for listener in ((protocol, ELSEWHERE) if also_at else (protocol,))
    }


class ConnectionInfo(NamedTuple):
    """The addresses, protocol and credentials that clients need to connect."""

    servers: str
    protocol: str = PLAINTEXT
    users: Mapping[str, str] = {}
    authority: str | None = None  # the CA certificate, in PEM format
    also_at: str | None = None  # host:port for clients on another network
    mechanism: str = "PLAIN"
    token_url: str | None = None

    def to_json(self) -> dict[str, object]:
        """Return the fields that ``kavka serve --ephemeral`` prints."""
        fields: dict[str, object] = {"bootstrap_servers": self.servers}
        if self.protocol != PLAINTEXT:
            fields["security_protocol"] = self.protocol
        if self.protocol.startswith("SASL"):
            fields["users"] = dict(self.users)
        if self.authority is not None:
            fields["ca"] = self.authority
        if self.also_at is not None:
            fields["also_at"] = self.also_at
        if self.token_url is not None:
            fields["token_url"] = self.token_url
        return fields

    def client_config(self, library: str, user: str | None) -> dict[str, Any]:
        """Return the settings for a client library; see :meth:`Kavka.client_config`."""
        if library not in LIBRARIES:
            raise ValueError(f"library must be one of {', '.join(LIBRARIES)}, not {library!r}")
        name, password = self._credentials(user)
        if library in ("confluent-kafka", "java"):
            return self._properties(library == "java", name, password)
        config: dict[str, Any] = {"bootstrap_servers": self.servers}
        if self.protocol != PLAINTEXT:
            config["security_protocol"] = self.protocol
        if self.authority is not None:
            config["ssl_context"] = ssl.create_default_context(cadata=self.authority)
        if self.protocol.startswith("SASL"):
            config["sasl_mechanism"] = self.mechanism
        if name:
            config["sasl_plain_username"] = name
            config["sasl_plain_password"] = password
        return config

    def _properties(self, java: bool, name: str, password: str) -> dict[str, Any]:
        config = {"bootstrap.servers": self.servers}
        if self.protocol != PLAINTEXT:
            config["security.protocol"] = self.protocol
        if self.authority is not None and java:
            config["ssl.truststore.type"] = "PEM"
            config["ssl.truststore.certificates"] = self.authority
        elif self.authority is not None:
            config["ssl.ca.pem"] = self.authority
        if self.protocol.startswith("SASL"):
            config["sasl.mechanism"] = self.mechanism
        if name and java:
            from kavka.config import jaas

            login = f'username="{_quoted(name)}" password="{_quoted(password)}"'
            config["sasl.jaas.config"] = f"{jaas.LOGIN_MODULES[self.mechanism]} required {login};"
        elif name:
            config["sasl.username"] = name
            config["sasl.password"] = password
        return config

    def _credentials(self, user: str | None) -> tuple[str, str]:
        if not self.protocol.startswith("SASL"):
            return "", ""
        if self.mechanism == OAUTHBEARER:
            if user is not None:
                raise ValueError("user does not apply to OAUTHBEARER, whose token names the user")
            return "", ""
        name = next(iter(self.users)) if user is None else user
        if name not in self.users:
            raise ValueError(f"unknown user {name!r}; the users are {', '.join(self.users)}")
        return name, self.users[name]


def _quoted(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\r", "\\r")
