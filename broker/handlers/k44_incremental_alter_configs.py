"""IncrementalAlterConfigs (44): set, delete, append to or subtract from configs (KIP-339).

Appending to a list config that has no override starts from its default value. The broker's logger
levels can be changed too (KIP-412).

Versions:

* v1: Uses the flexible encoding (KIP-482).
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kavka.audit.log import Change
from kavka.broker.config_changes import (
    AlterConfigOp,
    ConfigChange,
    ConfigResourceType,
    require_this_broker,
)
from kavka.broker.handlers.k33_alter_configs import alter_each
from kavka.broker.logging import levels
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k44_incremental_alter_configs import (
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: IncrementalAlterConfigsRequest
) -> IncrementalAlterConfigsResponse:
    async def change(kind: ConfigResourceType, resource: AlterConfigsResource) -> None:
        changes = [ConfigChange(c.name, c.config_operation, c.value) for c in resource.configs]
        if kind is ConfigResourceType.BROKER_LOGGER:
            require_this_broker(resource.resource_name, broker.node_id)
            _change_loggers(changes, body.validate_only)
        else:
            await broker.config_admin.change(
                kind, resource.resource_name, changes, validate_only=body.validate_only
            )

    responses = await alter_each(
        broker, request, body.resources, change, _audited_change, body.validate_only
    )
    return IncrementalAlterConfigsResponse(responses=responses)


def _audited_change(resource: AlterConfigsResource) -> Change:
    changed = [c.name for c in resource.configs if c.config_operation != AlterConfigOp.DELETE]
    reset = [c.name for c in resource.configs if c.config_operation == AlterConfigOp.DELETE]
    return {"settings": ",".join(changed), "reset": ",".join(reset)}


def _change_loggers(changes: Sequence[ConfigChange], validate_only: bool) -> None:
    """Change logger levels atomically: every change is validated before any is applied."""
    for change in changes:
        levels.require(change.name)
        if change.operation == AlterConfigOp.SET and change.value is not None:
            levels.require_level(change.name, change.value)
        elif change.operation == AlterConfigOp.DELETE:
            levels.require_parent(change.name)
        else:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"Only the operations SET and DELETE are allowed for logger {change.name}",
            )
    if validate_only:
        return
    for change in changes:
        if change.value is not None and change.operation == AlterConfigOp.SET:
            levels.set_level(change.name, change.value)
        else:
            levels.unset_level(change.name)
