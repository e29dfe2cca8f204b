"""Access to the running standalone broker that has locked a log directory."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from kavka.cli.connection import (
    COMMAND_CONFIG_ENV,
    ConnectionOptions,
    other_clusters,
    warn_of_ignored,
)
from kavka.cli.service_variables import other_services
from kavka.client.admin.topics import metadata
from kavka.client.connection import ClusterClient
from kavka.client.settings import ClientSettings, connector, parse_settings
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.config.volumes import main_directory
from kavka.protocol.errors import KafkaError, MalformedFrame
from kavka.storage.directories.meta import LogDirectoryError, read_meta
from kavka.storage.fs import FileSystem
from kavka.wire_client import BrokerUnavailable

_TIMEOUT_SECONDS: Final = 10.0


def run[T](
    config: BrokerConfig, work: Callable[[ClusterClient], Awaitable[T]], *, must_be_sure: bool
) -> T:
    """Run ``work`` as a client of the broker that has these settings. Raises ConfigError.

    With ``must_be_sure``, refuse if $KAVKA_COMMAND_CONFIG reaches another cluster.
    """
    directory = main_directory(config.log_dirs)

    async def ask() -> T:
        meta = read_meta(FileSystem(), directory)
        if meta is None or meta.cluster_id is None:
            raise BrokerUnavailable("it cannot be told from another broker before it has started")
        others = await other_clusters(meta.cluster_id)
        if others.get(COMMAND_CONFIG_ENV) and must_be_sure:
            raise ConfigError(
                "",
                f"{COMMAND_CONFIG_ENV} names another cluster than the broker that is using "
                f"{directory}. Pass --bootstrap-server for that cluster, or --config or --set for "
                "the local broker",
            )
        for variable in [*others, *await other_services(meta.cluster_id)]:
            warn_of_ignored(variable, f"the local broker in {directory}")
        settings = _client_settings(config)
        connect, (host, port) = connector(settings), settings.servers[0]
        # In a container, the advertised address may lead elsewhere.
        async with ClusterClient(
            settings.servers,
            lambda address: connect(address._replace(host=host, port=port)),
            timeout=_TIMEOUT_SECONDS,
        ) as cluster:
            if (await metadata(cluster, [])).cluster_id != meta.cluster_id:
                raise BrokerUnavailable(f"another broker listens on {host}:{port}")
            return await work(cluster)

    try:
        return asyncio.run(ask())
    except (BrokerUnavailable, KafkaError, MalformedFrame, LogDirectoryError, OSError) as error:
        raise ConfigError(
            "",
            f"The request to the broker that is using {directory} failed: "
            f"{str(error).rstrip('.')}. Use --bootstrap-server, with --command-config for an "
            "administrator's login. If there is none yet, stop the broker first",
        ) from None


def _client_settings(config: BrokerConfig) -> ClientSettings:
    """Choose a listener that suits $KAVKA_COMMAND_CONFIG, or else one without security."""
    advertised = {each.name: each.host for each in config.advertised_listeners}
    for settings in (ConnectionOptions(None, None, {}).settings(), parse_settings({})):
        for each in config.listeners:
            if each.protocol == settings.protocol:
                certified = advertised.get(each.name) if settings.encrypted else None
                host = certified or each.routable_host or "localhost"
                return settings._replace(servers=((host, each.port),))
    raise BrokerUnavailable("all its listeners require TLS or SASL")
