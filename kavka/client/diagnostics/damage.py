"""Damaged records by partition, for the cluster's health and for groups, topics and brokers."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from kavka.client.admin.groups import PartitionLag
from kavka.client.admin.topics import Topic
from kavka.client.diagnostics.checks import CheckResult, format_list
from kavka.client.diagnostics.health_checks import (
    PARTITIONS_MAX,
    Cluster,
    HealthCheck,
    Reported,
    Reports,
    current_reports,
)
from kavka.protocol.messages.k30007_describe_health import ReplicaRange
from kavka.runtime.texts import tr

DamagedPartitions = dict[tuple[str, int], dict[int, ReplicaRange]]

QUESTION: Final = tr("Are records damaged?")
ADVICE: Final = tr(
    "Start all replicas, so that the broker can repair the records. If none has them, stop "
    "the broker and run kavka salvage. Check the disk."
)


def damage_by_partition(reports: Reports) -> DamagedPartitions:
    """Return the damaged offsets by topic and partition, and then by broker."""
    found: DamagedPartitions = {}
    for node, report in current_reports(reports).items():
        for each in report.damaged_ranges:
            found.setdefault((each.topic, each.partition), {})[node] = each
    return found


class DamageCheck(Reported, frozen=True):
    """The health check for damage, which counts partitions instead of brokers."""

    def __call__(self, cluster: Cluster) -> HealthCheck:
        check, reports = super().__call__(cluster), cluster.known.values()
        if not check.is_problem:
            return check
        found, topics = damage_by_partition(cluster.reports), {each.name for each in cluster.topics}
        names = [f"{topic}-{index}" for topic, index in sorted(found) if topic in topics]
        # A report omits partitions that the user may not see, and an older broker's names none.
        partial = check.partial or any(
            len(e.damaged_ranges) < e.damaged_partitions for e in reports
        )
        count = max([len(found), *(each.damaged_partitions for each in reports)])
        return replace(check, count=count, partial=partial, partitions=names[:PARTITIONS_MAX])


def check_unread(
    rows: Iterable[PartitionLag], topics: Iterable[Topic], reports: Reports
) -> Iterator[CheckResult]:
    """Yield a result if a leader has damage that a group has not passed.

    A consumer's position can be far ahead of its committed offset, so any later damage counts.
    """
    damage = damage_by_partition(reports)
    led: dict[tuple[str | None, int | None], ReplicaRange] = {
        (topic.name, each.index): found
        for topic in topics
        for each in topic.partitions
        for node, found in damage.get((topic.name, each.index), {}).items()
        if node == each.leader
    }
    ahead = [
        (row, span)
        for row in rows
        if (span := led.get((row.topic, row.partition))) and (row.offset or 0) <= span.last_offset
    ]
    if ahead:
        places = format_list(describe_range(each) for _, each in ahead)
        text = tr("The group cannot read past the damaged records in %(places)s", places=places)
        # Without a committed offset, the group may have started after the damage.
        good = None if all(row.offset is None for row, _ in ahead) else False
        yield CheckResult(QUESTION, good, text, ADVICE)


def describe_range(each: ReplicaRange) -> str:
    """Name a partition and a range of its offsets."""
    name, first, last = f"{each.topic}-{each.partition}", each.first_offset, each.last_offset
    return tr("%(name)s (offsets %(first)s to %(last)s)", name=name, first=first, last=last)
