"""ShareGroupDescribe (77): describe the members and assignments of share groups (KIP-932).

v1 only.
"""

from typing import TYPE_CHECKING

from kavka.broker.groups.share import assignor
from kavka.broker.handlers.group_members import (
    describe_each,
    described_assignment,
    require_visible_topics,
)
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.protocol.messages.k77_share_group_describe import (
    DescribedGroup,
    Member,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: ShareGroupDescribeRequest
) -> SlicedWork[ShareGroupDescribeResponse]:
    groups = yield from describe_each(
        broker,
        request,
        body.group_ids,
        DescribedGroup,
        _describe,
        with_operations=body.include_authorized_operations,
    )
    return ShareGroupDescribeResponse(groups=groups)


def _describe(broker: "Broker", request: "Request", group_id: str) -> SlicedWork[DescribedGroup]:
    group = broker.groups.shares.store.find(group_id)
    require_visible_topics(broker, request, group.data.subscribed_topics())
    data = group.data  # a snapshot, because changes replace it
    described = DescribedGroup(
        group_id=group_id,
        group_state=group.state,
        group_epoch=data.epoch,
        assignment_epoch=data.target_epoch,
        assignor_name=assignor.NAME,
    )
    for member in data.members.values():
        described.members.append(
            Member(
                member_id=member.member_id,
                rack_id=member.rack_id,
                member_epoch=member.epoch,
                client_id=member.client_id,
                client_host=member.client_host,
                subscribed_topic_names=sorted(member.topics),
                assignment=described_assignment(broker, member.assigned),
            )
        )
        yield
    return described
