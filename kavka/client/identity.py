"""Probes for the cluster behind an address, which a tunnel or a published port can disguise."""

import asyncio
import json
import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin import topics
from kavka.client.connection import ClusterClient
from kavka.client.settings import ClientSettings, open_cluster
from kavka.config.option import ConfigError
from kavka.protocol.errors import KafkaError, MalformedFrame
from kavka.runtime import resolver
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.registry.transport import Transport

_SECONDS: Final = 3.0
_NO_RESPONSE: Final = (BrokerUnavailable, ConfigError, KafkaError, MalformedFrame, OSError)


class Probe(NamedTuple):
    """The response of an HTTP service to a request for its cluster id."""

    status: int | None = None  # None if there was no response
    cluster_id: str | None = None
    is_json: bool = False


def ids_differ(one: str | None, other: str | None) -> bool:
    """Return whether two cluster ids are both known, and different."""
    return bool(one and other) and one != other


async def probe_brokers(settings: ClientSettings) -> str | None:
    """Return the cluster id of the bootstrap servers, or None if they do not report it soon."""
    async with open_cluster(settings) as cluster:
        with suppress(*_NO_RESPONSE):
            async with asyncio.timeout(_SECONDS):
                await cluster.brokers()
        return cluster.cluster_id


class Identity(NamedTuple):
    """The facts that tell a cluster from others. Containers often share a sample's cluster id."""

    cluster_id: str = ""
    marks: frozenset[object] = frozenset()  # broker addresses and topic ids

    def is_same(self, other: Identity) -> bool:
        """Return whether both are one cluster."""
        return self.cluster_id == other.cluster_id and bool(self.marks & other.marks)


async def identify(cluster: ClusterClient) -> Identity:
    """Return a cluster's identity, as far as the user may see it. Raises KafkaError."""
    response = await topics.metadata(cluster)
    addresses = {(each.host, each.port) for each in response.brokers}
    topic_ids = {each.id for each in topics.topics_of(response) if each.id}
    return Identity(response.cluster_id or "", frozenset({*addresses, *topic_ids}))


async def are_one_cluster(one: ClientSettings, other: ClientSettings) -> bool:
    """Return whether both lists of bootstrap servers soon prove to be of one cluster."""
    identities = []
    for settings in (one, other):
        try:
            async with open_cluster(settings) as cluster, asyncio.timeout(_SECONDS):
                identities.append(await identify(cluster))
        except _NO_RESPONSE:
            return False
    return identities[0].is_same(identities[1])


async def probe_registry(send: "Transport") -> Probe:
    """Request the id of the cluster that stores a registry's schemas."""
    return await _probe(send, "/v1/metadata/id", ("scope", "clusters", "kafka-cluster"))


async def probe_console(send: "Transport") -> Probe:
    """Request the id of a console's cluster."""
    return await _probe(send, "/api/v1/cluster", ("cluster_id",))


async def _probe(send: "Transport", target: str, keys: Iterable[str]) -> Probe:
    try:
        async with asyncio.timeout(_SECONDS):
            status, body = await send("GET", target, b"")
    except KafkaError, TimeoutError:
        return Probe()
    try:
        value = json.loads(body)
    except ValueError, RecursionError:
        return Probe(status)
    try:
        for key in keys:
            value = value[key]
    except LookupError, TypeError:
        value = None
    return Probe(status, value if isinstance(value, str) else None, is_json=True)


async def is_this_host(host: str) -> bool:
    """Return whether a name or an address belongs to this host."""
    try:
        async with asyncio.timeout(_SECONDS):
            answer = await resolver.resolve(host)
    except OSError:
        return False
    for address in answer.addresses:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with suppress(OSError), socket.socket(family) as unused:
            unused.bind((address, 0))
            return True
    return False


async def is_listening(host: str, port: int) -> bool:
    """Return whether a port accepts connections."""
    try:
        async with asyncio.timeout(_SECONDS):
            _, writer = await resolver.open_connection(host, port)
    except OSError:
        return False
    writer.close()
    return True
