"""DescribeGroups (15): describe the state, protocol and members of groups.

Versions:

* v1: The response has ``throttle_time_ms``.
* v2: The broker sends the response before it throttles the client (KIP-219).
* v3: Can return authorized operations (KIP-430).
* v4: Returns the group instance ids of static members (KIP-345).
* v5: Uses the flexible encoding (KIP-482).
* v6: Returns GROUP_ID_NOT_FOUND and an error message for unknown groups (KIP-1043).

A group that is unknown or not a classic group is reported as Dead, before v6 without an error. A
group that is listed several times is described only once, so that a small request cannot cause a
huge response.
"""

from typing import TYPE_CHECKING

from kavka.broker.config_changes import ConfigResourceType
from kavka.broker.groups.model import GroupState
from kavka.broker.handlers.k32_describe_configs import is_known_type
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import (
    Operation,
    Resource,
    authorized_operations,
    is_allowed,
)
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k15_describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_FIRST_WITH_NOT_FOUND = 6
_CONFIG_OPERATIONS = 1 << Operation.DESCRIBE_CONFIGS | 1 << Operation.ALTER_CONFIGS


def handle(
    broker: "Broker", request: "Request", body: DescribeGroupsRequest
) -> SlicedWork[DescribeGroupsResponse]:
    response = DescribeGroupsResponse()
    for group_id in dict.fromkeys(body.groups):
        if not is_allowed(broker, request, Operation.DESCRIBE, Resource.GROUP, group_id):
            code = ErrorCode.GROUP_AUTHORIZATION_FAILED
            group = DescribedGroup(error_code=code, group_id=group_id)
        else:
            group = _describe(broker, group_id, request.version)
            if body.include_authorized_operations and group.error_code == ErrorCode.NONE:
                group.authorized_operations = authorized_operations(
                    broker, request, Resource.GROUP, group_id
                )
                if not is_known_type(broker, request, ConfigResourceType.GROUP):
                    group.authorized_operations &= ~_CONFIG_OPERATIONS
        response.groups.append(group)
        yield
    return response


def _describe(broker: "Broker", group_id: str, version: int) -> DescribedGroup:
    error, group = broker.groups.describe(group_id)
    message = None
    if group.state == GroupState.DEAD and version >= _FIRST_WITH_NOT_FOUND:
        error = ErrorCode.GROUP_ID_NOT_FOUND
        message = broker.groups.registry.not_found_message(group_id, "classic")
    return DescribedGroup(
        error_code=error,
        error_message=message,
        group_id=group_id,
        group_state=group.state,
        protocol_type=group.protocol_type,
        protocol_data=group.protocol,
        members=[
            DescribedGroupMember(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                member_metadata=member.metadata,
                member_assignment=member.assignment,
            )
            for member in group.members
        ],
    )
