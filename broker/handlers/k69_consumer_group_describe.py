"""ConsumerGroupDescribe (69): describe the members and assignments of consumer groups (KIP-848).

Classic groups and unknown groups both get GROUP_ID_NOT_FOUND, which makes tools fall back to
DescribeGroups.

Versions:

* v0: Uses the flexible encoding (KIP-482).
* v1: Says whether each member uses the classic or the consumer protocol (KIP-1099).
"""

from typing import TYPE_CHECKING

from kavka.broker.handlers.group_members import (
    describe_each,
    described_assignment,
    require_visible_topics,
)
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k69_consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    Member,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_CLASSIC = 0  # member types
_CONSUMER = 1


def handle(
    broker: "Broker", request: "Request", body: ConsumerGroupDescribeRequest
) -> SlicedWork[ConsumerGroupDescribeResponse]:
    groups = yield from describe_each(
        broker,
        request,
        body.group_ids,
        DescribedGroup,
        _describe,
        with_operations=body.include_authorized_operations,
    )
    return ConsumerGroupDescribeResponse(groups=groups)


def _describe(broker: "Broker", request: "Request", group_id: str) -> SlicedWork[DescribedGroup]:
    error, group = broker.groups.consumers.describe(group_id)
    if group is None:
        message = None
        if error is ErrorCode.GROUP_ID_NOT_FOUND:
            message = broker.groups.registry.not_found_message(group_id, "consumer")
        raise KafkaError(error, message)
    require_visible_topics(broker, request, group.subscribed_topics())
    data = group.data  # a snapshot, because changes replace it
    described = DescribedGroup(
        group_id=group.group_id,
        group_state=group.state,
        group_epoch=data.epoch,
        assignment_epoch=data.target_epoch,
        assignor_name=group.assignor(),
    )
    for member in data.members.values():
        described.members.append(
            Member(
                member_id=member.member_id,
                instance_id=member.instance_id,
                rack_id=member.rack_id,
                member_epoch=member.epoch,
                client_id=member.client_id,
                client_host=member.client_host,
                subscribed_topic_names=sorted(member.names),
                subscribed_topic_regex=member.regex or "",
                assignment=described_assignment(broker, member.holds),
                target_assignment=described_assignment(broker, data.target_of(member.member_id)),
                member_type=_CONSUMER if member.classic is None else _CLASSIC,
            )
        )
        yield
    return described
