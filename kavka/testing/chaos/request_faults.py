"""The events of chaos that fail a single request."""

from collections import Counter
from typing import Final

from kavka.testing.brokers.expelled import has_consumer_protocol
from kavka.testing.chaos.disruptions import Effect
from kavka.testing.chaos.occasions import Note, Occasions
from kavka.testing.chaos.plan import Event
from kavka.testing.faults.fault_rules import DISCONNECT, ERROR, LOSE_RESPONSE, Plan
from kavka.testing.messages.targets import ClientRequest

_COMMIT_ATTEMPTS: Final = 3  # librdkafka repeats a commit twice before the application hears of it
FAULTS: Final = {
    Event.LOST_ACK: Plan(LOSE_RESPONSE, "Produce"),
    Event.LOST_WRITE: Plan(DISCONNECT, "Produce"),
    Event.PRODUCE_ERROR: Plan(ERROR, "Produce", error="NOT_LEADER_OR_FOLLOWER"),
    Event.FETCH_ERROR: Plan(ERROR, "Fetch", error="NOT_LEADER_OR_FOLLOWER"),
    Event.COMMIT_ERROR: Plan(ERROR, "OffsetCommit", error="COORDINATOR_LOAD_IN_PROGRESS"),
    Event.LOST_END_ACK: Plan(LOSE_RESPONSE, "EndTxn"),
    Event.ILLEGAL_GENERATION: Plan(ERROR, "OffsetCommit", error="ILLEGAL_GENERATION"),
    Event.REBALANCE_AT_COMMIT: Plan(ERROR, "OffsetCommit", error="REBALANCE_IN_PROGRESS"),
    Event.REFUSED_WRITE: Plan(ERROR, "Produce", error="INVALID_RECORD"),
}
_CLASSIC_ONLY: Final = (Event.ILLEGAL_GENERATION, Event.REBALANCE_AT_COMMIT)


class RequestFaults:
    """The faults of one run. Not thread-safe."""

    def __init__(self, occasions: Occasions, note: Note) -> None:
        self._occasions = occasions
        self._note = note
        self._failing_commits: Counter[str] = Counter()  # how many more, by group

    def fault(self, request: ClientRequest, subjects: list[str]) -> Effect | None:
        """Count a request for its topics, group or producer, and return its fault if one is due."""
        if request.api == "OffsetCommit" and self._failing_commits[subjects[0]]:
            self._failing_commits[subjects[0]] -= 1
            return Event.COMMIT_ERROR, FAULTS[Event.COMMIT_ERROR], 0.0
        for event, plan in FAULTS.items():
            if plan.api != request.api:
                continue
            if event in _CLASSIC_ONLY and (
                not request.body.member_id or has_consumer_protocol(request)
            ):
                continue
            if due := [each for each in subjects if self._occasions.is_due(event, each)]:
                self._note(event, request, " and ".join(due))
                if event is Event.COMMIT_ERROR:
                    self._failing_commits[due[0]] = _COMMIT_ATTEMPTS - 1
                return event, plan, 0.0
        return None
