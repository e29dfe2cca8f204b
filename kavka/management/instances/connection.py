"""Admin access to an instance's cluster, using the credentials in the instance's directory.

Any OS user who can read that directory therefore has admin access to the cluster.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from kavka.client.admin.addresses import PUBLIC_BANDWIDTH, read_configs
from kavka.client.admin.brokers import log_directories
from kavka.client.admin.capacity import POLICY, TIME_BASE, require_no_loss, time_base_warning
from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.topics import list_topics
from kavka.client.connection import DEFAULT_TIMEOUT, ClusterClient
from kavka.client.errors import unwrap
from kavka.client.settings import open_cluster, parse_settings
from kavka.config.broker import BrokerConfig
from kavka.config.profiles import CROSS_VPC, PUBLIC
from kavka.management.instances import security
from kavka.management.instances.instance import Instance
from kavka.management.instances.states import State
from kavka.protocol.errors import KafkaError
from kavka.runtime.addresses import format_address, split_address
from kavka.wire_client import BrokerUnavailable

AUTO_CREATE: Final = "auto.create.topics.enable"

_STATUS_TIMEOUT: Final = 5.0


@asynccontextmanager
async def connect_to_instance(
    folder: Path, instance: Instance, timeout: float = DEFAULT_TIMEOUT
) -> AsyncIterator[ClusterClient]:
    """Open a client that connects to the inter-broker listeners of the instance's brokers."""
    servers = ",".join(
        f"{instance.inter_broker_host(node)}:{node.brokers}" for node in instance.nodes
    )
    own = parse_settings(security.client_settings(folder, instance), servers)
    async with open_cluster(own, timeout=timeout) as cluster:
        yield cluster


class CrossNetworkAddress(msgspec.Struct, frozen=True):
    """One broker's cross-network listener. ``port_id`` is the broker's ID.

    ``result`` is false, and the addresses are null, if the broker is down or lacks the listener.
    """

    port_id: int
    listener_address: str | None = None
    advertised_address: str | None = None
    result: bool = False


class ExternalAddresses(NamedTuple):
    """Advertised addresses of the public and cross-network listeners."""

    listener: str  # empty if public access is disabled
    addresses: dict[int, str]  # public address by broker id
    mbits: int  # public bandwidth limit; 0 is unlimited
    consoles: list[str]  # URLs of the consoles that listen on a public address
    cross_by_broker: dict[int, CrossNetworkAddress]  # empty if cross-network access is disabled

    @property
    def cross(self) -> list[str]:
        """The advertised cross-network addresses."""
        return [each.advertised_address or "" for each in self.cross_by_broker.values()]


async def external_addresses(cluster: ClusterClient, brokers: Sequence[int]) -> ExternalAddresses:
    """Read the external addresses from the brokers' configs. Raises KafkaError."""
    name, addresses, mbits, consoles, cross = "", {}, 0, [], {}
    for broker, config in (await read_configs(cluster, list(brokers))).items():
        for each in config.advertised_listeners:
            if each.name in PUBLIC:
                name, addresses[broker] = each.name, format_address(each.host, each.port)
                mbits = config.get_int(PUBLIC_BANDWIDTH)
                if url := _console_url(config, each.host):
                    consoles.append(url)
            elif each.name == CROSS_VPC:
                bound = next(one for one in config.listeners if one.name == CROSS_VPC)
                cross[broker] = CrossNetworkAddress(
                    broker,
                    format_address(bound.host, bound.port),
                    format_address(each.host, each.port),
                    result=True,
                )
    return ExternalAddresses(name, addresses, mbits, list(dict.fromkeys(consoles)), cross)


def _console_url(config: BrokerConfig, host: str) -> str | None:
    """Return the URL of a broker's console at ``host``, or None if it does not listen there."""
    bound, port = split_address(config.get_str("management.listener"))
    if not port or bound not in ("", "0.0.0.0", "::", host):
        return None
    secured = any(each.protocol.endswith("SSL") for each in config.listeners)
    return f"{'https' if secured else 'http'}://{format_address(host, int(port))}"


async def _common_settings(cluster: ClusterClient, brokers: Sequence[int]) -> dict[str, str | None]:
    """Return the capacity policy and the topic auto-creation setting, keyed by setting name.

    A setting is omitted unless all brokers have the same value for it. Raises KafkaError.
    """
    names = [str(each) for each in brokers]
    found = await describe_configs(
        cluster, ConfigResource.BROKER, names, only=[POLICY, AUTO_CREATE]
    )
    each_has = [{(each.name, each.value) for each in unwrap(found, name)} for name in names]
    return dict(set.intersection(*each_has)) if each_has else {}


class Usage(NamedTuple):
    """The data volume, external addresses and settings that an instance's brokers report.

    The settings come from the brokers rather than from ``instance.json``, because users can change
    broker settings without updating that file. A setting is None if the brokers disagree on its
    value.
    """

    partitions: int  # excluding internal topics and replication
    size: int  # bytes, including all replicas
    public: ExternalAddresses
    policy: str | None
    auto_create: bool | None
    time_base_warning: str | None = None


async def usage(folder: Path, instance: Instance) -> Usage | None:
    """Ask an instance's brokers for their data volume, external addresses and settings.

    Return None if the instance's cluster is unavailable.
    """
    if instance.state not in (State.RUNNING, State.ERROR, State.EXTENDING, State.EXTENDEDFAILED):
        return None
    try:
        async with connect_to_instance(folder, instance, _STATUS_TIMEOUT) as cluster:
            cluster.retry_timeout = 0  # do not let a dead broker delay the instance list
            topics = await list_topics(cluster)
            found = (await log_directories(cluster)).values()
            alive = list(await cluster.with_retries(cluster.brokers))
            public = await external_addresses(cluster, alive)
            chosen = await _common_settings(cluster, alive)
            warning = await time_base_warning(cluster, alive)
    except KafkaError, BrokerUnavailable:
        return None
    return Usage(
        sum(len(topic.partitions) for topic in topics if not topic.internal),
        sum(
            each.size
            for directories in found
            if isinstance(directories, list)
            for each in directories
        ),
        public,
        chosen.get(POLICY),
        chosen[AUTO_CREATE] == "true" if AUTO_CREATE in chosen else None,
        warning,
    )


async def require_harmless_time_base(folder: Path, instance: Instance) -> None:
    """Raise LossNotAllowed if ``time_base`` on each running broker would delete too much."""
    with suppress(KafkaError, BrokerUnavailable):
        async with connect_to_instance(folder, instance, _STATUS_TIMEOUT) as cluster:
            cluster.retry_timeout = 0
            for broker in await cluster.with_retries(cluster.brokers):  # overrides are removed too
                await require_no_loss(cluster, str(broker), {POLICY: TIME_BASE})


async def unregistered_brokers(folder: Path, instance: Instance) -> set[str]:
    """Return the names of the instance's brokers that are missing from the cluster metadata.

    A broker can be missing even though its process is still running.
    """
    names = {node.id: node.name for node in instance.nodes}
    try:
        async with connect_to_instance(folder, instance, _STATUS_TIMEOUT) as cluster:
            alive = await cluster.with_retries(cluster.brokers)
    except KafkaError, BrokerUnavailable, OSError:
        alive = {}
    return {name for broker, name in names.items() if broker not in alive}
