"""``/cluster`` and ``/brokers``: brokers and their settings, log directories and connections."""

import asyncio
from typing import Final

import msgspec

from kavka import __version__
from kavka.client.admin.brokers import (
    Broker,
    ClusterDescription,
    LogDirectory,
    describe_cluster,
    log_directories,
)
from kavka.client.admin.capacity import require_no_loss
from kavka.client.admin.configs import (
    SOURCES,
    Change,
    ConfigResource,
    Operation,
    Setting,
    alter_configs,
    describe_configs,
)
from kavka.client.admin.roles import cluster_operations
from kavka.client.errors import raise_on_error, unwrap
from kavka.config.min_isr import MIN_ISR
from kavka.management.api.models import (
    Failure,
    ListQuery,
    Page,
    failure_of,
    page_of,
    raise_first_error,
)
from kavka.management.http.routes import Call, get, patch
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k32_describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from kavka.protocol.messages.k30001_describe_connections import (
    DescribeConnectionsRequest,
    DescribeConnectionsResponse,
)
from kavka.runtime.texts import tr

ALL_BROKERS: Final = ""
"""Resource name of the cluster-wide default broker config."""

_DESCRIBE: Final = "DESCRIBE"


@get("/cluster")
async def cluster(call: Call) -> ClusterDescription:
    """Describe the cluster and its brokers, including those that are down."""
    return await with_liveness(call, await describe_cluster(call.cluster))


async def with_liveness(call: Call, described: ClusterDescription) -> ClusterDescription:
    """Mark the brokers that do not respond as down, even if they are still registered."""

    async def checked(each: Broker) -> Broker:
        responds = each.id not in call.unresponsive and (
            each.alive and await call.app.brokers.is_responsive(each.id)
        )
        return msgspec.structs.replace(each, alive=responds)

    rows = await asyncio.gather(*map(checked, described.brokers))
    return msgspec.structs.replace(described, brokers=rows)


class Versions(msgspec.Struct):
    """Versions of the console's broker.

    ``compatibility`` is the Kafka release whose API versions clients are offered, or ``latest``.
    ``features`` holds the feature levels that ApiVersions reports.
    """

    version: str
    compatibility: str
    features: dict[str, int]


@get("/cluster/versions")
async def versions(call: Call) -> Versions:
    """Get the broker's release, its compatibility level and its feature levels."""
    request = ApiVersionsRequest(client_software_name="kavka", client_software_version=__version__)
    response = await call.app.brokers.send(request, ApiVersionsResponse)
    return Versions(
        __version__,
        call.app.config.get_str("compatibility"),
        {each.name: each.max_version_level for each in response.finalized_features},
    )


@get("/brokers")
async def brokers(call: Call, query: ListQuery) -> Page[Broker]:
    """List all brokers, including those that are down."""
    rows = (await cluster(call)).brokers
    return page_of(rows, query, lambda each: f"{each.id} {each.host or ''}")


@get("/brokers/{broker}")
async def broker(call: Call, broker: int) -> Broker:
    """Describe a broker."""
    return find_broker(await cluster(call), broker)


def find_broker(cluster: ClusterDescription, broker: int) -> Broker:
    """Return the broker with this ID. Raises KafkaError if it does not exist."""
    for each in cluster.brokers:
        if each.id == broker:
            return each
    raise KafkaError(
        ErrorCode.RESOURCE_NOT_FOUND, tr("Broker %(broker)s does not exist", broker=broker)
    )


class LogDirectories(msgspec.Struct):
    """Log directories of a broker. ``error`` is set if they could not be described."""

    directories: list[LogDirectory]
    error: Failure | None = None


@get("/brokers/{broker}/log-dirs")
async def directories(call: Call, broker: int) -> LogDirectories:
    """List a broker's log directories and the size of each replica."""
    result = (await log_directories(call.cluster, [broker]))[broker]
    return (
        LogDirectories([], failure_of(result))
        if isinstance(result, KafkaError)
        else LogDirectories(result)
    )


class Settings(msgspec.Struct):
    """Settings with their values and sources."""

    settings: list[Setting]


@get("/brokers/{broker}/configs")
async def configs(call: Call, broker: int) -> Settings:
    """List a broker's settings."""
    return await settings_of(call, ConfigResource.BROKER, str(broker))


class ConfigChanges(msgspec.Struct, forbid_unknown_fields=True):
    """New values by setting name. Null restores the default."""

    configs: dict[str, str | None]


class BrokerConfigChanges(ConfigChanges):
    """New values by setting name. Null restores the default.

    A switch to ``capacity.policy=time_base`` needs ``allow_loss`` while large segments would make
    it delete far more than the oldest tenth of the records.
    """

    allow_loss: bool = False


@patch("/brokers/{broker}/configs")
async def alter(
    call: Call, broker: int, body: BrokerConfigChanges, *, dry_run: bool = False
) -> None:
    """Change a broker's settings without a restart."""
    if not body.allow_loss:
        await require_no_loss(call.cluster, str(broker), body.configs, call.app.brokers)
    await alter_settings(call, ConfigResource.BROKER, str(broker), body, dry_run=dry_run)


async def settings_of(call: Call, kind: ConfigResource, name: str) -> Settings:
    """Return the settings of one resource. Raises KafkaError."""
    result = await describe_configs(call.cluster, kind, [name], documentation=True)
    return Settings(unwrap(result, name))


async def current_settings(call: Call, *names: str) -> dict[str, str]:
    """Return those of the named settings that have a value on this console's broker now.

    The default of ``min.insync.replicas`` is left out, because it depends on a topic's replicas.
    """
    resource = DescribeConfigsResource(
        resource_type=ConfigResource.BROKER,
        resource_name=str(call.app.broker_id),
        configuration_keys=list(names),
    )
    request = DescribeConfigsRequest(resources=[resource])
    (result,) = (await call.app.brokers.send(request, DescribeConfigsResponse)).results
    raise_on_error(result.error_code, result.error_message)
    return {
        each.name: each.value
        for each in result.configs
        if each.value is not None
        and (each.name, SOURCES.get(each.config_source)) != (MIN_ISR, "DEFAULT_CONFIG")
    }


def changes_of(configs: dict[str, str | None]) -> list[Change]:
    """Convert new values to config operations: DELETE for None, otherwise SET."""
    return [
        Change(name, value, Operation.DELETE if value is None else Operation.SET)
        for name, value in configs.items()
    ]


async def alter_settings(
    call: Call, kind: ConfigResource, name: str, body: ConfigChanges, *, dry_run: bool = False
) -> None:
    """Change the settings of one resource atomically. Raises KafkaError."""
    changes = {name: changes_of(body.configs)}
    raise_first_error(await alter_configs(call.cluster, kind, changes, dry_run=dry_run))


class Connection(msgspec.Struct):
    """Open client connection."""

    number: int
    host: str
    port: int
    listener: str
    principal: str
    client_id: str
    software: str
    age_ms: int
    idle_ms: int
    in_flight: int


@get("/brokers/{broker}/connections")
async def connections(call: Call, broker: int, query: ListQuery) -> Page[Connection]:
    """List a broker's open connections. Requires DESCRIBE on the cluster."""
    if _DESCRIBE not in await cluster_operations(call.cluster):
        raise KafkaError(
            ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
            tr("This requires the DESCRIBE permission on the cluster"),
        )
    rows: list[Connection] = []
    after = 0
    while True:
        response = await call.app.brokers.send(
            DescribeConnectionsRequest(after=after), DescribeConnectionsResponse, broker
        )
        for each in response.connections:
            software = f"{each.client_software_name} {each.client_software_version}".strip()
            rows.append(
                Connection(
                    each.number, each.host, each.port, each.listener, each.principal,
                    each.client_id, software, each.age_ms, each.idle_ms, each.in_flight,
                )
            )  # fmt: skip
        if not response.more:
            return page_of(rows, query, lambda c: f"{c.host} {c.principal} {c.client_id}")
        after = response.connections[-1].number
