"""DescribeClientQuotas (48): list the client quotas that match a filter (KIP-546).

An entity must match all components of the filter. Unless the filter is strict, the entity may also
have entity types that the filter does not mention.

Versions:

* v1: Uses the flexible encoding (KIP-482).
"""

from itertools import starmap
from typing import TYPE_CHECKING

from kavka.broker.quotas import admin
from kavka.broker.requests.time_slicing import lazy_array
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k48_describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: DescribeClientQuotasRequest
) -> DescribeClientQuotasResponse:
    components = [
        admin.FilterComponent(each.entity_type, each.match_type, each.match)
        for each in body.components
    ]
    try:
        require_cluster(broker, request, Operation.DESCRIBE_CONFIGS)
        store = broker.override_store
        matches = await admin.describe(store, components, strict=body.strict)
    except KafkaError as error:
        return DescribeClientQuotasResponse(
            error_code=error.code, error_message=error.message, entries=None
        )
    entries = lazy_array(len(matches), lambda: starmap(_entry, matches))
    return DescribeClientQuotasResponse(entries=entries)


def _entry(entity: admin.Entity, quotas: dict[str, float]) -> EntryData:
    return EntryData(
        entity=[EntityData(entity_type=kind, entity_name=name) for kind, name in entity.items()],
        values=[ValueData(key=key, value=value) for key, value in quotas.items()],
    )


def error_response(
    code: ErrorCode, body: DescribeClientQuotasRequest
) -> DescribeClientQuotasResponse:
    return DescribeClientQuotasResponse(error_code=code, entries=None)
