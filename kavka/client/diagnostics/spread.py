"""The advice of ``kavka doctor`` and the console on replicas that share a rack or machine.

It is no health condition, so it changes no exit code, health state or alarm.
"""

from collections.abc import Iterable, Mapping
from functools import cache

from kavka.client.admin.placement import ReplicaPlacer
from kavka.client.admin.topics import Topic
from kavka.client.diagnostics.checks import format_list
from kavka.client.diagnostics.findings import Finding
from kavka.client.diagnostics.health_checks import Reports, current_reports
from kavka.runtime.texts import tr


def check_spread(
    racks: Mapping[int, str | None], reports: Reports, topics: Iterable[Topic]
) -> list[Finding]:
    """Report the partitions that could be on more racks or machines. ``racks`` is by broker id.

    Only brokers that report their machine are considered.
    """
    machines = {n: each.machine for n, each in current_reports(reports).items() if each.machine}
    placer = ReplicaPlacer({node: racks[node] for node in racks if node in machines}, machines)

    @cache
    def is_crowded(replicas: frozenset[int]) -> bool:
        is_known = all(node in racks and node in machines for node in replicas)
        return is_known and placer.find_crowded(list(replicas)) is not None

    names = [
        f"{topic.name}-{each.index}"
        for topic in topics
        for each in topic.partitions
        if is_crowded(frozenset(each.replicas))
    ]
    if not names:
        return []
    detail = tr(
        "Partitions whose replicas needlessly share a machine or rack: %(count)s (%(names)s)",
        count=len(names),
        names=format_list(names, 5),
    )
    advice = tr("One failure can take several of their replicas. Run: kavka cluster spread")
    return [Finding("health", "Replica placement", True, detail, advice, conclusive=False)]
