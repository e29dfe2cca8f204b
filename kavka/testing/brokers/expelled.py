"""The state that lets an expulsion from a group have the same effect on every client.

After a test has expelled a member, two kinds of request get a response that Kafka gives in a
slightly different situation.
"""

from typing import Final

from kavka.protocol.errors import ErrorCode
from kavka.testing.messages.error_responses import error_response
from kavka.testing.messages.targets import ClientRequest

APIS: Final = (8, 9, 11, 12, 13)  # OffsetCommit, OffsetFetch, JoinGroup, Heartbeat, LeaveGroup


class ExpelledMembers:
    """The groups from which a test has expelled members, and the members' connections."""

    def __init__(self) -> None:
        self.topics: dict[str, list[str]] = {}
        """Each group's last subscription, which still counts for its lag while it is empty."""
        self._groups: dict[tuple[int, str], str] = {}  # by broker id and client address

    def observe(self, request: ClientRequest, peer: str) -> None:
        """Note whether a connection acts as a member of a classic group."""
        connection = request.broker.node_id, peer
        if request.api in ("JoinGroup", "LeaveGroup"):
            self._groups.pop(connection, None)
        elif getattr(request.body, "member_id", "") and not has_consumer_protocol(request):
            self._groups[connection] = request.body.group_id

    def rejection(self, request: ClientRequest, peer: str) -> bytes | None:
        """Return an error response if an expelled member commits without a generation.

        aiokafka and Java's KIP-848 consumer do so before they rejoin. Any other member makes that
        commit fail, but an empty group would accept it, and nothing would be delivered again.
        """
        body = request.body
        if request.api != "OffsetCommit" or body.generation_id_or_member_epoch >= 0:
            return None
        was_member = self._groups.get((request.broker.node_id, peer)) == body.group_id
        if body.group_id in self.topics and (body.member_id or was_member):
            response = error_response(request.key, body, ErrorCode.UNKNOWN_MEMBER_ID)
            return request.encode_response(response)
        return None


def adjusted_frame(request: ClientRequest) -> memoryview:
    """Return a request's frame, without the ids of expelled members if it is an OffsetFetch.

    The request then succeeds, as it would have a moment before the expulsion. Java's KIP-848
    consumer would throw the error from ``poll`` instead of rejoining.
    """
    if request.api != "OffsetFetch":
        return request.frame
    for each in request.body.groups:
        _, group = request.broker.groups.consumers.describe(each.group_id)
        if group is not None and each.member_id not in group.data.members:
            each.member_id, each.member_epoch = None, -1
    return request.frame_with(request.body)


def has_consumer_protocol(request: ClientRequest) -> bool:
    """Return whether a request's group uses the protocol of KIP-848."""
    return request.broker.groups.consumers.describe(request.body.group_id)[1] is not None
