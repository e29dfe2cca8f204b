"""The rules of a backup's history: what a restore gives, and what pruning forgets. No I/O.

Each decision is a list of cases, of which the first that fits decides.

A topic that is deleted and created again begins a new *generation*. That does not affect the choice
of a snapshot, which lists one generation for each name.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto

from kavka.client.copy.manifest import Generation, Group, Snapshot


class RestorePoint(Enum):
    """The cases of which snapshot a restore starts from."""

    NAMED = auto()  # that of --snapshot; --until can only cut its records short
    LATEST = auto()  # the user gave no time
    BEFORE_TIME = auto()  # the last one up to --until, and later runs' records up to that time
    PRUNED = auto()  # the latest, cut at --until, since the snapshot of that time is gone
    BEFORE_FIRST_RUN = auto()  # the latest, cut at --until, since no run saw that time


def restore_point(
    times: Mapping[int, int], named: int | None, until_ms: int | None
) -> tuple[RestorePoint, int]:
    """Return the case and the id of its snapshot. ``times`` has the snapshots' times by id."""
    if named:
        return RestorePoint.NAMED, named
    if until_ms is None:
        return RestorePoint.LATEST, max(times)
    if earlier := [number for number, time_ms in times.items() if time_ms <= until_ms]:
        return RestorePoint.BEFORE_TIME, max(earlier)
    if is_pruned(times, until_ms):
        return RestorePoint.PRUNED, max(times)
    return RestorePoint.BEFORE_FIRST_RUN, max(times)


def is_pruned(times: Mapping[int, int], until_ms: int | None) -> bool:
    """Return whether pruning has removed the snapshots that may describe a time."""
    precedes_all = until_ms is not None and until_ms < min(times.values())
    return precedes_all and min(times) > 1  # only pruning removes snapshot 1


class RestoredOffsets(Enum):
    """The cases of whether a restore gives a group's offsets in one topic."""

    WITHOUT_TOPIC = auto()  # no: their topic is left out, or another generation takes its place
    UNKNOWN = auto()  # no: they are those of a later time, and would skip records
    DELETED = auto()  # no: the source had deleted them, and the user wants its exact state
    RESTORED = auto()


def restored_offsets(
    point: RestorePoint, *, is_topic_restored: bool, were_deleted: bool, is_exact: bool
) -> RestoredOffsets:
    """Return what a restore does with the offsets that its snapshot has."""
    if not is_topic_restored:
        return RestoredOffsets.WITHOUT_TOPIC
    if point is RestorePoint.PRUNED:
        return RestoredOffsets.UNKNOWN
    if were_deleted and is_exact:
        return RestoredOffsets.DELETED
    return RestoredOffsets.RESTORED


class GenerationFate(Enum):
    """The cases of whether pruning keeps a generation of a topic."""

    LIVE = auto()  # yes: at the oldest remaining snapshot, it was not known to be deleted
    COPIED_SINCE = auto()  # yes: that snapshot's run or a later one has begun to copy it
    GONE = auto()  # no: the source had deleted or replaced it by then


def generation_fates(
    generations: Mapping[int, Generation], oldest: Snapshot
) -> dict[int, GenerationFate]:
    """Return the case of each generation, given the oldest snapshot that remains."""
    live = {each.generation for each in oldest.topics.values() if each.state != "deleted"}

    def fate(number: int) -> GenerationFate:
        if number in live:
            return GenerationFate.LIVE
        if generations[number].snapshot >= oldest.id:
            return GenerationFate.COPIED_SINCE
        return GenerationFate.GONE

    return {number: fate(number) for number in generations}


class OffsetsFate(Enum):
    """The cases of whether pruning keeps a group's offsets in one topic."""

    WITHOUT_TOPIC = auto()  # no: their topic has been pruned
    DELETED = auto()  # no: the source had deleted them by the oldest remaining snapshot
    KEPT = auto()


def offsets_fate(
    group: Group, topic: str, kept_topics: Collection[str], oldest: Snapshot
) -> OffsetsFate:
    """Return what pruning does with the offsets that the latest snapshot has."""
    deleted_at = group.deleted.get(topic)
    if topic not in kept_topics:
        return OffsetsFate.WITHOUT_TOPIC
    if deleted_at and deleted_at <= oldest.id:
        return OffsetsFate.DELETED
    return OffsetsFate.KEPT
