"""Parsing of listener addresses (``NAME://host:port``) and their security protocols."""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from kavka.config.option import ConfigError

ALL_INTERFACES: Final = ("0.0.0.0", "::")
MANAGEMENT: Final = "MANAGEMENT"
"""The name that identifies the web console in places that expect a listener name.

Per-listener settings are one such place. The console is not listed in the ``listeners`` setting.
"""
SCHEMA_REGISTRY_SETTING: Final = "schema.registry.listener"
LISTENER_SETTINGS: Final = ("listeners", "advertised.listeners", "listener.security.protocol.map")
"""The settings that change together when a listener is opened."""
SECURITY_PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")


class Endpoint(NamedTuple):
    """A listener's name, security protocol and address. An empty host means all interfaces."""

    name: str
    protocol: str
    host: str
    port: int

    @property
    def routable_host(self) -> str:
        """The host, or an empty string if it is a wildcard address."""
        return "" if self.host in ALL_INTERFACES else self.host

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.name}://{host}:{self.port}"


def parse_protocol_map(text: str) -> dict[str, str]:
    """Parse ``listener.security.protocol.map``. Names are returned in upper case (KIP-103)."""
    key = "listener.security.protocol.map"
    protocols: dict[str, str] = {}
    for entry in _split_list(text):
        name, colon, protocol = entry.partition(":")
        if not colon:
            raise ConfigError(key, f"Invalid entry {entry} in {key}: it must be NAME:PROTOCOL")
        protocol = protocol.strip().upper()
        if protocol not in SECURITY_PROTOCOLS:
            raise ConfigError(
                key,
                f"Invalid security protocol `{protocol}` defined in {key}: "
                f"it must be one of {', '.join(SECURITY_PROTOCOLS)}",
            )
        protocols[name.strip().upper()] = protocol
    return protocols


def parse_endpoints(key: str, text: str, protocols: Mapping[str, str]) -> list[Endpoint]:
    """Parse ``text`` as a comma-separated list of ``NAME://host:port`` addresses.

    ``key`` is the setting that ``text`` comes from: ``listeners`` or ``advertised.listeners``.
    Raises ConfigError for a malformed address, an unknown listener name or a duplicate.
    """
    endpoints: list[Endpoint] = []
    for entry in _split_list(text):
        match = re.fullmatch(r"(.*)://\[?([0-9a-zA-Z\-%._:]*)\]?:([0-9]+)", entry)
        if match is None:
            raise ConfigError(
                key,
                f"Error creating broker listeners from '{text}': Unable to parse {entry} to a "
                f"broker endpoint, write it as PLAINTEXT://host:port in {key}",
            )
        name, host, port = match[1].upper(), match[2], int(match[3])
        if name not in protocols:
            raise ConfigError(
                key,
                f"Error creating broker listeners from '{text}': No security protocol defined "
                f"for listener {name}, add it to listener.security.protocol.map",
            )
        if port > 65535:
            raise ConfigError(key, f"Port {port} of {entry} in {key} is above 65535")
        endpoints.append(Endpoint(name, protocols[name], host, port))
    if not endpoints:
        raise ConfigError(key, f"{key} must name at least one address")
    _check_unique(key, text, endpoints)
    return endpoints


def entries_by_name(text: str) -> dict[str, str]:
    """Split a value of one of the ``LISTENER_SETTINGS`` by listener, without validating it."""
    parts = (entry.partition(":") for entry in _split_list(text))
    return {name.strip().upper(): f"{name.strip().upper()}:{rest}" for name, _, rest in parts}


def _check_unique(key: str, text: str, endpoints: list[Endpoint]) -> None:
    names = [endpoint.name for endpoint in endpoints]
    if len(set(names)) != len(names):
        raise ConfigError(key, f"Each listener must have a different name, {key}: {text}")
    # Port 0 picks a free port, and advertised addresses can share a port behind a proxy.
    bound = [(e.host, e.port) for e in endpoints if e.port != 0]
    if key == "listeners" and len(set(bound)) != len(bound):
        raise ConfigError(key, f"Each listener must have a different port, {key}: {text}")


def _split_list(text: str) -> list[str]:
    return [member.strip() for member in text.split(",") if member.strip()]
