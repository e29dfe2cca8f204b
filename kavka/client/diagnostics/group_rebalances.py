"""The patterns that tell a group that keeps rebalancing from a rolling deployment, without I/O.

A deployment causes many rebalances too. But each member causes only a few, and the new ones stay.
"""

import math
from collections.abc import Container, Sequence
from typing import Final

from kavka.protocol.messages.k30004_describe_rebalances import RebalanceDescription

_JOINED: Final = "member joined"  # a client may append its own reason
_PER_MEMBER_MAX: Final = 3  # a join, the second round of a cooperative rebalance, and a leave
_RESTARTS_MANY: Final = 5


def is_repeating(rebalances: Sequence[RebalanceDescription], members: Container[str]) -> bool:
    """Return whether deployments cannot explain ``rebalances``, which are ordered by time.

    ``members`` has the ids of the group's current members.
    """
    causes = {each.member_id for each in rebalances}
    has_few_causes = len(rebalances) > _PER_MEMBER_MAX * len(causes)
    return has_few_causes or _restarts(rebalances, members) >= _RESTARTS_MANY


def _restarts(rebalances: Sequence[RebalanceDescription], members: Container[str]) -> int:
    """Count the members that have joined and gone again, each before the next one joined."""
    joined_at = {e.member_id: at for at, e in enumerate(rebalances) if e.reason.startswith(_JOINED)}
    last_seen_at = {each.member_id: at for at, each in enumerate(rebalances)}
    gone = [each for each in joined_at if each not in members]
    count = 0
    previous_end = -math.inf
    for member in sorted(gone, key=last_seen_at.__getitem__):
        if joined_at[member] > previous_end:
            count += 1
            previous_end = last_seen_at[member]
    return count
