"""``kavka backup list`` and ``check``. The structs are also the output of ``--json``."""

from contextlib import suppress
from pathlib import Path

import msgspec

from kavka.client.copy.manifest import Span
from kavka.client.copy.model import CopyError, Defect, now_ms
from kavka.client.copy.store import Store, file_name
from kavka.protocol.topics import TopicPartition


class Summary(msgspec.Struct):
    """A snapshot."""

    id: int
    time_ms: int
    is_readable: bool = True
    topics: list[str] = []
    deleted_topics: list[str] = []  # which a restore still gives
    groups: list[str] = []
    defects: list[str] = []
    errors: list[str] = []  # of its run


class Checked(msgspec.Struct):
    """The result of a check."""

    snapshots: int
    files: int
    bytes: int
    last_success_ms: int | None  # the time of the latest snapshot whose run had no errors
    defects: list[str] = []  # that the backup knew
    errors: list[str] = []


def summaries(store: Store) -> list[Summary]:
    """Describe all snapshots, oldest first."""
    return [_summary(store, *each) for each in store.manifest.times.items()]


def _summary(store: Store, number: int, time_ms: int) -> Summary:
    try:
        snapshot = store.snapshot(number)
    except (CopyError, OSError) as error:
        return Summary(number, time_ms, False, errors=[f"Snapshot {number}: {error}."])
    summary = Summary(number, time_ms, errors=snapshot.errors)
    summary.groups = sorted(name for name, each in snapshot.groups.items() if each.offsets)
    for name, topic in sorted(snapshot.topics.items()):
        if generation := store.manifest.generations.get(topic.generation):
            names = summary.deleted_topics if topic.state == "deleted" else summary.topics
            names.append(name)
            summary.defects += [
                each.describe(TopicPartition(name, index))
                for index, span in enumerate(topic.partitions)
                for each in generation.partitions[index].defects
                if _affects(each, span)
            ]
    return summary


def _affects(defect: Defect, span: Span) -> bool:
    """Return whether a restore up to the end of ``span`` would have a defect."""
    if defect.kind == "compacted":
        return defect.start < span.end < defect.stop
    return defect.start < span.end


def check(directory: Path, max_age_ms: int | None) -> Checked:
    """Read all files of a backup. Raises CopyError and OSError if the manifest is unusable."""
    store = Store(directory)
    found, sizes = summaries(store), store.sizes()
    success = next((each.time_ms for each in reversed(found) if not each.errors), None)
    result = Checked(len(found), len(sizes), sum(sizes.values()), success)
    result.defects = sorted({defect for each in found for defect in each.defects})
    result.errors = [each.errors[0] for each in found if not each.is_readable]
    for tp, partition in store.partitions():
        for segment in partition.segments:
            for defect in store.check(tp, segment):
                result.errors.append(
                    f"{store.damage[file_name(tp, segment)]}. {defect.describe(tp)}"
                )
    with suppress(OSError):  # the backup may be read-only
        store.save_suspects()
    if not found:
        result.errors.append("The backup is incomplete: no run has finished.")
    elif max_age_ms is not None and (success is None or now_ms() - success > max_age_ms):
        result.errors.append("The backup is too old: no run has succeeded within --max-age.")
    return result
