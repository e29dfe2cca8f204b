"""The events of chaos that last for a while, and fail or delay several requests."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from kavka.protocol.errors import ErrorCode
from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.plan import SLOW_ACK_SECONDS, SLOW_JOIN_SECONDS, ChaosPlan, Event
from kavka.testing.faults.fault_rules import DELAY, ERROR, Plan
from kavka.testing.messages.targets import HEARTBEAT_APIS, ClientRequest

_CLIENTS_MAX: Final = 1_000
_TRANSACTION_APIS: Final = {"InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"}
_OFFSET_APIS: Final = {"OffsetFetch", "OffsetCommit", "TxnOffsetCommit"}
_COORDINATOR_APIS: Final = {"FindCoordinator", *_OFFSET_APIS, *_TRANSACTION_APIS}


type Effect = tuple[Event, Plan, float]
"""An event, what it does to a request, and until when it will do so again."""


class _Kind(NamedTuple):
    """The APIs that start a disruption, its length, its error, and further APIs that it fails."""

    apis: set[str]
    seconds: float
    error: str | None = None  # None delays the responses until the end
    also: frozenset[str] = frozenset()


_KINDS: Final = {
    Event.WRITE_TIMEOUT: _Kind({"Produce"}, 6.0, "NOT_LEADER_OR_FOLLOWER"),
    Event.SLOW_ACK: _Kind({"Produce"}, SLOW_ACK_SECONDS),
    Event.SLOW_JOIN: _Kind({"JoinGroup", "ConsumerGroupHeartbeat"}, SLOW_JOIN_SECONDS),
    Event.COORDINATOR_MOVE: _Kind(
        _COORDINATOR_APIS, 1.0, "NOT_COORDINATOR", HEARTBEAT_APIS | {"JoinGroup"}
    ),
    Event.NO_LEADER: _Kind(
        {"ListOffsets", "Metadata"}, 1.5, "NOT_LEADER_OR_FOLLOWER", frozenset({"Fetch", "Produce"})
    ),
    Event.UNKNOWN_TOPIC: _Kind({"Metadata"}, 0.5),
}
_NO_LEADER_FOR_CONSUMER: Final = _KINDS[Event.NO_LEADER]._replace(apis={"ListOffsets", "Fetch"})


class Disruptions:
    """The disruptions of one run. ``begins`` counts an occasion, and reports a due event."""

    def __init__(
        self, plan: ChaosPlan, begins: Callable[[Event, ClientRequest, str], bool]
    ) -> None:
        self._kinds = dict(_KINDS)
        if plan.is_aimed(Event.NO_LEADER):
            self._kinds[Event.NO_LEADER] = _NO_LEADER_FOR_CONSUMER
        self._begins = begins
        self._ends: dict[tuple[Event, str], float] = {}
        self._informed: set[str] = set()  # clients that have listed all topics, which do not vanish

    def fault(self, request: ClientRequest) -> Effect | None:
        """Start the disruptions that are due, and return the one that a request meets."""
        is_listing = request.api == "Metadata" and request.targets and request.body.topics is None
        if is_listing and len(self._informed) < _CLIENTS_MAX:
            self._informed.add(request.client_id)
        for event, kind in self._kinds.items():
            if request.api not in kind.apis and request.api not in kind.also:
                continue
            if event is Event.UNKNOWN_TOPIC and request.client_id in self._informed:
                continue
            for subject, topic in _subjects(event, request).items():
                if request.api in kind.apis and self._begins(event, request, subject):
                    self._ends[event, subject] = real_monotonic() + kind.seconds
                end = self._ends.get((event, subject), 0.0)
                if (left := end - real_monotonic()) <= 0 or request.api == "Metadata":
                    continue
                if kind.error is None:
                    return event, Plan(DELAY, seconds=left), end
                is_lookup = request.api == "FindCoordinator"
                error = "COORDINATOR_NOT_AVAILABLE" if is_lookup else kind.error
                return event, Plan(ERROR, request.api, topic=topic, error=error), end
        return None

    def metadata_editor(self) -> Callable[[Any], None] | None:
        """Return a function that shows the disruptions in a Metadata response, if there are any."""
        now = real_monotonic()
        current = {key for key, end in self._ends.items() if now < end}
        return partial(_edit_metadata, current) if current else None


def _edit_metadata(current: set[tuple[Event, str]], response: Any) -> None:
    for topic in response.topics:
        if (Event.UNKNOWN_TOPIC, f"topic {topic.name!r}") in current:
            topic.error_code, topic.partitions = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, []
        elif (Event.NO_LEADER, f"topic {topic.name!r}") in current:
            for each in topic.partitions:
                each.error_code, each.leader_id = ErrorCode.LEADER_NOT_AVAILABLE, -1


def _is_join(request: ClientRequest) -> bool:
    """Return whether a request joins a group. One that only gets a member id is not delayed."""
    body = request.body
    if request.api == "JoinGroup":
        return bool(request.version < 4 or body.member_id or body.group_instance_id)
    return not body.member_epoch


def _subjects(event: Event, request: ClientRequest) -> dict[str, str | None]:
    """Return the descriptions of a request's topics, groups or producers, each with its topic."""
    if not request.targets and not (request.api == "FindCoordinator" and request.is_supported):
        return {}
    body = request.body
    if getattr(body, "acks", 1) == 0 or getattr(body, "member_epoch", 0) < 0:
        return {}  # no client repeats these, and a member that fails to leave blocks its group
    if event is Event.SLOW_JOIN and not _is_join(request):
        return {}
    if event not in (Event.SLOW_JOIN, Event.COORDINATOR_MOVE):
        return {f"topic {each.topic!r}": each.topic for each in request.targets if each.topic}
    if request.api in _TRANSACTION_APIS:
        name = getattr(body, "transactional_id", None)
        name = name or getattr(body, "v3_and_below_transactional_id", None)
        return {f"producer {name!r}": None} if name else {}
    if not request.targets:
        return {f"producer {each!r}": None for each in body.coordinator_keys or [body.key]}
    return {f"group {each.group!r}": None for each in request.targets}
