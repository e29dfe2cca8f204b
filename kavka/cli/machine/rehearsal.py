"""The checks of a start that need more than the settings' text: stores, logins and addresses.

They write nothing, so ``kavka serve`` can try several configurations before it opens the data.
"""

import socket

from kavka.broker.network.listeners import bind_addresses
from kavka.broker.security.sasl import settings as sasl
from kavka.broker.security.tls.settings import TlsSettings
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import Endpoint
from kavka.config.option import ConfigError
from kavka.runtime import platform
from kavka.security.credentials import client_security, jaas_entry
from kavka.security.tls.live_context import ClientContext, ZooKeeperContext


def rehearse(config: BrokerConfig) -> None:
    """Raise ConfigError if a broker could not open its listeners, or connect to its cluster."""
    for endpoint in config.listeners:
        if endpoint.protocol.endswith("SSL"):
            TlsSettings(config, endpoint)
        if endpoint.protocol.startswith("SASL_"):
            _read_sasl_settings(config, endpoint.name)
        _bind(endpoint)
    if config.embedded:
        return
    client_security(config, lambda listener: ClientContext(config, listener))
    if config.get_bool("zookeeper.ssl.client.enable"):
        ZooKeeperContext(config)


def _read_sasl_settings(config: BrokerConfig, listener: str) -> None:
    for mechanism in sasl.enabled_mechanisms(config, listener):
        if mechanism == sasl.OAUTHBEARER:
            sasl.token_settings(config, listener)
        else:
            jaas_entry(config, listener, mechanism)


def _bind(endpoint: Endpoint) -> None:
    try:
        for family, host in bind_addresses(endpoint.host, endpoint.port):
            with socket.socket(family) as sock:
                platform.allow_rebind(sock)
                sock.bind((host, endpoint.port))
    except OSError as error:
        raise ConfigError(
            "listeners", f"Cannot listen on {endpoint}: {error.strerror or error}"
        ) from None
