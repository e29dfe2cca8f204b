"""The events that take a whole broker away from its clients."""

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.disruptions import Effect
from kavka.testing.chaos.occasions import SUBJECTS_MAX, Note, Occasions
from kavka.testing.chaos.plan import OUTAGES, ChaosPlan, Event
from kavka.testing.chaos.reach import Reach
from kavka.testing.chaos.reserve import Reserve
from kavka.testing.faults.fault_rules import DISCONNECT, Plan
from kavka.testing.messages.targets import INTER_BROKER_LISTENER, ClientRequest

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_OCCASION_APIS: Final = ("Produce", "Fetch", "OffsetCommit")


class _Outage(NamedTuple):
    event: Event
    end: float
    clients: set[str]


class _Refusal:
    """A time in which a broker refuses its clients' connections. Create it on the broker's loop."""

    def __init__(self, broker: "Broker", seconds: float) -> None:
        self.loop = broker.loop
        listeners = broker.network.open_listeners()
        self._listeners = [each for each in listeners if each.name != INTER_BROKER_LISTENER]
        self.loop.call_later(seconds, self.end)
        for each in self._listeners:
            each.refuse()

    def end(self) -> None:
        """Accept connections again, unless this refusal has ended already."""
        while self._listeners:
            listener = self._listeners.pop()
            if listener.is_bound:
                listener.listen()


class Outages:
    """The outages of one run. Not thread-safe.

    They cut off only the clients that have read or written. Few libraries can start in an outage.
    Only a refused connection meets any client, since it has no client id.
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
        self._refusals: dict[int, _Refusal] = {}  # the latest of each broker

    def stop(self) -> None:
        """End the refusals, so that they do not reach the next test."""
        for each in self._refusals.values():
            with suppress(RuntimeError):  # the broker has stopped
                each.loop.call_soon_threadsafe(each.end)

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
        if event is Event.REFUSED_CONNECTIONS:
            if earlier := self._refusals.get(broker.node_id):
                earlier.end()
            self._refusals[broker.node_id] = _Refusal(broker, OUTAGES[event])
        for each in broker.network.manager.connections:
            if each.client_id in self.clients:
                broker.loop.call_soon(each.close)
