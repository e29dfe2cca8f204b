"""The state that chaos keeps for a consumer group."""

from typing import Final

from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers import guest
from kavka.testing.chaos.holdback import Holdback
from kavka.testing.chaos.plan import Event
from kavka.testing.messages.targets import ClientRequest, Target

REJOIN_SECONDS: Final = 4.0  # longer than the default heartbeat.interval.ms


class Group:
    """A consumer group's topics, and the event that waits for its next heartbeat.

    A consumer learns of a rebalance only from a heartbeat, and a short test would be over by then.
    So the group gets no more records until it has noticed, or until ``paused_until``.
    """

    def __init__(self) -> None:
        self.readers: set[tuple[str, str | None]] = set()  # (client id, topic)
        self.is_classic = True  # as opposed to KIP-848
        self.has_records = False
        self.has_left = False  # since the latest sign of a member
        self.was_running = False  # when chaos began, and ever since
        self.holdback: Holdback | None = None
        self.had: set[Event] = set()
        self.event: Event | None = None
        self.is_expelled_early = False
        self.guest: guest.Guest | None = None
        self.paused_until = 0.0
        self.busy_until = 0.0  # by then, the effects of its latest event should show

    @property
    def topics(self) -> set[str | None]:
        """The topics that the group reads."""
        return {topic for _, topic in self.readers}

    @property
    def heartbeat_setting(self) -> str:
        """The setting for the time between the heartbeats of the group's members."""
        if self.is_classic:
            return "heartbeat.interval.ms"
        return "the broker's group.consumer.heartbeat.interval.ms"

    def schedule(self, event: Event) -> bool:
        """Schedule an event, unless the group has had it or awaits one. Return whether it was."""
        if self.event is not None or event in self.had:
            return False
        self.had.add(event)
        self._await_heartbeat(event)
        return True

    def hold_back(self, event: Event) -> None:
        """Schedule an event ahead of its occasion, at which it can be scheduled again."""
        self.holdback = Holdback()
        self._await_heartbeat(event)

    def reads(self, client_id: str, topic: str | None) -> bool:
        """Return whether a fetch is the group's. At first, it may restore state from any topic."""
        if self.has_records:
            return (client_id, topic) in self.readers
        return any(client_id == each for each, _ in self.readers)

    def withholds(self, request: ClientRequest, target: Target) -> bool:
        """Return whether the records that a fetch has found in a partition must wait."""
        if real_monotonic() >= self.paused_until or not self.reads(request.client_id, target.topic):
            return False
        if self.holdback is None or self.event is None:
            return True
        return self.holdback.withholds(target, request.fetch_offsets[target])

    def _await_heartbeat(self, event: Event) -> None:
        self.event = event
        self.paused_until = self.busy_until = real_monotonic() + REJOIN_SECONDS
