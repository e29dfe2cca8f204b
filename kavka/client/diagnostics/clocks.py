"""The clock checks of ``kavka doctor``: jumps, and skew between machines."""

from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import Final

from kavka.client.diagnostics.findings import Finding, Identity
from kavka.client.diagnostics.health_checks import CLOCK_ADVICE, JUMP_ADVICE, SKEW_MS

_CLIENT_SKEW_MS: Final = 3_600_000  # the default of message.timestamp.after.max.ms


def check_clocks(identities: Iterable[Identity]) -> Iterator[Finding]:
    """Yield a finding for each problem with the clocks of the brokers that report their time."""
    ahead: dict[int, int] = {}
    jumps: dict[int, int] = {}
    for node, report, ahead_ms, _ in identities:
        if node is None or report is None or ahead_ms is None or node in ahead:
            continue
        ahead[node] = ahead_ms
        if report.clock_jump_ms:
            jumps[node] = report.clock_jump_ms
    spread_ms = max(ahead.values(), default=0) - min(ahead.values(), default=0)
    furthest_ms = max(map(abs, ahead.values()), default=0)
    agree = max(spread_ms, furthest_ms) <= SKEW_MS
    for node, jump_ms in jumps.items():
        detail = (
            f"The clock of broker {node} jumped ahead by {_duration(jump_ms)}. "
            "Deletion by age ignores the jump for now"
        )
        advice: str = JUMP_ADVICE
        if agree:  # as after a pause of a virtual machine
            advice = "The clocks agree. If this machine's time is right, there is nothing to do"
        yield Finding("health", "Clocks", agree, detail, advice, conclusive=not agree)
    if not agree:
        detail = "Compared with this machine: " + "; ".join(
            f"broker {node} {_position(ms)}" for node, ms in sorted(ahead.items())
        )
        # If the brokers agree, this machine's clock is probably the wrong one.
        fails = spread_ms > SKEW_MS or furthest_ms > _CLIENT_SKEW_MS
        yield Finding("health", "Clocks", not fails, detail, CLOCK_ADVICE, conclusive=fails)


def _position(ahead_ms: int) -> str:
    if abs(ahead_ms) < 1000:
        return "agrees"
    return f"is {_duration(abs(ahead_ms))} {'ahead' if ahead_ms > 0 else 'behind'}"


def _duration(ms: int) -> str:
    return str(timedelta(seconds=round(ms / 1000)))
