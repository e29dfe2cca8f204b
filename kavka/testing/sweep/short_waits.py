"""The rule that says whether a test has waited too briefly for an event."""

from typing import Final

from kavka.testing.chaos.plan import (
    LONG_OUTAGE_SECONDS,
    REFUSAL_SECONDS,
    REGISTRY_OUTAGE_SECONDS_MAX,
    SLOW_ACK_SECONDS,
    SLOW_JOIN_SECONDS,
    STALL_SECONDS,
    Event,
    parse_event,
)

_DELAYS: Final = {
    Event.STALL: STALL_SECONDS,
    Event.SLOW_ACK: SLOW_ACK_SECONDS,
    Event.LONG_OUTAGE: LONG_OUTAGE_SECONDS,
    Event.REFUSED_CONNECTIONS: REFUSAL_SECONDS,
    Event.SLOW_JOIN: SLOW_JOIN_SECONDS,
    Event.REGISTRY_OUTAGE: REGISTRY_OUTAGE_SECONDS_MAX + 4.0,  # with a client's longest backoff
    # These take one or two of the clients' default heartbeats.
    Event.EARLY_REBALANCE: 3.0,
    Event.REBALANCE: 3.0,
    Event.EXPEL: 3.0,
    Event.ANOTHER_MEMBER: 6.0,
}
"""The seconds by which an event can delay the result of a correct application."""

_EXCUSED: Final = (
    Event.SLOW_ACK,
    Event.SLOW_JOIN,
    Event.EARLY_REBALANCE,
    Event.LONG_OUTAGE,
    Event.REFUSED_CONNECTIONS,
)
"""A stall exists to expose short waits, and the broker itself sees them in the other events."""


def describe(run: str, seconds: float | None) -> str:
    """Describe an expired wait of at most ``seconds`` that the event outlasts, or return ""."""
    event, _ = parse_event(run)
    delay = _DELAYS.get(event, 0.0)
    if not seconds or seconds > delay:
        return ""
    problem = f"A test waits {seconds:.2g} s, but {event} takes {delay:g} s"
    return f"{problem}. Wait for up to {patience(event)} s"


def patience(event: Event) -> int:
    """Return the seconds for which a test should wait for its result under an event."""
    return 120 if event is Event.LONG_OUTAGE else 15


def excuse(run: str, seconds: float | None) -> str:
    """Describe a wait that was too short if the sweep may pass despite it, or return ""."""
    return describe(run, seconds) if parse_event(run)[0] in _EXCUSED else ""
