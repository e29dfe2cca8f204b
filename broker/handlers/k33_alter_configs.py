"""AlterConfigs (33): replace all dynamic configs of a topic, a group, this broker or the cluster.

Versions:

* v1: Has the same fields as v0.
* v2: Uses the flexible encoding (KIP-482).
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Protocol

from kavka.audit.log import Change, audit_in_steps
from kavka.broker.config_changes import ConfigResourceType, collect_overrides
from kavka.broker.handlers.k32_describe_configs import known_type, require_for, type_name
from kavka.broker.security.authorization import Operation
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.keys import api_name
from kavka.protocol.messages.k33_alter_configs import (
    AlterConfigsRequest,
    AlterConfigsResource,
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
)
from kavka.replication.store.sizes import CONCURRENT_CHANGES
from kavka.runtime.time_slicing import map_in_batches

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


class _Resource(Protocol):
    resource_type: int
    resource_name: str


async def handle(
    broker: "Broker", request: "Request", body: AlterConfigsRequest
) -> AlterConfigsResponse:
    async def replace(kind: ConfigResourceType, resource: AlterConfigsResource) -> None:
        if kind is ConfigResourceType.BROKER_LOGGER:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                "AlterConfigs is deprecated and does not support the resource type BROKER_LOGGER",
            )
        overrides = collect_overrides((config.name, config.value) for config in resource.configs)
        await broker.config_admin.replace(
            kind, resource.resource_name, overrides, validate_only=body.validate_only
        )

    responses = await alter_each(
        broker, request, body.resources, replace, _audited_change, body.validate_only
    )
    return AlterConfigsResponse(responses=responses)


def _audited_change(resource: AlterConfigsResource) -> Change:
    names = [each.name for each in resource.configs if each.value is not None]
    return {"settings": ",".join(names), "reset": "*"}


async def alter_each[ResourceT: _Resource](
    broker: "Broker",
    request: "Request",
    resources: Sequence[ResourceT],
    alter: Callable[[ConfigResourceType, ResourceT], Awaitable[None]],
    audited_change: Callable[[ResourceT], Change],
    validate_only: bool,
) -> list[AlterConfigsResourceResponse]:
    """Authorize, alter and audit the resources of an AlterConfigs or IncrementalAlterConfigs.

    A KafkaError from ``alter`` fails only its own resource.
    """
    occurrences = Counter((each.resource_type, each.resource_name) for each in resources)

    async def attempt(resource: ResourceT) -> AlterConfigsResourceResponse:
        resource_type, name = resource.resource_type, resource.resource_name
        response = AlterConfigsResourceResponse(resource_type=resource_type, resource_name=name)
        try:
            if occurrences[resource_type, name] > 1:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST, "Each resource must appear at most once."
                )
            kind = known_type(broker, request, resource_type)
            require_for(broker, request, Operation.ALTER_CONFIGS, kind, name)
            await alter(kind, resource)
        except KafkaError as error:
            response.error_code, response.error_message = error.code, error.message
        return response

    responses: list[AlterConfigsResourceResponse] = []
    # Types take turns, because a topic's configs may depend on the broker's before them.
    for _, of_type in groupby(resources, lambda each: each.resource_type):
        responses += await map_in_batches(attempt, [*of_type], CONCURRENT_CHANGES)
    if not validate_only:
        auditing = audit_in_steps(
            request,
            api_name(request.key),
            (
                (
                    f"{type_name(each.resource_type).title()}:{each.resource_name}",
                    each.error_code,
                    audited_change(resource),
                )
                for resource, each in zip(resources, responses, strict=True)
            ),
        )
        await broker.scheduler.complete(auditing)
    return responses
