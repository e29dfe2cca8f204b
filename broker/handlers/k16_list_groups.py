"""ListGroups (16): list the groups that this broker coordinates.

While groups are loading, the list is incomplete and the error is COORDINATOR_LOAD_IN_PROGRESS.

Versions:

* v1: The response has ``throttle_time_ms``.
* v2: The broker sends the response before it throttles the client (KIP-219).
* v3: Uses the flexible encoding (KIP-482).
* v4: Can filter by state, and the response has each group's state (KIP-518).
* v5: Can filter by group type, and the response has each group's type (KIP-848).
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from kavka.broker.groups.model import GroupListing
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import CLUSTER_NAME, Operation, Resource, would_allow
from kavka.protocol.messages.k16_list_groups import (
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: ListGroupsRequest
) -> SlicedWork[ListGroupsResponse]:
    error, groups = broker.groups.list_groups()
    is_requested = listing_filter(body.states_filter, body.types_filter)
    describe = Operation.DESCRIBE
    sees_all = would_allow(broker, request, describe, Resource.CLUSTER, CLUSTER_NAME)
    response = ListGroupsResponse(error_code=error)
    for group in groups:
        yield
        if not is_requested(group):
            continue
        name = group.group_id
        if sees_all or would_allow(broker, request, describe, Resource.GROUP, name):
            response.groups.append(
                ListedGroup(
                    group_id=name,
                    protocol_type=group.protocol_type,
                    group_state=group.state,
                    group_type=group.type,
                )
            )
    return response


def listing_filter(
    states: Iterable[str] = (), types: Iterable[str] = ()
) -> Callable[[GroupListing], bool]:
    """Return a case-insensitive test for a group's state and type. An empty filter allows all."""
    state_filter = {state.strip().lower() for state in states}
    type_filter = {name.lower() for name in types}

    def is_requested(group: GroupListing) -> bool:
        if state_filter and group.state.lower() not in state_filter:
            return False
        return not type_filter or group.type in type_filter

    return is_requested
