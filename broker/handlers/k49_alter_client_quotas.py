"""AlterClientQuotas (49): set or remove quotas for users, client ids and IP addresses (KIP-546).

Any broker serves this request. Each entity has its own result.

Versions:

* v1: Uses the flexible encoding (KIP-482).
"""

import asyncio
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from kavka.audit.log import Change, audit_each
from kavka.broker.quotas import admin
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k49_alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    EntityData,
    EntryData,
    EntryResult,
)
from kavka.replication.store.sizes import CONCURRENT_CHANGES
from kavka.runtime.time_slicing import map_in_batches

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: AlterClientQuotasRequest
) -> AlterClientQuotasResponse:
    try:
        require_cluster(broker, request, Operation.ALTER_CONFIGS)
    except KafkaError as error:
        return _failed(error, body)
    turns: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    async def alter(entry: EntryData) -> EntryResult:
        # The entries of one entity apply in their order.
        async with turns.setdefault(admin.stored_name(_named(entry)), asyncio.Lock()):
            return await _alter(broker, entry, body.validate_only)

    results = await map_in_batches(alter, body.entries, CONCURRENT_CHANGES)
    if not body.validate_only:
        audit_each(
            request,
            "AlterClientQuotas",
            (
                (_audit_resource(result.entity), result.error_code, _audited_change(entry))
                for entry, result in zip(body.entries, results, strict=True)
            ),
        )
    return AlterClientQuotasResponse(entries=results)


async def _alter(broker: "Broker", entry: EntryData, validate_only: bool) -> EntryResult:
    result = EntryResult(entity=entry.entity)
    steps = [admin.QuotaChange(step.key, step.value, step.remove) for step in entry.ops]
    try:
        await admin.alter(broker.override_store, _named(entry), steps, validate_only=validate_only)
    except KafkaError as error:
        result.error_code, result.error_message = error.code, error.message
    return result


def _named(entry: EntryData) -> list[tuple[str, str | None]]:
    return [(each.entity_type, each.entity_name) for each in entry.entity]


def _audit_resource(entity: list[EntityData]) -> str:
    names = ",".join(f"{each.entity_type}={each.entity_name or '<default>'}" for each in entity)
    return f"ClientQuota:{names}"


def _audited_change(entry: EntryData) -> Change:
    changed = [step.key for step in entry.ops if not step.remove]
    reset = [step.key for step in entry.ops if step.remove]
    return {"settings": ",".join(changed), "reset": ",".join(reset)}


def _failed(error: KafkaError, body: AlterClientQuotasRequest) -> AlterClientQuotasResponse:
    return AlterClientQuotasResponse(
        entries=[
            EntryResult(error_code=error.code, error_message=error.message, entity=entry.entity)
            for entry in body.entries
        ]
    )


def error_response(code: ErrorCode, body: AlterClientQuotasRequest) -> AlterClientQuotasResponse:
    return _failed(KafkaError(code), body)
