"""The checks of a start that need more than the settings' text: stores, logins, keys, addresses.

They write nothing, so ``kavka serve`` can try several configurations before it opens the data.
"""

import shlex
import shutil
import socket

from kavka.broker.console_host import host as console
from kavka.broker.network.listeners import bind_addresses
from kavka.broker.security.sasl import jwks
from kavka.broker.security.sasl import settings as sasl
from kavka.broker.security.tls.settings import TlsSettings
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING, Endpoint
from kavka.config.option import ConfigError
from kavka.runtime import platform
from kavka.runtime.addresses import format_address
from kavka.runtime.clock import SystemClock
from kavka.security.credentials import client_security, jaas_entry
from kavka.security.tls.live_context import ClientContext, ZooKeeperContext
from kavka.storage.directories import key_manager, meta
from kavka.storage.encryption import source as keys
from kavka.storage.encryption.keys import COMMAND
from kavka.storage.fs import FileSystem


def rehearse(config: BrokerConfig) -> None:
    """Raise ConfigError if a broker could not open its ports, load its keys or join its cluster."""
    for endpoint in config.listeners:
        if endpoint.protocol.endswith("SSL"):
            TlsSettings(config, endpoint)
        if endpoint.protocol.startswith("SASL_"):
            _read_sasl_settings(config, endpoint.name)
        _bind("listeners", endpoint)
    if console.is_explicit(config) and (address := console.address_of(config)):
        _bind(console.SETTING, address)
    if address := console.address_of(config, SCHEMA_REGISTRY_SETTING):
        _bind(SCHEMA_REGISTRY_SETTING, address)
    _check_encryption_keys(config)
    if config.embedded:
        return
    client_security(config, lambda listener: ClientContext(config, listener))
    if config.get_bool("zookeeper.ssl.client.enable"):
        ZooKeeperContext(config)


def _read_sasl_settings(config: BrokerConfig, listener: str) -> None:
    for mechanism in sasl.enabled_mechanisms(config, listener):
        if mechanism == sasl.OAUTHBEARER:
            _read_local_jwks(sasl.token_settings(config, listener))
        else:
            jaas_entry(config, listener, mechanism)


def _read_local_jwks(settings: sasl.TokenSettings) -> None:
    url = settings.jwks_url
    if url is None or url.lower().startswith(("http://", "https://")):
        return  # a broker starts without the server
    try:
        jwks.JwksCache(
            url, settings.refresh_seconds, settings.backoff_seconds, SystemClock()
        ).load()
    except jwks.JwksError as error:
        raise ConfigError("sasl.oauthbearer.jwks.endpoint.url", str(error)) from None


def _check_encryption_keys(config: BrokerConfig) -> None:
    source = keys.source_of(config)
    if source is None:
        if config.get_bool(key_manager.ENABLE) and not any(map(_has_had_a_key, config.log_dirs)):
            raise key_manager.needs_a_key()
    elif keys.is_repeatable(source):
        keys.load(source)
    elif source.name == COMMAND and not _has_program(source.value):
        raise ConfigError(COMMAND, f"{COMMAND} cannot be run: its program is not installed")


def _has_had_a_key(directory: str) -> bool:
    """Return whether a broker has loaded a key there, which a dynamic config may supply again."""
    try:
        found = meta.read_meta(FileSystem(), directory)
    except OSError, meta.LogDirectoryError:  # the broker reports it
        return False
    return found is not None and bool(found.key_ids)


def _has_program(command: str) -> bool:
    try:
        return shutil.which(shlex.split(command)[0]) is not None
    except IndexError, ValueError:  # no word, or an open quote
        return False


def _bind(setting: str, endpoint: Endpoint) -> None:
    try:
        for family, host in bind_addresses(endpoint.host, endpoint.port):
            with socket.socket(family) as sock:
                platform.allow_rebind(sock)
                sock.bind((host, endpoint.port))
    except OSError as error:
        address = format_address(endpoint.host, endpoint.port)
        reason = error.strerror or error
        raise ConfigError(setting, f"Cannot listen on {address} for {setting}: {reason}") from None
