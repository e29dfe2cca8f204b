"""The disk space that partition reassignments need, and their division into waves. No I/O.

A replica is copied before the original is deleted, so a disk peaks while the moves run. Commands,
the console and the controller all plan with this module, from the brokers' capacity reports.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kavka.protocol.messages.k30007_describe_health import CapacityReport, DiskUsage
from kavka.protocol.topics import TopicPartition

_BYTES_AHEAD_MAX: Final = 1 << 18
_LARGEST_PREALLOCATION: Final = 1 << 24
_SIZE_TOLERANCE: Final = 0.02  # between measurements of one volume, whose size varies on ZFS
_OVERFLOW_PERCENT: Final = 2  # of a disk, which one wave adds once no move fits


class ReplicaMove(NamedTuple):
    """The planned change of one partition."""

    tp: TopicPartition
    size: int  # bytes of one replica
    before: Collection[int]  # includes the replicas that a reassignment is adding already
    after: Collection[int]
    directories: Mapping[int, str] = {}  # the log directories that the user chose, by broker


@dataclass(eq=False)
class Disk:
    """A volume, which brokers may share, or one broker's ``capacity.budget.bytes``."""

    name: str
    total: int
    limit: int  # the usage at which the capacity policy acts
    now: int
    brokers: list[int] = field(default_factory=list)
    data: int = 0  # bytes of records
    removable: int = 0  # bytes of deleted replicas, which ``now`` leaves out
    lives_at_threshold: bool = False  # time_base deletes from it regularly
    peak: int = 0
    after: int = 0
    gains: bool = False
    excess: int = 0  # bytes above ``limit``, at the worst moment at which the disk gains data

    @property
    def trimmed(self) -> int:
        """The bytes that ``time_base`` deletes because of the excess, a tenth at a time."""
        data_at_threshold = self.data + self.limit - self.now
        step = max(data_at_threshold // 10, 1)
        return math.ceil(self.excess / step) * step


class Forecast(NamedTuple):
    """The waves of a plan, and their effect on the disks."""

    waves: list[list[TopicPartition]]
    disks: list[Disk]
    unknown: list[int]  # brokers that gain data, and whose free space is unknown

    @property
    def overfilled(self) -> list[Disk]:
        """The disks because of which the plan must be refused, unless it is forced."""
        return [each for each in self.disks if each.excess and not each.lives_at_threshold]

    @property
    def brokers_to_clean(self) -> set[int]:
        """The brokers whose deleted replicas still take space that the plan counts on."""
        return {
            broker
            for disk in self.disks
            if disk.gains and 2 * disk.removable > max(disk.limit - disk.peak, 0)
            for broker in disk.brokers
        }


class _Effect(NamedTuple):
    """The bytes that one move adds to disks, and those that it frees when it completes."""

    tp: TopicPartition
    gained: Counter[Disk]
    freed: Counter[Disk]


def forecast(
    reports: Mapping[int, CapacityReport],
    moves: Iterable[ReplicaMove],
    running: Iterable[ReplicaMove] = (),
    *,
    in_waves: bool = True,
) -> Forecast:
    """Divide ``moves`` into waves, or put them into one, and predict the usage of each disk.

    ``reports`` is by broker id. The ``running`` reassignments may last throughout, so the space
    that they still need counts as taken.
    """
    layout = _Layout(reports)
    for move in running:
        for disk, size in layout.remainder(move).items():
            disk.after += size
            disk.peak = disk.after
    waiting = sorted(map(layout.effect, moves), key=_priority)
    waves = []
    while waiting:
        wave = _next_wave(waiting) if in_waves else waiting
        _apply(wave)
        started = {each.tp for each in wave}
        waves.append(sorted(started))
        waiting = [each for each in waiting if each.tp not in started]
    return Forecast(waves, layout.disks, sorted(layout.unknown))


def _priority(effect: _Effect) -> tuple[bool, int]:
    """Sort first the moves that only borrow space, and then large ones, while there is room."""
    keeps_space = any(disk not in effect.freed for disk in effect.gained)
    return keeps_space, -max(effect.gained.values(), default=0)


def _next_wave(waiting: list[_Effect]) -> list[_Effect]:
    """Return the moves to start next, by the most careful rule that admits any."""
    return (
        _select(waiting, _takes_half_of_the_room)
        or _select(waiting, _fits)
        or _select(waiting, _overflows_only_at_threshold)
        or _select(waiting, _overflows_little)
    )


def _takes_half_of_the_room(disk: Disk, taken: int, size: int) -> bool:
    # The other half is for what producers write until the wave ends.
    return 2 * (taken + size) <= disk.limit - disk.after


def _fits(disk: Disk, taken: int, size: int) -> bool:
    fits_alone = not taken and disk.after + size <= disk.limit
    return fits_alone or _takes_half_of_the_room(disk, taken, size)


def _overflows_only_at_threshold(disk: Disk, taken: int, size: int) -> bool:
    rule = _overflows_little if disk.lives_at_threshold else _fits
    return rule(disk, taken, size)


def _overflows_little(disk: Disk, taken: int, size: int) -> bool:
    is_little = 100 * (taken + size) <= _OVERFLOW_PERCENT * disk.total
    return not taken or is_little or _fits(disk, taken, size)


def _select(waiting: list[_Effect], admits: Callable[[Disk, int, int], bool]) -> list[_Effect]:
    wave = []
    taken: Counter[Disk] = Counter()
    for effect in waiting:
        if all(admits(disk, taken[disk], size) for disk, size in effect.gained.items()):
            wave.append(effect)
            taken.update(effect.gained)
    return wave


def _apply(wave: list[_Effect]) -> None:
    for effect in wave:
        for disk, size in effect.gained.items():
            disk.gains = True
            disk.after += size
            disk.peak = max(disk.peak, disk.after)
            disk.excess = max(disk.excess, disk.after - disk.limit)
    for effect in wave:
        for disk, size in effect.freed.items():
            disk.after -= size


def _footprint(size: int) -> int:
    """Estimate the space of a new replica, with what ``SegmentFile`` preallocates for it."""
    step = min(max(size // 8, min(4 * size, _BYTES_AHEAD_MAX)), _LARGEST_PREALLOCATION)
    return max(step, size + step // 2)


class _Replica(NamedTuple):
    directory: str
    size: int
    allocated: int


class _Layout:
    """The disks of the brokers, and the replicas on them."""

    def __init__(self, reports: Mapping[int, CapacityReport]) -> None:
        self.unknown: set[int] = set()
        self._disks: dict[str | int, list[Disk]] = {}  # volumes by their id, and budgets by broker
        self._volumes: dict[tuple[int, str], Disk] = {}  # by broker and log directory
        self._counts: dict[int, Counter[str]] = {}  # partitions by broker and log directory
        self._replicas: dict[tuple[int, TopicPartition], _Replica] = {}
        for broker, report in sorted(reports.items()):
            self._add_broker(broker, report)
        self.disks = [disk for each in self._disks.values() for disk in each]
        for disk in self.disks:
            disk.now = disk.peak = disk.after = max(disk.now - disk.removable, 0)

    def _add_broker(self, broker: int, report: CapacityReport) -> None:
        if report.budget.total:
            budget = self._add_disk(broker, "capacity.budget.bytes", broker, report.budget)
            budget.data = report.budget.used
        for directory in report.directories:
            path = directory.path
            volume = self._add_disk(directory.volume, path, broker, directory.usage)
            volume.removable += directory.removable
            self._volumes[broker, path] = volume
            self._counts.setdefault(broker, Counter())[path] = len(directory.replicas)
            for each in directory.replicas:
                tp = TopicPartition(each.topic, each.partition)
                self._replicas[broker, tp] = _Replica(path, each.size, each.allocated)
                volume.data += each.size

    def _add_disk(self, key: str | int, name: str, broker: int, usage: DiskUsage) -> Disk:
        # A directory with a quota of its own reports that as the size of its volume.
        known = self._disks.setdefault(key, [])
        for disk in known:
            if math.isclose(disk.total, usage.total, rel_tol=_SIZE_TOLERANCE):
                break
        else:
            disk = Disk(name, usage.total, usage.limit, usage.used)
            known.append(disk)
        disk.limit = min(disk.limit, usage.limit)
        disk.now = max(disk.now, usage.used)
        disk.lives_at_threshold |= usage.lives_at_threshold
        if broker not in disk.brokers:
            disk.brokers.append(broker)
        return disk

    def effect(self, move: ReplicaMove) -> _Effect:
        """Return the effect of a move that has not started."""
        gained: Counter[Disk] = Counter()
        freed: Counter[Disk] = Counter()
        for broker in move.after:
            if broker not in move.before:
                gained += self._new_replica(broker, move)
        for broker in move.before:
            replica = self._replicas.get((broker, move.tp))
            if replica is None:
                continue
            path = move.directories.get(broker, replica.directory)
            if broker not in move.after:
                freed += self._space(broker, replica)
            elif path != replica.directory and (broker, path) in self._volumes:
                gained += Counter({self._volumes[broker, path]: _footprint(move.size)})
                freed[self._volumes[broker, replica.directory]] += replica.allocated
        return _Effect(move.tp, gained, freed)

    def remainder(self, move: ReplicaMove) -> Counter[Disk]:
        """Return the space that a running move still needs."""
        needed: Counter[Disk] = Counter()
        for broker in set(move.after).difference(move.before):
            if replica := self._replicas.get((broker, move.tp)):
                missing = move.size - replica.size
                needed += self._space(broker, _Replica(replica.directory, missing, missing))
            else:
                needed += self._new_replica(broker, move)
        return needed

    def _new_replica(self, broker: int, move: ReplicaMove) -> Counter[Disk]:
        counts = self._counts.get(broker)
        if counts is None:
            if move.size:
                self.unknown.add(broker)
            return Counter()
        path = move.directories.get(broker, "")
        if path not in counts:  # the broker chooses as LogDirectories.place does
            path = min(counts, key=counts.__getitem__)
        counts[path] += 1
        return self._space(broker, _Replica(path, move.size, _footprint(move.size)))

    def _space(self, broker: int, replica: _Replica) -> Counter[Disk]:
        space = Counter({self._volumes[broker, replica.directory]: replica.allocated})
        for budget in self._disks.get(broker, ()):
            space[budget] = replica.size
        return space
