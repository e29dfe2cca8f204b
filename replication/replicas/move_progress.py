"""The leader's view of whether its reassignments are getting closer to their end."""

from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from kavka.replication.partitions.partition import Partition

STALL_SECONDS: Final = 15 * 60.0


class _Sample(NamedTuple):
    time: float
    lag: int  # in offsets


class _Copy(NamedTuple):
    """The moving partitions in which one follower is outside the ISR, and its total lag in them."""

    partitions: set[Partition]
    samples: deque[_Sample]  # oldest first; only the first can be STALL_SECONDS old


class MoveProgress:
    """The finder of moves whose follower lags no less than it did ``STALL_SECONDS`` ago.

    A follower's partitions count together, because they take turns under a throttle.
    """

    def __init__(self) -> None:
        self._copies: dict[int, _Copy] = {}  # by the follower's id
        self._stalled: set[Partition] = set()

    def expected_replicas(self, partition: Partition) -> int:
        """Return the size of a healthy ISR. New replicas count only if their move has stalled."""
        if partition in self._stalled:
            return len(partition.replicas)
        return len(partition.replicas) - partition.adding

    def sample(self, partitions: Iterable[Partition], now: float) -> None:
        """Measure the followers' lags. Call this periodically, with all of a broker's replicas."""
        earlier = self._copies
        self._copies = {}
        self._stalled = set()
        for follower, lags in _lags(partitions).items():
            copy = earlier.get(follower)
            if copy is None or copy.partitions != lags.keys():
                copy = _Copy(set(lags), deque())
            self._copies[follower] = copy
            samples = copy.samples
            samples.append(_Sample(now, sum(lags.values())))
            while len(samples) > 1 and now - samples[1].time >= STALL_SECONDS:
                samples.popleft()
            if now - samples[0].time >= STALL_SECONDS and samples[-1].lag >= samples[0].lag:
                self._stalled |= copy.partitions


def _lags(partitions: Iterable[Partition]) -> dict[int, dict[Partition, int]]:
    lags: defaultdict[int, dict[Partition, int]] = defaultdict(dict)
    for partition in partitions:
        if not partition.adding:
            continue
        for follower, remote in partition.remotes.items():
            if follower not in partition.isr.members:
                lags[follower][partition] = partition.log.log_end_offset - remote.log_end_offset
    return lags
