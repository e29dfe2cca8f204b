"""The brokers' disks according to their capacity reports, and the effect of a move on them."""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kavka.protocol.messages.k30007_describe_health import CapacityReport, DiskUsage, ReplicaSize
from kavka.protocol.topics import TopicPartition

_BYTES_AHEAD_MAX: Final = 1 << 18
_LARGEST_PREALLOCATION: Final = 1 << 24
_TOLERANCE: Final = 0.02  # between measurements of one volume, whose size varies on ZFS
_SIMILAR_ROOM: Final = 0.8  # of the most room; among such directories, the partition count decides

Choices = Mapping[tuple[int, TopicPartition], str]
"""The log directories of new replicas, by broker and partition."""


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
    places: set[str] = field(default_factory=set)  # each BROKER:NAME, which outlasts a reboot
    data: int = 0  # bytes of records
    deletable: int = 0  # of those, the bytes that time_base may delete and that have not left
    removable: int = 0  # bytes of deleted replicas, which ``now`` leaves out
    lives_at_threshold: bool = False  # time_base deletes from it regularly
    peak: int = 0
    after: int = 0
    gains: bool = False
    excess: int = 0  # bytes above ``limit``, at the worst moment at which the disk gains data
    is_too_small: bool = False  # it has an excess even without ``deletable``

    @property
    def room(self) -> int:
        """The bytes below ``limit``, after the waves that are planned so far."""
        return self.limit - self.after

    @property
    def is_overfilled(self) -> bool:
        """Whether the moves must be refused because of this disk, unless they are forced."""
        return self.is_too_small if self.lives_at_threshold else self.excess > 0

    @property
    def trimmed(self) -> int:
        """The bytes that ``time_base`` deletes because of the excess, a tenth at a time."""
        data_at_threshold = self.data + self.limit - self.now
        step = max(data_at_threshold // 10, 1)
        return math.ceil(self.excess / step) * step


class Effect(NamedTuple):
    """The bytes that one move adds to disks, and those that it frees when it completes."""

    tp: TopicPartition
    gained: Counter[Disk]
    freed: Counter[Disk]
    freed_deletable: Counter[Disk]
    divertible: dict[int, int]  # by broker, the bytes of a new replica that may use any directory


class _Replica(NamedTuple):
    directory: str
    report: ReplicaSize


class Layout:
    """The disks of the brokers, and the replicas on them."""

    def __init__(self, reports: Mapping[int, CapacityReport]) -> None:
        self.unknown: set[int] = set()
        self.chosen: dict[tuple[int, TopicPartition], str] = {}
        self._reports = reports
        self._disks: dict[str | int, list[Disk]] = {}  # volumes by their id, and budgets by broker
        self._volumes: defaultdict[int, dict[str, Disk]] = defaultdict(dict)  # by broker and path
        self._counts: Counter[tuple[int, str]] = Counter()  # partitions by broker and path
        self._replicas: defaultdict[TopicPartition, dict[int, _Replica]] = defaultdict(dict)
        for broker, report in sorted(reports.items()):
            self._add_broker(broker, report)
        self.disks = [disk for each in self._disks.values() for disk in each]
        for disk in self.disks:
            disk.now = disk.peak = disk.after = max(disk.now - disk.removable, 0)

    def _add_broker(self, broker: int, report: CapacityReport) -> None:
        if report.budget.total:
            budget = report.budget
            self._add_disk(broker, "capacity.budget.bytes", broker, budget, budget.used)
        for directory in report.directories:
            path = directory.path
            data = sum(each.size for each in directory.replicas)
            volume = self._add_disk(directory.volume, path, broker, directory.usage, data)
            volume.removable += directory.removable
            self._volumes[broker][path] = volume
            self._counts[broker, path] = len(directory.replicas)
            deletable = sum(each.size for each in directory.replicas if not each.is_kept)
            for disk in (volume, *self._budgets(broker)):
                disk.deletable += deletable
            for each in directory.replicas:
                tp = TopicPartition(each.topic, each.partition)
                self._replicas[tp][broker] = _Replica(path, each)

    def _add_disk(
        self, key: str | int, name: str, broker: int, usage: DiskUsage, data: int
    ) -> Disk:
        known = self._disks.setdefault(key, [])
        disk = next((each for each in known if _is_same_volume(each, usage, data)), None)
        if disk is None:
            disk = Disk(name, usage.total, usage.limit, usage.used)
            known.append(disk)
        disk.limit = min(disk.limit, usage.limit)
        disk.now = max(disk.now, usage.used)
        disk.data += data
        disk.lives_at_threshold |= usage.lives_at_threshold
        disk.places.add(f"{broker}:{name}")
        if broker not in disk.brokers:
            disk.brokers.append(broker)
        return disk

    def add_running(self, move: ReplicaMove) -> None:
        """Count the space that a running move still needs as taken."""
        for broker in self._receivers(move):
            size = move.size
            allocated = self._footprint(broker, move)
            if replica := self._replicas[move.tp].get(broker):
                path = replica.directory
                size -= replica.report.size
                allocated -= replica.report.allocated
            else:  # it could land anywhere
                volumes = self._volumes[broker]
                path = min((each.room, name) for name, each in volumes.items())[1]
            for disk, needed in self._space(broker, path, size, allocated).items():
                disk.after += needed
                disk.peak = disk.after

    def place(
        self, moves: Collection[ReplicaMove], earlier: Choices, *, awaits_departures: bool
    ) -> list[Effect]:
        """Choose the directories of the moves' new replicas, and return the moves' effects.

        The user's choices come first, and then the ``earlier`` ones. With ``awaits_departures``,
        the space of the replicas that leave a disk counts as room.
        """
        effects = {move.tp: self._effect_of_existing(move) for move in moves}
        room = Counter({disk: disk.room for disk in self.disks})
        for effect in effects.values():
            room.subtract(effect.gained)
            if awaits_departures:
                room.update(effect.freed)
        new = [(broker, move) for move in moves for broker in self._receivers(move)]
        for broker, move in sorted(new, key=_placement_order):
            allocated = self._footprint(broker, move)
            path = move.directories.get(broker) or earlier.get((broker, move.tp))
            if path is None or path not in self._volumes[broker]:
                path = self._best_directory(broker, allocated, room)
            has_choice = len(self._volumes[broker]) > 1 and broker not in move.directories
            if move.size and has_choice:
                effects[move.tp].divertible[broker] = allocated
                self.chosen[broker, move.tp] = path
            self._counts[broker, path] += 1
            space = self._space(broker, path, move.size, allocated)
            room.subtract(space)
            effects[move.tp].gained.update(space)
        return list(effects.values())

    def divert(self, effect: Effect) -> bool:
        """Change a move's directories if that lets it fit now, and return whether it does."""
        if not effect.divertible:
            return False
        gained = effect.gained.copy()
        paths = {}
        for broker, size in effect.divertible.items():
            volumes = self._volumes[broker]
            planned = volumes[self.chosen[broker, effect.tp]]
            if gained[planned] > planned.room:
                _, path = max((disk.room, name) for name, disk in volumes.items())
                paths[broker, effect.tp] = path
                gained -= Counter({planned: size})
                gained[volumes[path]] += size
        if any(size > disk.room for disk, size in gained.items()):
            return False
        self.chosen.update(paths)
        effect.gained.clear()
        effect.gained.update(gained)
        return True

    def _receivers(self, move: ReplicaMove) -> list[int]:
        """Return the measured brokers that get a new replica, and note the others as unknown."""
        new = [broker for broker in move.after if broker not in move.before]
        if move.size:
            self.unknown.update(broker for broker in new if not self._volumes[broker])
        return [broker for broker in new if self._volumes[broker]]

    def _best_directory(self, broker: int, size: int, room: Counter[Disk]) -> str:
        # By room alone, one disk would get all small partitions, and later all their growth.
        left = {path: room[disk] - size for path, disk in self._volumes[broker].items()}
        most = max(left.values())
        enough = most * _SIMILAR_ROOM if most > 0 else most
        roomy = [path for path in left if left[path] >= enough]
        return min(roomy, key=lambda path: self._counts[broker, path])

    def _effect_of_existing(self, move: ReplicaMove) -> Effect:
        """Return the effect of the replicas that leave their broker or their directory."""
        effect = Effect(move.tp, Counter(), Counter(), Counter(), {})
        for broker, (home, replica) in self._replicas[move.tp].items():
            if broker not in move.before:
                continue
            volumes = self._volumes[broker]
            target = move.directories.get(broker, home)
            if broker not in move.after:
                freed = self._space(broker, home, replica.size, replica.allocated)
            elif target != home and target in volumes:
                effect.gained.update(+Counter({volumes[target]: self._footprint(broker, move)}))
                freed = Counter({volumes[home]: replica.allocated})
            else:
                continue
            effect.freed.update(freed)
            if not replica.is_kept:
                effect.freed_deletable.update(dict.fromkeys(freed, replica.size))
        return effect

    def _footprint(self, broker: int, move: ReplicaMove) -> int:
        """Estimate the space of a new replica, with what ``SegmentFile`` preallocates for it."""
        size = move.size
        if not size:
            return 0
        if segment_bytes := self._preallocation(broker, move.tp):
            return size + segment_bytes  # a copy rolls elsewhere, so its last segment may be new
        step = min(max(size // 8, min(4 * size, _BYTES_AHEAD_MAX)), _LARGEST_PREALLOCATION)
        return max(step, size + step // 2)

    def _preallocation(self, broker: int, tp: TopicPartition) -> int:
        """Return ``segment.bytes`` if a partition may have ``preallocate`` on a broker, or 0."""
        for source, (_, replica) in self._replicas[tp].items():
            is_off_for_topic = self._reports[source].preallocates and not replica.preallocates
            is_on_by_default = self._reports[broker].preallocates and not is_off_for_topic
            if replica.segment_bytes and (replica.preallocates or is_on_by_default):
                return replica.segment_bytes
        return 0

    def _space(self, broker: int, path: str, size: int, allocated: int) -> Counter[Disk]:
        space = Counter(dict.fromkeys(self._budgets(broker), size))
        space[self._volumes[broker][path]] = allocated
        return +space  # without the disks that gain nothing

    def _budgets(self, broker: int) -> Iterable[Disk]:
        return self._disks.get(broker, ())


def _placement_order(new: tuple[int, ReplicaMove]) -> tuple[bool, int]:
    """Sort first the replicas that the user has placed, and then large ones."""
    broker, move = new
    return broker not in move.directories, -move.size


def _is_same_volume(disk: Disk, usage: DiskUsage, data: int) -> bool:
    """Return whether a directory with ``data`` bytes of records is on a disk that has its id."""
    has_own_quota = not math.isclose(disk.total, usage.total, rel_tol=_TOLERANCE)
    # A machine that was cloned while it ran has the same ids. One sign is not enough: files vanish
    # between two measurements, and a file system can compress records.
    has_other_usage = abs(disk.now - usage.used) > _TOLERANCE * disk.total
    has_too_much_data = disk.data + data > max(disk.now, usage.used)
    return not (has_own_quota or (has_other_usage and has_too_much_data))
