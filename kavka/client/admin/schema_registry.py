"""Discovery of the brokers' built-in schema registry."""

from typing import Final

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.connection import ClusterClient, WrongCluster
from kavka.config.listeners import ALL_INTERFACES, SCHEMA_REGISTRY_SETTING
from kavka.protocol.errors import KafkaError
from kavka.runtime.addresses import format_address, split_address

_LISTENERS: Final = "listeners"
_PROTOCOLS: Final = "listener.security.protocol.map"


async def registry_urls(cluster: ClusterClient) -> list[str]:
    """Return the URLs of the schema registries that are built into the cluster's brokers.

    The list is empty for an Apache Kafka cluster, or if the user lacks the DescribeConfigs
    permission on the cluster.
    """
    brokers = await cluster.brokers()
    described = await describe_configs(
        cluster,
        ConfigResource.BROKER,
        map(str, sorted(brokers)),
        only=[SCHEMA_REGISTRY_SETTING, _LISTENERS, _PROTOCOLS],
    )
    urls = []
    for broker_id, settings in described.items():
        if isinstance(settings, WrongCluster):
            raise settings
        if isinstance(settings, KafkaError):
            continue
        values = {each.name: each.value or "" for each in settings}
        host, port = split_address(values.get(SCHEMA_REGISTRY_SETTING, ""))
        if port and int(port):
            if host in ("", *ALL_INTERFACES):
                host = brokers[int(broker_id)].host
            scheme = "https" if _has_tls(values) else "http"
            urls.append(f"{scheme}://{format_address(host, int(port))}")
    return urls


def _has_tls(values: dict[str, str]) -> bool:
    """Return whether a broker's settings define a TLS listener.

    If they do, the broker's schema registry serves HTTPS with that listener's certificate.
    """
    pairs = (each.strip().upper().partition(":") for each in values.get(_PROTOCOLS, "").split(","))
    protocols = {name: protocol for name, _, protocol in pairs}
    names = (each.strip().upper().partition("://")[0] for each in values[_LISTENERS].split(","))
    return any(protocols.get(name, name).endswith("SSL") for name in names)
