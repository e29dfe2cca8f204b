"""Schema registry discovery and authentication for the commands."""

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import click

from kavka.cli.connection import ConnectionOptions
from kavka.runtime.addresses import is_loopback

if TYPE_CHECKING:
    from kavka.client.registry.client import RegistryClient
    from kavka.client.registry.transport import HttpTransport
    from kavka.client.settings import ClientSettings

REGISTRY_URL_ENV: Final = "KAVKA_SCHEMA_REGISTRY_URL"
REGISTRY_URL: Final = click.option(
    "--schema-registry-url",
    "registry_url",
    metavar="URL,...",
    help="The schema registry. Defaults to the property schema.registry.url, "
    f"${REGISTRY_URL_ENV}, or the brokers' built-in registry.",
)


def registry_client(
    connection: ConnectionOptions, url: str | None, properties: Mapping[str, str] | None = None
) -> "RegistryClient":
    """Return a schema registry client that connects on first use. Raises ConfigError.

    The ``url`` argument takes precedence over ``properties``, and both take precedence over the
    ``--command-config`` file.
    """
    from kavka.client.registry.client import RegistryClient
    from kavka.client.registry.transport import URL, setting

    settings = connection.settings()
    values = {**settings.values, **(properties or {})}
    url = url or values.get(URL) or os.environ.get(REGISTRY_URL_ENV)
    if not url:
        return RegistryClient(_BuiltInRegistry(settings, values))
    inherits = setting(values, "basic.auth.credentials.source").upper() == "SASL_INHERIT"
    return RegistryClient(_transport({**values, URL: url}, settings, inherits))


class _BuiltInRegistry:
    """A transport that gets the registry's URLs from the brokers before the first request."""

    def __init__(self, settings: "ClientSettings", values: Mapping[str, str]) -> None:
        self._settings = settings
        self._values = values
        self._transport: HttpTransport | None = None

    async def __call__(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        if self._transport is None:
            self._transport = await self._discover()
        return await self._transport(method, target, body)

    async def _discover(self) -> "HttpTransport":
        from kavka.client.admin.schema_registry import registry_urls
        from kavka.client.registry.errors import NoRegistry, Unavailable
        from kavka.client.registry.transport import PREFIX, URL, setting
        from kavka.client.settings import open_cluster
        from kavka.protocol.errors import KafkaError
        from kavka.wire_client import BrokerUnavailable

        try:
            async with open_cluster(self._settings) as cluster:
                urls = await registry_urls(cluster)
        except (KafkaError, BrokerUnavailable) as error:
            raise Unavailable(
                f"Cannot ask the brokers for their schema registry ({error}). Check "
                "--bootstrap-server, or specify --schema-registry-url"
            ) from None
        if not urls:
            raise NoRegistry(
                "No schema registry was found. Specify --schema-registry-url, or start the broker "
                "with --schema-registry. Finding the built-in registry requires DescribeConfigs on "
                "the cluster"
            )
        # The built-in registry has the same certificate and users as the broker. Unlike SCRAM, HTTP
        # Basic authentication sends the password itself, so by default the SASL password is reused
        # only over TLS or loopback.
        tls = {PREFIX + name: each for name, each in self._values.items() if name[:4] == "ssl."}
        source = setting(self._values, "basic.auth.credentials.source").upper()
        inherits = source == "SASL_INHERIT" or (not source and all(map(_is_private, urls)))
        return _transport({**tls, **self._values, URL: ",".join(urls)}, self._settings, inherits)


def _transport(
    values: Mapping[str, str], settings: "ClientSettings", inherits: bool
) -> "HttpTransport":
    """Create the HTTP transport for a schema registry.

    If ``inherits`` is true and ``values`` has no registry credentials, the transport uses the SASL
    user name and password from ``settings``.
    """
    from kavka.client.registry.transport import USER_INFO, HttpTransport

    login = settings.login.options if inherits and settings.login is not None else {}
    if "username" in login and "password" in login:
        values = {USER_INFO: f"{login['username']}:{login['password']}", **values}
    return HttpTransport(values)


def _is_private(url: str) -> bool:
    """Return whether requests to a URL are encrypted or stay on this machine."""
    parts = urlsplit(url)
    return parts.scheme == "https" or is_loopback(parts.hostname or "")
