"""The grace for brokers that were stopped on request, so that a restart raises no alarm."""

from collections.abc import Mapping
from typing import Final

import msgspec

from kavka.client.admin.statistics import Reading
from kavka.client.diagnostics.health_checks import Cluster
from kavka.management.metrics.health import facts_of
from kavka.management.metrics.values import Key

_GRACE_MS: Final = 120_000
_ANNOUNCEMENT_MS: Final = 2_000  # until all brokers know of one that has started


class PlannedStop(msgspec.Struct, frozen=True):
    """A broker's last stop on request, as ``broker/console_host/planned_stops.py`` stores it."""

    stopped_ms: int
    started_ms: int | None = None  # when the broker was back


def excused_series(stops: Mapping[str, PlannedStop], reading: Reading) -> set[tuple[str, Key]]:
    """Return the metrics and series whose values a planned restart explains."""
    restarting = {
        node
        for node in reading.brokers
        if str(node) in stops and _is_restarting(node, stops[str(node)], reading)
    }
    excused: set[tuple[str, Key]] = {("broker_alive", (str(node),)) for node in restarting}
    if not restarting:
        return excused
    cluster = Cluster(facts_of(reading))
    if not restarting.issuperset(cluster.down):
        return excused
    excused |= {("active_controllers", ()), ("in_sync_set_shrinks", ())}
    hosted = {
        f"{topic.name}-{each.index}"
        for topic in reading.topics.values()
        for each in topic.partitions
        if not restarting.isdisjoint(each.replicas)
    }
    for metric, affected in (
        ("offline_partitions", cluster.partitions.offline),
        ("under_min_isr_partitions", cluster.partitions.under_min_isr),
        ("under_replicated_partitions", cluster.partitions.under_replicated),
    ):
        if hosted.issuperset(affected):
            excused.add((metric, ()))
    return excused


def removed_brokers(stops: Mapping[str, PlannedStop], reading: Reading) -> set[Key]:
    """Return the brokers that were stopped on request, and left all replicas to other brokers."""
    partitions = (each for topic in reading.topics.values() for each in topic.partitions)
    holders = {str(node) for each in partitions for node in each.replicas}
    stopped = {node for node, stop in stops.items() if stop.started_ms is None}
    return {(node,) for node in stopped - holders} if holders else set()


def _is_restarting(node: int, stop: PlannedStop, reading: Reading) -> bool:
    now_ms = reading.at * 1000
    if stop.started_ms is None:
        # After a stop of the whole cluster, the grace begins when its first broker is back.
        starts = [each.counted.started_ms for each in reading.brokers.values() if each is not None]
        since_ms = max(stop.stopped_ms, min(starts, default=0))
        return abs(now_ms - since_ms) < _GRACE_MS
    has_crashed = reading.brokers[node] is None and now_ms > stop.started_ms + _ANNOUNCEMENT_MS
    is_catching_up = abs(now_ms - stop.started_ms) < _GRACE_MS
    return is_catching_up and not has_crashed
