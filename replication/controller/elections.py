"""Leader election rules, as pure functions (Kafka's ``PartitionLeaderElectionAlgorithms``).

``replicas`` is in the order of ``ControllerContext.ranked``, with the preferred leader first.
``isr`` is the current ISR, and ``live`` are the brokers that may be elected.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from kavka.protocol.topics import NO_LEADER
from kavka.replication.losses import Losses
from kavka.replication.znodes import StateNode


class ElectionResult(NamedTuple):
    """The new leader and ISR that an election chose for a partition.

    ``barred`` lists replicas that must be removed from the eligible leader replicas (ELR).
    """

    leader: int
    isr: tuple[int, ...]
    barred: tuple[int, ...] = ()
    keeps_epoch: bool = False  # the leader epoch continues
    losses: Losses = ()  # replace the partition's, if the leader may lack acknowledged records


class LogEnd(NamedTuple):
    """The latest leader epoch and the end offset of a replica's log."""

    epoch: int
    offset: int


UNKNOWN_END: Final = LogEnd(-1, -1)  # Kafka and older Kavka releases report no log end


def elect_first(replicas: Sequence[int], live: Collection[int]) -> ElectionResult | None:
    """Elect a new partition's first leader.

    All live replicas join the ISR, because the partition has no records yet.
    """
    isr = tuple(replica for replica in replicas if replica in live)
    return ElectionResult(isr[0], isr) if isr else None


def elect_offline(
    replicas: Sequence[int],
    isr: Sequence[int],
    live: Collection[int],
    eligible: Collection[int] = (),
    *,
    unclean: bool,
) -> ElectionResult | None:
    """Elect a leader for a partition whose leader is offline; return None if there is no candidate.

    A live ISR member is preferred. The second choice is a live replica in ``eligible`` (the
    eligible leader replicas), because these also have every acknowledged record. As a last resort,
    and only if ``unclean`` is set, the first live replica is elected. Records that this replica
    lacks are then lost.
    """
    alive = [replica for replica in replicas if replica in live]
    in_sync = tuple(replica for replica in isr if replica in live)
    for replica in alive:
        if replica in in_sync:
            return ElectionResult(replica, in_sync)
    for replica in alive:
        if replica in eligible:
            return ElectionResult(replica, (replica,))
    return ElectionResult(alive[0], (alive[0],)) if unclean and alive else None


def rank_by_log(state: StateNode, ends: Mapping[int, LogEnd]) -> list[int]:
    """Return the replicas in ``ends``, sorted from best to worst log (KIP-966 unclean recovery).

    The log with the latest leader epoch is best, and among equal epochs the longest log. A replica
    whose log end is unknown ranks below replicas that have records, and above empty replicas.

    There are two exceptions:

    * The last replica that was allowed to lead (``state.last_known``) comes first, unless another
      replica's log is known to be better.
    * A log that was emptied and restarted at a leader's log start offset has no epoch. It still
      ranks above all logs that end before that offset, because they hold only records that the
      leader had deleted, and electing one of them would reuse offsets.
    """
    reset_to = max((end.offset for end in ends.values() if end.epoch < 0), default=0)

    def rank(replica: int) -> tuple[bool, bool, bool, LogEnd, bool]:
        end, is_last = ends[replica], replica in state.last_known
        if is_empty(state, replica, end):
            return False, False, False, UNKNOWN_END, is_last
        return True, is_last and end == UNKNOWN_END, end.offset >= reset_to, end, is_last

    return sorted(ends, key=rank, reverse=True)


def is_empty(state: StateNode, replica: int, end: LogEnd) -> bool:
    """Return whether a replica is known to have no records."""
    if end == UNKNOWN_END:
        return state.wiped and replica in state.last_known
    return end.offset == 0


def may_recover(replicas: Sequence[int], state: StateNode, ends: Mapping[int, LogEnd]) -> bool:
    """Return whether a replica outside the ISR may be elected without enabling unclean election.

    This requires that the last replica that was allowed to lead (``state.last_known``) has reported
    possible data loss. No replica is then known to have every record, so the best remaining log is
    all that the partition has. ``ends`` holds the log ends of the live replicas.
    """
    if not state.last_known:
        return False
    with_records = {each for each, end in ends.items() if not is_empty(state, each, end)}
    if not state.outdated and not with_records.isdisjoint(state.last_known):
        return True
    if not ends.keys() >= set(replicas):
        return False  # a replica that is down may have records
    # A wiped disk may only be unmounted: giving up its records is the operator's decision.
    return not (state.wiped and with_records)


def elect_preferred(
    replicas: Sequence[int], isr: Sequence[int], live: Collection[int]
) -> ElectionResult | None:
    """Elect the preferred leader, if it is alive and in the ISR."""
    preferred = replicas[0] if replicas else NO_LEADER
    return ElectionResult(preferred, tuple(isr)) if preferred in live and preferred in isr else None


def elect_for_reassignment(
    target: Sequence[int], isr: Sequence[int], live: Collection[int]
) -> ElectionResult | None:
    """Elect a leader from the target replicas of a reassignment."""
    for replica in target:
        if replica in live and replica in isr:
            return ElectionResult(replica, tuple(isr))
    return None


def elect_for_shutdown(
    replicas: Sequence[int],
    isr: Sequence[int],
    live: Collection[int],
    shutting_down: Collection[int],
) -> ElectionResult | None:
    """Elect a new leader for a partition whose current leader is in controlled shutdown."""
    remaining = tuple(replica for replica in isr if replica not in shutting_down)
    for replica in replicas:
        if replica in live and replica in remaining:
            return ElectionResult(replica, remaining)
    return None


def without_replica(leader: int, isr: Sequence[int], gone: int) -> ElectionResult:
    """Return the new leader and ISR of a partition after one of its replicas goes offline.

    ``gone`` is that replica's broker id. If the replica is the only ISR member, it stays in the
    ISR, because no other replica is known to have every record.
    """
    remaining = tuple(isr) if tuple(isr) == (gone,) else tuple(r for r in isr if r != gone)
    return ElectionResult(NO_LEADER if leader == gone else leader, remaining)
