"""The disk space that partition reassignments need, and their division into waves. No I/O.

A replica is copied before the original is deleted, so a disk peaks while the moves run. Commands,
the console and the controller all plan with this module, from the brokers' capacity reports.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Final, NamedTuple

from kavka.placement.disk_layout import Choices, Disk, Effect, Layout, ReplicaMove
from kavka.protocol.messages.k30007_describe_health import CapacityReport
from kavka.protocol.topics import TopicPartition

_OVERFLOW_PERCENT: Final = 2  # of a disk, which one wave adds once no move fits


class Schedule(NamedTuple):
    """The decisions that one wave of a plan hands to the next."""

    waves: Sequence[Sequence[TopicPartition]] = ()
    directories: Choices = MappingProxyType({})
    # The next two are from before the first wave, and None until then.
    at_threshold: list[str] | None = None  # ``Disk.places`` of the disks that time_base held there
    unknown: list[int] | None = None  # the brokers that could not be checked


FIRST_WAVE: Final = Schedule()


class Forecast(NamedTuple):
    """The waves of a plan, and their effect on the disks."""

    waves: list[list[TopicPartition]]
    disks: list[Disk]
    unknown: list[int]  # brokers that gain data, and whose free space is unknown
    directories: Choices  # for the brokers that have several

    @property
    def overfilled(self) -> list[Disk]:
        """The disks because of which the plan must be refused, unless it is forced."""
        return [each for each in self.disks if each.is_overfilled]

    @property
    def brokers_to_clean(self) -> set[int]:
        """The brokers whose deleted replicas still take space that the plan counts on."""
        return {
            broker
            for disk in self.disks
            if disk.gains and 2 * disk.removable > max(disk.limit - disk.peak, 0)
            for broker in disk.brokers
        }

    def schedule(self, earlier: Schedule) -> Schedule:
        """Return the schedule that follows ``earlier``."""
        at_threshold = earlier.at_threshold
        if at_threshold is None:
            held = (disk for disk in self.disks if disk.lives_at_threshold)
            at_threshold = sorted(place for disk in held for place in disk.places)
        unknown = self.unknown if earlier.unknown is None else earlier.unknown
        return Schedule(self.waves, self.directories, at_threshold, unknown)


def forecast(
    reports: Mapping[int, CapacityReport],
    moves: Collection[ReplicaMove],
    running: Collection[ReplicaMove] = (),
    *,
    in_waves: bool = True,
    earlier: Schedule = FIRST_WAVE,
) -> Forecast:
    """Divide ``moves`` into waves, or put them into one, and predict the usage of each disk.

    ``reports`` is by broker id. The ``running`` reassignments may last throughout, so the space
    that they still need counts as taken. The ``earlier`` schedule is kept while it fits, because
    a new search from slightly different measurements could miss that solution.
    """
    attempt = partial(_attempt, reports, moves, running, in_waves=in_waves)
    blank = Schedule(at_threshold=earlier.at_threshold)

    def attempts() -> Iterator[Forecast]:
        if earlier.waves:
            yield attempt(earlier, awaits_departures=True)
        balanced = attempt(blank, awaits_departures=in_waves)
        yield balanced
        if in_waves and balanced.directories:  # two disks may each await the other's departure
            yield attempt(blank, awaits_departures=False)

    with_excess = []
    for found in attempts():
        if not any(disk.excess for disk in found.disks):
            return found
        with_excess.append(found)
    return min(reversed(with_excess), key=_harm)  # a new schedule uses the room that a trim made


def _harm(found: Forecast) -> tuple[bool, int]:
    return bool(found.overfilled), sum(disk.excess for disk in found.disks)


def _attempt(
    reports: Mapping[int, CapacityReport],
    moves: Collection[ReplicaMove],
    running: Collection[ReplicaMove],
    schedule: Schedule,
    *,
    in_waves: bool,
    awaits_departures: bool,
) -> Forecast:
    """Plan within a schedule: keep its directories and its order, but split waves as needed."""
    layout = Layout(reports)
    if schedule.at_threshold is not None:  # the moves may have caused the trims since then
        for disk in layout.disks:
            disk.lives_at_threshold = not disk.places.isdisjoint(schedule.at_threshold)
    for move in running:
        layout.add_running(move)
    effects = layout.place(moves, schedule.directories, awaits_departures=awaits_departures)
    waves = []
    for waiting in _by_wave(sorted(effects, key=_priority), schedule):
        while waiting:
            wave = _next_wave(waiting, layout) if in_waves else waiting
            _apply(wave)
            started = {each.tp for each in wave}
            waves.append(sorted(started))
            waiting[:] = [each for each in waiting if each.tp not in started]
    return Forecast(waves, layout.disks, sorted(layout.unknown), layout.chosen)


def _by_wave(effects: list[Effect], schedule: Schedule) -> list[list[Effect]]:
    numbers = {tp: number for number, wave in enumerate(schedule.waves) for tp in wave}
    groups: defaultdict[int, list[Effect]] = defaultdict(list)
    for effect in effects:
        groups[numbers.get(effect.tp, 0)].append(effect)
    return [groups[number] for number in sorted(groups)]


def _priority(effect: Effect) -> tuple[bool, int]:
    """Sort first the moves that only borrow space, and then large ones, while there is room."""
    keeps_space = any(disk not in effect.freed for disk in effect.gained)
    return keeps_space, -max(effect.gained.values(), default=0)


def _next_wave(waiting: list[Effect], layout: Layout) -> list[Effect]:
    """Return the moves to start next, by the most careful rule that admits any."""
    return (
        _select(waiting, _takes_half_of_the_room)
        or _select(waiting, _fits)
        or _divert_one(waiting, layout)
        or _select(waiting, _overflows_only_at_threshold)
        or _select(waiting, _overflows_little)
    )


def _divert_one(waiting: list[Effect], layout: Layout) -> list[Effect]:
    for effect in waiting:
        if layout.divert(effect):
            return [effect]
    return []


def _takes_half_of_the_room(disk: Disk, taken: int, size: int) -> bool:
    # The other half is for what producers write until the wave ends.
    return 2 * (taken + size) <= disk.room


def _fits(disk: Disk, taken: int, size: int) -> bool:
    fits_alone = not taken and disk.after + size <= disk.limit
    return fits_alone or _takes_half_of_the_room(disk, taken, size)


def _overflows_only_at_threshold(disk: Disk, taken: int, size: int) -> bool:
    fits_after_trim = disk.after + taken + size - disk.deletable <= disk.limit
    rule = _overflows_little if disk.lives_at_threshold and fits_after_trim else _fits
    return rule(disk, taken, size)


def _overflows_little(disk: Disk, taken: int, size: int) -> bool:
    is_little = 100 * (taken + size) <= _OVERFLOW_PERCENT * disk.total
    return not taken or is_little or _fits(disk, taken, size)


def _select(waiting: list[Effect], admits: Callable[[Disk, int, int], bool]) -> list[Effect]:
    wave = []
    taken: Counter[Disk] = Counter()
    for effect in waiting:
        if all(admits(disk, taken[disk], size) for disk, size in effect.gained.items()):
            wave.append(effect)
            taken.update(effect.gained)
    return wave


def _apply(wave: list[Effect]) -> None:
    for effect in wave:
        for disk, size in effect.gained.items():
            disk.gains = True
            disk.after += size
            disk.peak = max(disk.peak, disk.after)
            disk.excess = max(disk.excess, disk.after - disk.limit)
            disk.is_too_small |= disk.after - disk.deletable > disk.limit
    for effect in wave:
        for disk, size in effect.freed.items():
            disk.after -= size
            disk.deletable -= effect.freed_deletable[disk]
