"""The events that take a whole broker away from its clients."""

from typing import Final, NamedTuple

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.disruptions import Effect
from kavka.testing.chaos.occasions import SUBJECTS_MAX, Note, Occasions
from kavka.testing.chaos.plan import OUTAGES, ChaosPlan, Event
from kavka.testing.chaos.reach import Reach
from kavka.testing.chaos.reserve import Reserve
from kavka.testing.faults.fault_rules import DISCONNECT, Plan
from kavka.testing.messages.targets import ClientRequest

_OCCASION_APIS: Final = ("Produce", "Fetch", "OffsetCommit")


class _Outage(NamedTuple):
    event: Event
    end: float
    clients: set[str]


class Outages:
    """The outages of one run. Not thread-safe.

    They cut off only the clients that have read or written. Few libraries can start in an outage.
    """

    def __init__(
        self, plan: ChaosPlan, occasions: Occasions, note: Note, reach: Reach, reserve: Reserve
    ) -> None:
        self.clients: set[str] = set()
        """The ids of the clients that have read or written."""
        self._plan = plan
        self._occasions = occasions
        self._note = note
        self._reach = reach
        self._reserve = reserve
        self._latest: dict[int, _Outage] = {}  # by broker

    def fault(self, request: ClientRequest) -> Effect | None:
        """Start the outage that is due, and return the one that a request meets."""
        if request.api in _OCCASION_APIS:
            if len(self.clients) < SUBJECTS_MAX:
                self.clients.add(request.client_id)
            for event in OUTAGES:
                if self._is_due(event, request):
                    self._begin(event, request)
        outage = self._latest.get(request.broker.node_id)
        if outage and real_monotonic() < outage.end and request.client_id in outage.clients:
            return outage.event, Plan(DISCONNECT), outage.end
        return None

    def _is_due(self, event: Event, request: ClientRequest) -> bool:
        is_its_turn = self._occasions.is_due(event, request.broker.node_id)
        if not self._plan.is_aimed(event):
            return is_its_turn
        is_fetch = request.api == "Fetch"
        return is_fetch and self._reserve.takes_outage(self._reach.consumers_of(request))

    def _begin(self, event: Event, request: ClientRequest) -> None:
        broker = request.broker
        self._note(event, request, f"Broker {broker.node_id}")
        self._reach.meet(event, self._reach.running(self.clients))
        end = real_monotonic() + OUTAGES[event]
        self._latest[broker.node_id] = _Outage(event, end, set(self.clients))
        for each in broker.network.manager.connections:
            if each.client_id in self.clients:
                broker.loop.call_soon(each.close)
