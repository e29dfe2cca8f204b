"""Describes and incrementally alters the configs of topics, brokers and groups."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from enum import IntEnum
from typing import Final

import msgspec

from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code, error_or_none
from kavka.client.internal_topics import internal_config_error
from kavka.client.pipelining import pipelined
from kavka.config.option import ConfigType
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k33_alter_configs as replacing
from kavka.protocol.messages import k44_incremental_alter_configs as incremental
from kavka.protocol.messages.k32_describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from kavka.protocol.messages.k74_list_config_resources import (
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

_PER_REQUEST: Final = 500  # topics per request; each has about 30 settings


class ConfigResource(IntEnum):
    """Config resource type, with its protocol code (Kafka's ``ConfigResource.Type``)."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


class Operation(IntEnum):
    """Operation on one setting (Kafka's ``AlterConfigOp.OpType``)."""

    SET = 0
    DELETE = 1  # restores the default
    APPEND = 2  # for list values
    SUBTRACT = 3


SOURCES: Final = {
    1: "DYNAMIC_TOPIC_CONFIG",
    2: "DYNAMIC_BROKER_CONFIG",
    3: "DYNAMIC_DEFAULT_BROKER_CONFIG",
    4: "STATIC_BROKER_CONFIG",
    5: "DEFAULT_CONFIG",
    6: "DYNAMIC_BROKER_LOGGER_CONFIG",
    7: "DYNAMIC_CLIENT_METRICS_CONFIG",
    8: "DYNAMIC_GROUP_CONFIG",
}
"""Config source names by protocol code, as Kafka's tools print them."""
_DYNAMIC: Final = {
    ConfigResource.TOPIC: 1,
    ConfigResource.BROKER: 2,
    ConfigResource.BROKER_LOGGER: 6,
    ConfigResource.GROUP: 8,
}


class Synonym(msgspec.Struct, frozen=True):
    """The value that one config source, such as the broker's defaults, defines for a setting.

    In a setting's list of synonyms, the first entry takes precedence.
    """

    name: str
    value: str | None
    source: str


class Setting(msgspec.Struct, frozen=True):
    """Setting and its current value."""

    name: str
    value: str | None  # also None if the setting is sensitive
    source: str
    is_default: bool
    read_only: bool
    sensitive: bool
    type: str
    documentation: str | None
    synonyms: list[Synonym]


class Change(msgspec.Struct, frozen=True):
    """Change to one setting."""

    name: str
    value: str | None = None
    operation: Operation = Operation.SET


async def describe_configs(
    cluster: ClusterClient,
    kind: ConfigResource,
    names: Iterable[str],
    *,
    only: list[str] | None = None,
    documentation: bool = False,
) -> dict[str, list[Setting] | KafkaError]:
    """Return the settings of each named resource, or the error for that resource.

    For brokers, the name ``""`` selects the cluster-wide defaults. If ``only`` is given, only the
    settings with those names are returned.
    """
    requested = list(dict.fromkeys(names))
    results: dict[str, list[Setting] | KafkaError] = {}

    async def describe_broker(name: str) -> dict[str, list[Setting] | KafkaError]:
        node = int(name) if name else None  # each broker describes only itself
        try:
            return await _describe(cluster, kind, [name], only, documentation, node)
        except BrokerUnavailable as error:
            return {name: KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, str(error))}
        except KafkaError as error:
            return {name: error}

    if kind in (ConfigResource.BROKER, ConfigResource.BROKER_LOGGER):
        async for _, found in pipelined(describe_broker, requested):
            results |= found
        return results
    for at in range(0, len(requested), _PER_REQUEST):
        page = requested[at : at + _PER_REQUEST]
        found = await _describe(cluster, kind, page, only, documentation, None)
        # While ZooKeeper is down, only the brokers that host a topic may know its configs, so try
        # each broker in turn.
        if kind is ConfigResource.TOPIC and _not_read(found):
            for node in await cluster.brokers():
                if not (missing := _not_read(found)):
                    break
                request = _request(kind, missing, only, documentation)
                with suppress(BrokerUnavailable, KafkaError):
                    found |= _results(await cluster.send(request, DescribeConfigsResponse, node))
        results |= found
    return results


def _not_read(results: Mapping[str, list[Setting] | KafkaError]) -> list[str]:
    """Return the resources whose settings the broker failed to read from its metadata store."""
    return [
        name
        for name, result in results.items()
        if isinstance(result, KafkaError) and result.code is ErrorCode.KAFKA_STORAGE_ERROR
    ]


async def _describe(
    cluster: ClusterClient,
    kind: ConfigResource,
    names: list[str],
    only: list[str] | None,
    documentation: bool,
    node: int | None,
) -> dict[str, list[Setting] | KafkaError]:
    request = _request(kind, names, only, documentation)
    return _results(
        await cluster.with_retries(lambda: cluster.send(request, DescribeConfigsResponse, node))
    )


def _request(
    kind: ConfigResource, names: list[str], only: list[str] | None, documentation: bool
) -> DescribeConfigsRequest:
    return DescribeConfigsRequest(
        resources=[
            DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=only)
            for name in names
        ],
        include_synonyms=True,
        include_documentation=documentation,
    )


def _results(response: DescribeConfigsResponse) -> dict[str, list[Setting] | KafkaError]:
    return {each.resource_name: _settings(each) for each in response.results}


def _settings(response: DescribeConfigsResult) -> list[Setting] | KafkaError:
    if response.error_code:
        return error_for_code(response.error_code, response.error_message)
    return [_setting(response.resource_type, each) for each in response.configs]


def _setting(kind: int, response: DescribeConfigsResourceResult) -> Setting:
    source = response.config_source
    if source < 0:  # Kafka before 1.1 only reports whether the value is the default
        source = 5 if response.is_default else _DYNAMIC[ConfigResource(kind)]
    return Setting(
        name=response.name,
        value=response.value,
        source=SOURCES.get(source, "UNKNOWN"),
        is_default=source == 5,
        read_only=response.read_only,
        sensitive=response.is_sensitive,
        type=ConfigType(response.config_type).name if response.config_type <= 9 else "UNKNOWN",
        documentation=response.documentation,
        synonyms=[
            Synonym(each.name, each.value, SOURCES.get(each.source, "UNKNOWN"))
            for each in response.synonyms
        ],
    )


async def configured_groups(cluster: ClusterClient) -> list[str] | None:
    """Return the sorted ids of the groups that have configs, whether or not the groups exist.

    Return None if the broker is too old to list group configs, or if the caller lacks the
    DescribeConfigs permission on the cluster.
    """
    request = ListConfigResourcesRequest(resource_types=[ConfigResource.GROUP])

    async def attempt() -> ListConfigResourcesResponse | None:
        if not await cluster.version(ListConfigResourcesRequest, None):  # v0 has no groups
            return None
        return await cluster.send(request, ListConfigResourcesResponse)

    response = await cluster.with_retries(attempt)
    if response is None or response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        return None
    if response.error_code:
        raise error_for_code(response.error_code, None)
    return sorted(each.resource_name for each in response.config_resources)


async def alter_configs(
    cluster: ClusterClient,
    kind: ConfigResource,
    changes: Mapping[str, Iterable[Change]],
    *,
    dry_run: bool = False,
) -> dict[str, KafkaError | None]:
    """Change the settings of each named resource. Return each resource's error, or None.

    The changes to one resource are atomic, and settings that are not mentioned keep their values.
    With ``dry_run``, the changes are validated but not applied.
    """
    is_broker = kind in (ConfigResource.BROKER, ConfigResource.BROKER_LOGGER)

    async def alter(name: str) -> KafkaError | None:
        node = int(name) if is_broker and name else None
        try:
            return await _alter(cluster, kind, name, list(changes[name]), dry_run, node)
        except KafkaError as error:
            return error

    if is_broker:  # one at a time, because a change can restart a listener
        return {name: await alter(name) for name in changes}
    return {name: error async for name, error in pipelined(alter, changes)}


async def apply_on_all_brokers(cluster: ClusterClient, topic: str, change: Change) -> None:
    """Make a change of a topic's config through each broker, and skip those that fail.

    A broker applies a change before it responds, whereas the others learn of it a moment later.
    DescribeConfigs cannot tell when, because it reads the metadata store.
    """
    for node in await cluster.brokers():
        with suppress(BrokerUnavailable, KafkaError):  # it learns of the change from the store
            await _alter(cluster, ConfigResource.TOPIC, topic, [change], False, node)


async def _alter(
    cluster: ClusterClient,
    kind: ConfigResource,
    name: str,
    changes: list[Change],
    dry_run: bool,
    node: int | None,
) -> KafkaError | None:
    if kind is ConfigResource.TOPIC:
        for each in changes:
            value = each.value if each.operation is Operation.SET else None
            if error := await internal_config_error(cluster, name, {each.name: value}):
                return error
    if await cluster.version(incremental.IncrementalAlterConfigsRequest, node) is None:
        return await _replace(cluster, kind, name, changes, dry_run, node)
    resource = incremental.AlterConfigsResource(
        resource_type=kind,
        resource_name=name,
        configs=[
            incremental.AlterableConfig(
                name=each.name, config_operation=each.operation, value=each.value
            )
            for each in changes
        ],
    )
    request = incremental.IncrementalAlterConfigsRequest(
        resources=[resource], validate_only=dry_run
    )
    response = await cluster.with_retries(
        lambda: cluster.send(request, incremental.IncrementalAlterConfigsResponse, node)
    )
    return error_or_none(response.responses[0].error_code, response.responses[0].error_message)


async def _replace(
    cluster: ClusterClient,
    kind: ConfigResource,
    name: str,
    changes: list[Change],
    dry_run: bool,
    node: int | None,
) -> KafkaError | None:
    """Emulate IncrementalAlterConfigs with AlterConfigs, for Kafka before 2.3.

    AlterConfigs replaces all dynamic settings of a resource at once. This function therefore reads
    the current settings, applies the changes and sends the complete set.
    """
    found = (await describe_configs(cluster, kind, [name]))[name]
    if isinstance(found, KafkaError):
        return found
    dynamic = SOURCES[3 if kind is ConfigResource.BROKER and not name else _DYNAMIC[kind]]
    own = {each.name: each for each in found if each.source == dynamic}
    hidden = [each.name for each in own.values() if each.sensitive]
    if hidden:
        return KafkaError(
            ErrorCode.INVALID_CONFIG,
            tr(
                "This broker version can only replace all settings at once. That would erase "
                "these sensitive settings, which cannot be read back: %(names)s",
                names=", ".join(hidden),
            ),
        )
    values = {each.name: each.value for each in own.values()}
    for change in changes:
        if change.operation is Operation.DELETE:
            values.pop(change.name, None)
        elif change.operation is Operation.SET:
            values[change.name] = change.value
        else:
            current = next((each.value for each in found if each.name == change.name), None)
            values[change.name] = _edited(current, change)
    resource = replacing.AlterConfigsResource(
        resource_type=kind,
        resource_name=name,
        configs=[replacing.AlterableConfig(name=n, value=v) for n, v in values.items()],
    )
    request = replacing.AlterConfigsRequest(resources=[resource], validate_only=dry_run)
    response = await cluster.with_retries(
        lambda: cluster.send(request, replacing.AlterConfigsResponse, node)
    )
    return error_or_none(response.responses[0].error_code, response.responses[0].error_message)


def _edited(current: str | None, change: Change) -> str:
    """Apply an APPEND or SUBTRACT to a comma-separated list."""
    members = [each for each in (current or "").split(",") if each]
    named = [each for each in (change.value or "").split(",") if each]
    if change.operation is Operation.APPEND:
        members += [each for each in named if each not in members]
    else:
        members = [each for each in members if each not in named]
    return ",".join(members)
