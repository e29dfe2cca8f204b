"""DescribeConfigs (32): describe the configs of topics, groups, this broker and its loggers.

Versions:

* v0: Reports only whether a value is the default.
* v1: Reports each value's source and synonyms (KIP-226).
* v2: The broker sends the response before it throttles the client (KIP-219).
* v3: Adds config types and documentation (KIP-569).
* v4: Uses the flexible encoding (KIP-482).

An unknown resource type fails only its own resource, whereas Kafka fails the whole request. Broker
loggers (KIP-412) and groups (KIP-848) were added after Kafka 2.3 and are available only if
``compatibility`` is ``latest``.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.config_changes import ConfigResourceType, require_this_broker
from kavka.broker.config_describer import ConfigEntry, ConfigSource
from kavka.broker.logging import levels
from kavka.broker.security.authorization import Operation, Resource, require, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.keys import CONSOLE_CLIENT_ID
from kavka.protocol.messages.k32_describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)
from kavka.runtime.time_slicing import iterate_results
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_READS_AT_ONCE: Final = 50

type _Entries = Callable[[], list[ConfigEntry]]
"""A function that computes a resource's entries, which takes too long for a whole batch at once."""


async def handle(
    broker: "Broker", request: "Request", body: DescribeConfigsRequest
) -> DescribeConfigsResponse:
    """Describe each resource independently, so that one failure does not affect the others."""
    read = partial(_read, broker, request, is_batch=len(body.resources) > 1)
    results = []
    async for resource, entries in iterate_results(read, body.resources, _READS_AT_ONCE):
        results.append(_describe(resource, entries, body))
        await asyncio.sleep(0)
    return DescribeConfigsResponse(results=results)


def require_for(
    broker: "Broker", request: "Request", operation: Operation, kind: ConfigResourceType, name: str
) -> None:
    """Authorize ``operation`` on the topic or group, or on the cluster for other resources.

    Raises KafkaError if it is denied.
    """
    if kind is ConfigResourceType.TOPIC:
        require(broker, request, operation, Resource.TOPIC, name)
    elif kind is ConfigResourceType.GROUP:
        require(broker, request, operation, Resource.GROUP, name)
    else:
        require_cluster(broker, request, operation)


def is_known_type(broker: "Broker", request: "Request", resource_type: int) -> bool:
    """Return whether this broker supports configs for the resource type."""
    if resource_type in (ConfigResourceType.BROKER_LOGGER, ConfigResourceType.GROUP):
        return _is_console(request) or broker.config.get_str("compatibility") == "latest"
    return resource_type in (ConfigResourceType.TOPIC, ConfigResourceType.BROKER)


def _is_console(request: "Request") -> bool:
    """Return whether the console sent the request.

    The console needs all configs, even those that the broker hides to imitate an old Kafka release.
    """
    return request.client_id == CONSOLE_CLIENT_ID


def known_type(broker: "Broker", request: "Request", resource_type: int) -> ConfigResourceType:
    """Return the type of a resource to alter. Raises KafkaError if it is not supported."""
    if not is_known_type(broker, request, resource_type):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown resource type {resource_type}")
    return ConfigResourceType(resource_type)


def type_name(resource_type: int) -> str:
    """Return Kafka's name for a resource type, or UNKNOWN."""
    if resource_type in tuple(ConfigResourceType):
        return ConfigResourceType(resource_type).name
    return ConfigResourceType.UNKNOWN.name


async def _read(
    broker: "Broker", request: "Request", resource: DescribeConfigsResource, is_batch: bool
) -> _Entries | KafkaError:
    """Authorize a resource, and read what the metadata store has about it."""
    try:
        if not is_known_type(broker, request, resource.resource_type):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"Unexpected resource type {type_name(resource.resource_type)} for resource "
                f"{resource.resource_name}",
            )
        kind = ConfigResourceType(resource.resource_type)
        require_for(broker, request, Operation.DESCRIBE_CONFIGS, kind, resource.resource_name)
        return await _entries(broker, request, kind, resource, is_batch)
    except KafkaError as error:
        return without_frames(error)


def _describe(
    resource: DescribeConfigsResource, found: _Entries | KafkaError, body: DescribeConfigsRequest
) -> DescribeConfigsResult:
    if isinstance(found, KafkaError):
        return _failed(resource, found)
    try:
        entries = found()
    except KafkaError as error:
        return _failed(resource, error)
    keys = set(resource.configuration_keys or ())  # null and empty: all
    return DescribeConfigsResult(
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
        configs=[_result(entry, body) for entry in entries if not keys or entry.name in keys],
    )


async def _entries(
    broker: "Broker",
    request: "Request",
    kind: ConfigResourceType,
    resource: DescribeConfigsResource,
    is_batch: bool,
) -> _Entries:
    name, keys = resource.resource_name, set(resource.configuration_keys or ())
    describer = broker.config_describer
    is_console = _is_console(request)
    if kind is ConfigResourceType.TOPIC:
        # The console's topic list must not wait for ZooKeeper.
        overrides = await describer.topic_overrides(name, cached=is_batch and is_console)
        return lambda: describer.topic_entries(
            overrides, describer.replicas_of(name), complete=is_console, only=keys
        )
    if kind is ConfigResourceType.GROUP:
        entries = await describer.describe_group(name)
        return lambda: entries
    if kind is ConfigResourceType.BROKER:
        return lambda: describer.describe_broker(name, complete=is_console, named=keys)
    require_this_broker(name, broker.node_id)
    return lambda: [
        ConfigEntry(logger, level, ConfigSource.DYNAMIC_BROKER_LOGGER_CONFIG)
        for logger, level in levels.levels().items()
    ]


def _result(entry: ConfigEntry, body: DescribeConfigsRequest) -> DescribeConfigsResourceResult:
    return DescribeConfigsResourceResult(
        name=entry.name,
        value=entry.value,
        read_only=entry.read_only,
        is_default=entry.source is ConfigSource.DEFAULT_CONFIG,
        config_source=entry.source,
        is_sensitive=entry.sensitive,
        synonyms=[
            DescribeConfigsSynonym(name=s.name, value=s.value, source=s.source)
            for s in (entry.synonyms if body.include_synonyms else ())
        ],
        config_type=entry.type,
        documentation=entry.documentation if body.include_documentation else None,
    )


def _failed(resource: DescribeConfigsResource, error: KafkaError) -> DescribeConfigsResult:
    return DescribeConfigsResult(
        error_code=error.code,
        error_message=error.message,
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
    )
