"""A group member without a client: it takes its share of the partitions, and reads nothing."""

import json
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.messages import HeartbeatOutcome, HeartbeatParams
from kavka.broker.groups.model import JoinParams, JoinResult, LeavingMember, SyncParams
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.consumer_protocol import read_subscription, version_of
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers import events, operations

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_HOST: Final = "/127.0.0.1"
_HEARTBEAT_SECONDS: Final = 0.03
_STICKY: Final = ("sticky", "cooperative-sticky")  # a new member sends them no user data
_FAUST: Final = "faust"


async def join(brokers: Sequence["Broker"], group: str) -> None:
    """Add a guest to a consumer group. Raises KafkaError."""
    if any(each.client_id == events.GUEST for each in await events.members_of(brokers, group)):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"another member has already joined {group!r}")
    coordinator = await operations.group_coordinator(brokers, group)
    await operations.call_on(coordinator, Guest(coordinator, group, events.GUEST).join)


async def leave(brokers: Sequence["Broker"], group: str) -> None:
    """Remove the guest that :func:`join` has added, if it is still there."""
    if (await events.group_status(brokers, group)).members:
        coordinator = await operations.group_coordinator(brokers, group)
        await operations.call_on(coordinator, partial(remove, coordinator, group, events.GUEST))


def remove(coordinator: "Broker", group: str, client_id: str) -> None:
    """Remove a guest, also one that a new coordinator has loaded from the log."""
    if coordinator.groups.registry.status(group) is ErrorCode.NONE:
        for each in events.status_on(coordinator, group).members:
            if each.client_id == client_id:
                leaving = LeavingMember(each.member_id, reason=events.REASON)
                coordinator.groups.leave(group, [leaving], lambda *_: None)


def is_member(coordinator: "Broker", group: str, client_id: str) -> bool:
    """Return whether a guest is in a group that this broker coordinates."""
    if coordinator.groups.registry.status(group) is not ErrorCode.NONE:
        return False
    return any(each.client_id == client_id for each in events.status_on(coordinator, group).members)


class Guest:
    """A member that subscribes like the group's first one. It runs on the coordinator's loop.

    It leaves when the group has been stable for ``seconds``, when ``is_welcome`` returns False, and
    when it is alone or would have to compute the assignment.
    """

    def __init__(
        self,
        coordinator: "Broker",
        group: str,
        client_id: str,
        seconds: float = math.inf,
        is_welcome: Callable[[], bool] = lambda: True,
    ) -> None:
        self.coordinator = coordinator
        self._group = group
        self._client_id = client_id
        self._seconds = seconds
        self._is_welcome = is_welcome
        self._member_id = ""
        self._stable_since = real_monotonic()
        self._next_request: Callable[[], None] | None = None  # None while it awaits a response

    def join(self) -> None:
        """Join the group. Raises KafkaError if its members cannot be imitated, or it is full."""
        group = self.coordinator.groups.registry.find(self._group)
        if isinstance(group, ConsumerGroup) and group.data.members:
            first = next(iter(group.data.members.values()))
            beat = HeartbeatParams(
                "", 0, None, None, self._client_id, _HOST, first.rebalance_timeout_ms, first.topics
            )
            self._consumer_heartbeat(beat._replace(owned=frozenset()))
        elif isinstance(group, ClassicGroup) and group.members and group.is_consumer_group:
            self._join_classic(_imitation(group, self._client_id))
        else:
            problem = f"{self._group!r} is not a consumer group with members"
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, problem)
        members = events.status_on(self.coordinator, self._group).members
        self._member_id = next((m.member_id for m in members if m.client_id == self._client_id), "")
        if not self._member_id:
            problem = f"group {self._group!r} admits no further member"
            raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, problem)
        self.coordinator.loop.call_soon(self._tick)

    def _tick(self) -> None:
        if self.coordinator.groups.registry.status(self._group) is not ErrorCode.NONE:
            return
        status, now = events.status_on(self.coordinator, self._group), real_monotonic()
        if all(each.member_id != self._member_id for each in status.members):
            return
        if status.state != events.STABLE:
            self._stable_since = now
        is_over = now - self._stable_since > self._seconds or not self._is_welcome()
        if is_over or len(status.members) == 1:
            self._leave()
        elif (request := self._next_request) is not None:
            self._next_request = None
            request()
        self.coordinator.loop.call_later(_HEARTBEAT_SECONDS, self._tick)

    def _leave(self) -> None:
        remove(self.coordinator, self._group, self._client_id)

    def _consumer_heartbeat(self, beat: HeartbeatParams) -> None:
        def done(outcome: HeartbeatOutcome) -> None:
            self._next_request = self._leave
            if (reply := outcome.reply) is not None:
                owned = beat.owned if reply.assigned is None else reply.assigned
                following = beat._replace(member_id=reply.member_id, epoch=reply.epoch, owned=owned)
                self._next_request = partial(self._consumer_heartbeat, following)

        self.coordinator.groups.consumers.heartbeat(self._group, beat, done)

    def _join_classic(self, params: JoinParams) -> None:
        groups = self.coordinator.groups

        def joined(result: JoinResult) -> None:
            can_stay = result.error is ErrorCode.NONE and result.leader != result.member_id
            self._next_request = partial(sync, result.generation) if can_stay else self._leave

        def sync(generation: int) -> None:
            request = SyncParams(self._member_id, None, generation, None, None)
            groups.sync(self._group, request, lambda _: None)
            heartbeat(generation)

        def heartbeat(generation: int) -> None:
            if groups.heartbeat(self._group, self._member_id, None, generation) is ErrorCode.NONE:
                self._next_request = partial(heartbeat, generation)
            else:
                self._join_classic(params)

        groups.join(self._group, params._replace(member_id=self._member_id), joined)


def _imitation(group: ClassicGroup, client_id: str) -> JoinParams:
    """Return the JoinGroup of a new instance of a group's first member. Raises KafkaError."""
    first, protocols = next(iter(group.members)), []
    for name, metadata in first.protocols:
        # KafkaJS numbers its versions differently, and only the sticky assignors need a later one
        # than 0. Without it, librdkafka's crashes.
        version = version_of(metadata) if name in _STICKY else 0
        prefix = version.to_bytes(2, "big")
        subscription = read_subscription(prefix + metadata[2:])
        if name == _FAUST and (data := _new_worker(subscription.user_data)):
            subscription.user_data = data
            protocols.append((name, metadata[:2] + codec.encode(subscription, version)))
            continue
        if subscription.user_data and name not in _STICKY:  # as in Kafka Streams
            raise KafkaError(
                ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
                f"the assignor {name!r} needs data that only the application has; "
                "start a second instance instead",
            )
        subscription.user_data = b""
        subscription.owned_partitions, subscription.generation_id = [], -1
        protocols.append((name, prefix + codec.encode(subscription, version)))
    timeouts = first.session_timeout_ms, first.rebalance_timeout_ms
    return JoinParams("", None, client_id, _HOST, *timeouts, "consumer", tuple(protocols))


def _new_worker(user_data: bytes | None) -> bytes | None:
    """Return a Faust worker's user data without its partitions, or None for an unknown format."""
    try:
        worker = json.loads(user_data or b"")
        worker["assignment"] |= {"actives": {}, "standbys": {}}
    except KeyError, TypeError, ValueError:
        return None
    return json.dumps(worker).encode()
