"""Discovery of the brokers' built-in schema registry."""

import asyncio
from typing import Final

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.connection import ClusterClient, WrongCluster
from kavka.config.listeners import ALL_INTERFACES, SCHEMA_REGISTRY_SETTING
from kavka.protocol.errors import KafkaError
from kavka.runtime.addresses import format_address, split_address

_LISTENERS: Final = "listeners"
_PROTOCOLS: Final = "listener.security.protocol.map"
# Once one registry is known, a frozen broker or a blocked port must not use up the caller's time.
_STRAGGLER_SECONDS: Final = 2.0


async def registry_urls(cluster: ClusterClient) -> list[str]:
    """Return the URLs of the schema registries that are built into the cluster's brokers.

    The list is empty for an Apache Kafka cluster, or if the user lacks the DescribeConfigs
    permission on the cluster.
    """
    brokers = await cluster.brokers()
    lookups = [
        asyncio.create_task(_registry_url(cluster, node, brokers[node].host))
        for node in sorted(brokers)
    ]
    try:
        for lookup in asyncio.as_completed(lookups):
            if await lookup:
                await asyncio.wait(lookups, timeout=_STRAGGLER_SECONDS)
                break
        return [url for each in lookups if each.done() and (url := each.result())]
    finally:
        for each in lookups:
            each.cancel()
        await asyncio.gather(*lookups, return_exceptions=True)


async def _registry_url(cluster: ClusterClient, node: int, broker_host: str) -> str | None:
    only = [SCHEMA_REGISTRY_SETTING, _LISTENERS, _PROTOCOLS]
    described = await describe_configs(cluster, ConfigResource.BROKER, [str(node)], only=only)
    settings = described[str(node)]
    if isinstance(settings, WrongCluster):
        raise settings
    if isinstance(settings, KafkaError):
        return None
    values = {each.name: each.value or "" for each in settings}
    host, port = split_address(values.get(SCHEMA_REGISTRY_SETTING, ""))
    if not port or not int(port):
        return None
    if host in ("", *ALL_INTERFACES):
        host = broker_host
    scheme = "https" if _has_tls(values) else "http"
    return f"{scheme}://{format_address(host, int(port))}"


def _has_tls(values: dict[str, str]) -> bool:
    """Return whether a broker's settings define a TLS listener.

    If they do, the broker's schema registry serves HTTPS with that listener's certificate.
    """
    pairs = (each.strip().upper().partition(":") for each in values.get(_PROTOCOLS, "").split(","))
    protocols = {name: protocol for name, _, protocol in pairs}
    names = (each.strip().upper().partition("://")[0] for each in values[_LISTENERS].split(","))
    return any(protocols.get(name, name).endswith("SSL") for name in names)
