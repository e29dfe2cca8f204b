"""TLS and SASL for test brokers: a throwaway CA, users, and matching client settings."""

import ssl
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

from kavka.config import jaas
from kavka.runtime.clock import real_wall_ms

PLAINTEXT: Final = "PLAINTEXT"
PROTOCOLS: Final = (PLAINTEXT, "SSL", "SASL_PLAINTEXT", "SASL_SSL")
USERS: Final = {"alice": "alice-secret", "bob": "bob-secret"}
LIBRARIES: Final = ("confluent-kafka", "aiokafka", "kafka-python", "java")

ELSEWHERE: Final = "ELSEWHERE"
"""The listener for clients on another network, such as containers."""

_HOSTS: Final = ("localhost", "127.0.0.1")
_VALID_DAYS: Final = 7305  # a test may advance the clock by years
_PLAIN: Final = "org.apache.kafka.common.security.plain.PlainLoginModule required"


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
    import os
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


def broker_settings(
    protocol: str, users: Mapping[str, str], port: str = "0", also_at: str = ""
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
    if protocol.startswith("SASL"):
        settings.update(sasl_settings(protocol, users, also_at))
    return settings


def sasl_settings(protocol: str, users: Mapping[str, str], also_at: str) -> dict[str, str]:
    """Return the JAAS settings that let ``users`` authenticate with SASL/PLAIN."""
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
        if name:
            config["sasl_mechanism"] = "PLAIN"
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
        if name:
            config["sasl.mechanism"] = "PLAIN"
        if name and java:
            login = f'username="{_quoted(name)}" password="{_quoted(password)}"'
            config["sasl.jaas.config"] = f"{_PLAIN} {login};"
        elif name:
            config["sasl.username"] = name
            config["sasl.password"] = password
        return config

    def _credentials(self, user: str | None) -> tuple[str, str]:
        if not self.protocol.startswith("SASL"):
            return "", ""
        name = next(iter(self.users)) if user is None else user
        if name not in self.users:
            raise ValueError(f"unknown user {name!r}; the users are {', '.join(self.users)}")
        return name, self.users[name]


def _quoted(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\r", "\\r")
