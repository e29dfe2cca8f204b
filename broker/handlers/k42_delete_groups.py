"""DeleteGroups (42): delete empty groups with all their offsets or share partitions.

Versions:

* v0: The original version (KIP-229).
* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Uses the flexible encoding (KIP-482).
* v3: Adds an error message for each group. It stays null, as in Kafka for these errors.
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit_each
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, Resource, denied_among
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k42_delete_groups import (
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_GROUPS_PER_CHUNK = 5  # small, because each group may have many offsets


def handle(broker: "Broker", request: "Request", body: DeleteGroupsRequest) -> SlicedWork[Pending]:
    groups = dict.fromkeys(body.groups_names)
    denied = denied_among(broker, request, Operation.DELETE, Resource.GROUP, groups)
    denied_results = dict.fromkeys(denied, ErrorCode.GROUP_AUTHORIZATION_FAILED)
    allowed = [group_id for group_id in groups if group_id not in denied]
    chunks = [
        allowed[at : at + _GROUPS_PER_CHUNK] for at in range(0, len(allowed), _GROUPS_PER_CHUNK)
    ] or [[]]
    outstanding = len(chunks)
    results: dict[str, ErrorCode] = {}
    pending = Pending()

    def deleted(outcome: dict[str, ErrorCode]) -> None:
        nonlocal outstanding
        results.update(outcome)
        outstanding -= 1
        if outstanding:
            return
        audit_each(
            request,
            "DeleteGroups",
            ((f"Group:{group_id}", code) for group_id, code in results.items()),
        )
        pending.complete(
            DeleteGroupsResponse(
                results=[
                    DeletableGroupResult(group_id=group_id, error_code=code)
                    for group_id, code in (results | denied_results).items()
                ]
            )
        )

    for chunk in chunks:
        broker.groups.delete_groups(chunk, deleted)
        yield
    return pending
