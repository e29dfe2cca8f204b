"""The events that take a whole broker away from its clients."""

from typing import Final

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.disruptions import Effect
from kavka.testing.chaos.occasions import SUBJECTS_MAX, Note, Occasions
from kavka.testing.chaos.plan import Event
from kavka.testing.faults.fault_rules import DISCONNECT, Plan
from kavka.testing.messages.targets import ClientRequest

_RESTART_SECONDS: Final = 2.0


class Outages:
    """The outages of one run. Not thread-safe."""

    def __init__(self, occasions: Occasions, note: Note) -> None:
        self.clients: set[str] = set()
        """The ids of the clients that have read or written."""
        self._occasions = occasions
        self._note = note
        self._restarts: dict[int, tuple[float, set[str]]] = {}  # the end and the clients, by broker

    def fault(self, request: ClientRequest) -> Effect | None:
        """Cut off the clients that have read or written. Few libraries can start in an outage."""
        broker = request.broker
        if request.api in ("Produce", "Fetch", "OffsetCommit"):
            if len(self.clients) < SUBJECTS_MAX:
                self.clients.add(request.client_id)
            if self._occasions.is_due(Event.RESTART, broker.node_id):
                self._note(Event.RESTART, request, f"Broker {broker.node_id}")
                end = real_monotonic() + _RESTART_SECONDS
                self._restarts[broker.node_id] = end, set(self.clients)
                for each in broker.network.manager.connections:
                    if each.client_id in self.clients:
                        broker.loop.call_soon(each.close)
        end, clients = self._restarts.get(broker.node_id, (0.0, set()))
        is_down = real_monotonic() < end and request.client_id in clients
        return (Event.RESTART, Plan(DISCONNECT), end) if is_down else None
