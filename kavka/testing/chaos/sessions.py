"""The sessions of consumers that closed while chaos kept them from their coordinator."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING

from kavka.protocol.errors import ErrorCode
from kavka.testing.brokers import events
from kavka.testing.brokers.expelled import ExpelledMembers
from kavka.testing.chaos.group import REJOIN_SECONDS
from kavka.testing.chaos.plan import OUTAGES, Event, Selection
from kavka.testing.messages.targets import MEMBERSHIP_APIS, ClientRequest

if TYPE_CHECKING:
    from kavka.broker.context import Broker


class AbandonedSessions:
    """The members that may have closed in an outage, and so could not leave their groups.

    No test waits 45 seconds for a session to time out, so theirs end soon after a successor joins.
    A member that is still running gets the time for a heartbeat. Only a group's coordinator
    touches its entry, on its own event loop.
    """

    def __init__(
        self, selection: Selection, expelled: ExpelledMembers, is_running: Callable[[], bool]
    ) -> None:
        self._selection = selection
        self._expelled = expelled
        self._is_running = is_running
        self._cut_off: dict[str, set[str]] = {}  # the members not heard from since, by group

    def follow(self, request: ClientRequest, event: Event | None, groups: Iterable[str]) -> None:
        """Observe a request, and the event that has failed it."""
        broker = request.broker
        named = {each.group for each in request.targets}
        for name in groups:
            if broker.groups.registry.status(name) is not ErrorCode.NONE:
                continue
            if event in OUTAGES or (event is Event.COORDINATOR_MOVE and name in named):
                self._cut_off[name] = {
                    each.member_id
                    for each in events.status_on(broker, name).members
                    if self._selection.has_client(each.client_id)  # the others are never heard
                }
            elif self._cut_off.get(name) and name in named and request.api in MEMBERSHIP_APIS:
                body = request.body
                self._cut_off[name].discard(getattr(body, "member_id", ""))
                is_new = request.api == "JoinGroup" and not body.member_id
                if is_new or getattr(body, "member_epoch", 1) == 0:
                    end = partial(self._end, broker, name, set(self._cut_off[name]))
                    broker.loop.call_later(REJOIN_SECONDS, end)

    def _end(self, broker: "Broker", name: str, members: set[str]) -> None:
        if self._is_running() and (silent := members & self._cut_off[name]):
            self._cut_off[name] -= silent
            events.remove_members(broker, self._expelled, name, silent)
