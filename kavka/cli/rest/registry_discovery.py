"""The choice among the addresses at which brokers announce their built-in schema registry.

A loopback address refers to the broker's host. On the client's host, it may lead to another
cluster's registry, or to a program that must not get the user's password.
"""

import asyncio
from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import urlsplit

from kavka.client.admin import schema_registry
from kavka.client.connection import ClusterClient
from kavka.client.identity import is_this_host, probe_registry
from kavka.client.registry import transport
from kavka.client.registry.errors import NoRegistry
from kavka.client.settings import has_trust_store, verifies_hostname
from kavka.runtime.addresses import is_loopback


async def discover(cluster: ClusterClient, tls: Mapping[str, str]) -> list[str]:
    """Return the URLs that lead to a cluster's registry from this host. Raises KafkaError.

    ``tls`` has the ``ssl.*`` properties for the registry.
    """
    announced = list(dict.fromkeys(await schema_registry.registry_urls(cluster)))
    if not announced:
        raise NoRegistry(
            "No schema registry was found. Specify --schema-registry-url, or set "
            "schema.registry.listener=HOST:8081 in the broker's file (for an instance, "
            "broker-1.properties) and restart it. Finding the built-in registry requires "
            "DescribeConfigs on the cluster"
        )
    verdicts = await asyncio.gather(*(_belongs_to(cluster, url, tls) for url in announced))
    if not any(verdicts):
        raise NoRegistry(
            f"The brokers' schema registry listens at {', '.join(announced)} on their own host, "
            "and could not be identified at that address from here. Specify --schema-registry-url, "
            "or set schema.registry.listener to an address that clients can reach"
        )
    return [url for url, belongs in zip(announced, verdicts, strict=True) if belongs]


def is_verified(url: str, tls: Mapping[str, str]) -> bool:
    """Return whether a handshake identifies the server. Public CAs certify some name for anyone."""
    return url.startswith("https://") and (has_trust_store(tls) or verifies_hostname(tls))


async def _belongs_to(cluster: ClusterClient, url: str, tls: Mapping[str, str]) -> bool:
    if not is_loopback(urlsplit(url).hostname or ""):
        return True
    anonymous = {transport.PREFIX + name: value for name, value in tls.items()}
    probe = await probe_registry(transport.HttpTransport({**anonymous, transport.URL: url}))
    # The response counts first, because a broker behind a tunnel seems to be on this host.
    if probe.cluster_id and cluster.cluster_id:
        return probe.cluster_id == cluster.cluster_id
    is_web_page = probe.status == HTTPStatus.OK and not probe.is_json
    if is_web_page or probe.status == HTTPStatus.NOT_FOUND:
        return False
    if probe.status is not None and is_verified(url, tls):
        return True
    return any(await asyncio.gather(*map(is_this_host, cluster.hosts)))
