"""The records of Fetch responses, which chaos shortens and delays."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kavka.protocol.errors import KafkaError
from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.batches import count_records, first_records
from kavka.testing.chaos.group import REJOIN_SECONDS
from kavka.testing.chaos.occasions import Note, Occasions
from kavka.testing.chaos.plan import LATE_PARTITIONS_MAX, STALL_SECONDS, ChaosPlan, Event
from kavka.testing.chaos.rebalances import Rebalances
from kavka.testing.chaos.reserve import Reserve
from kavka.testing.messages.targets import ClientRequest, Target

_SMALL_FETCHES: Final = 12  # per topic
_FIRST_FETCH_WITH_BATCHES: Final = 4
_EMPTY_FETCH_SECONDS: Final = 0.3  # some clients commit only between two fetches


class Deliveries:
    """The deliveries of one run. Not thread-safe.

    ``on_delivery`` is told of the records that remain in a response, by partition.
    """

    def __init__(
        self,
        plan: ChaosPlan,
        occasions: Occasions,
        note: Note,
        rebalances: Rebalances,
        reserve: Reserve,
        on_delivery: Callable[[ClientRequest, dict[Target, Any]], None],
    ) -> None:
        self.partitions_read = 0
        """The number of partitions that could have been late."""
        self._plan = plan
        self._occasions = occasions
        self._note = note
        self._rebalances = rebalances
        self._reserve = reserve
        self._on_delivery = on_delivery
        self._withheld_until: dict[Target, float] = {}

    def shape(self, request: ClientRequest, response: Any, waited: float) -> bool | None:
        """Leave records of a Fetch response for later fetches. Return whether any were left.

        Kafka sends at least one batch if it has any. So if all records are to come later, return
        None: the response, which has ``waited`` for some seconds, must wait longer.
        """
        if request.version < _FIRST_FETCH_WITH_BATCHES:
            return False
        names = request.broker.metadata.topic_name
        fetched = {
            Target(None, topic.topic or names(topic.topic_id) or "", data.partition_index): data
            for topic in response.responses
            for data in topic.partitions
            if data.records
        }
        targets = sorted(fetched.keys() & request.fetch_offsets.keys())
        failed = any(p.error_code for t in response.responses for p in t.partitions)
        if not failed and self._rebalances.must_end_empty(request, targets, waited):
            _throttle(request, response)
            return True
        due = [each for each in targets if not self._is_withheld(request, each)]
        due, is_held = self._hold_back(request, {each: fetched[each] for each in due})
        if targets and not due:
            is_reserved = any(self._reserve.withholds(request, each) for each in targets)
            patience = _EMPTY_FETCH_SECONDS if is_reserved else REJOIN_SECONDS
            if waited < patience and not failed:
                return None
            if not is_reserved:
                due = targets
            elif not failed:
                _throttle(request, response)
                return True
        changed = is_held or due != targets
        for target in set(targets).difference(due):
            fetched[target].records = b""
        for target in due:
            changed |= self._shorten(request, target, fetched[target])
        for topic in {each.topic for each in due}:
            if self._occasions.is_due(Event.STALL, topic):
                self._withheld_until[Target(topic=topic)] = real_monotonic() + STALL_SECONDS
        self._on_delivery(request, {each: fetched[each].records for each in due})
        return changed

    def _hold_back(
        self, request: ClientRequest, fetched: dict[Target, Any]
    ) -> tuple[list[Target], bool]:
        """Return the partitions to deliver ahead of an event, and whether that event waits."""
        targets = list(fetched)
        if self._rebalances.hold_back(request, targets):
            return _keep_first_record(request, fetched), True
        if not self._reserve.begins(request, targets):
            return targets, False
        first = _keep_first_record(request, fetched)
        is_needed_for_commit = not (first or self._reserve.precedes_outage)
        return targets if is_needed_for_commit else first, True

    def _is_withheld(self, request: ClientRequest, target: Target) -> bool:
        if self._reserve.withholds(request, target):
            return True
        until = self._withheld_until
        if target not in until:
            self._plan_lateness(request, target)
        now = real_monotonic()
        if now < until.get(Target(topic=target.topic), 0.0):
            self._note(Event.STALL, request, f"topic {target.topic!r}")
            return True
        return now < until.get(target, 0.0) or self._rebalances.withholds(request, target)

    def _plan_lateness(self, request: ClientRequest, target: Target) -> None:
        if not 0 < self._occasions.count("late", target.topic) <= LATE_PARTITIONS_MAX:
            return
        seconds = self._plan.lateness[self.partitions_read % LATE_PARTITIONS_MAX]
        self.partitions_read += 1
        self._withheld_until[target] = real_monotonic() + seconds
        if seconds:
            self._note(Event.LATE_PARTITIONS, request, target, seconds)

    def _shorten(self, request: ClientRequest, target: Target, data: Any) -> bool:
        count = self._plan.fetch_records
        occasion = self._occasions.count(Event.SMALL_FETCHES, target.topic)
        if not (count and 0 < occasion <= _SMALL_FETCHES):
            return False
        with suppress(KafkaError):  # the client reports a corrupt batch
            if fewer := first_records(data.records, request.fetch_offsets[target], count):
                data.records = fewer
                self._note(Event.SMALL_FETCHES, request, f"topic {target.topic!r}", count)
                return True
        return False


def _throttle(request: ClientRequest, response: Any) -> None:
    """Turn a Fetch response into the empty one that Kafka sends to a client above its quota."""
    response.responses = []
    response.throttle_time_ms = 1
    if request.body.session_epoch <= 0:
        response.session_id = 0  # it opens no session


def _keep_first_record(request: ClientRequest, fetched: dict[Target, Any]) -> list[Target]:
    """Cut the first partition to one record and return it, unless no record would remain."""
    offsets = request.fetch_offsets
    if sum(count_records(data.records, offsets[each]) for each, data in fetched.items()) < 2:
        return []
    target, data = next(iter(fetched.items()))
    with suppress(KafkaError):  # the client reports a corrupt batch
        data.records = first_records(data.records, offsets[target], 1) or data.records
    return [target]
