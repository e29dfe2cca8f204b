"""The cause of an alarm in words: the affected topics, and what the brokers report."""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final

from kavka.client.admin.statistics import Reading
from kavka.client.diagnostics import health_checks
from kavka.client.diagnostics.checks import format_list
from kavka.client.diagnostics.health import CONDITIONS
from kavka.client.diagnostics.health_checks import Cluster, Facts, Reported, name_brokers
from kavka.client.diagnostics.standing import MEANINGS
from kavka.management.alarms.facts import DEFAULT_ALARMS, shrunk_isrs
from kavka.management.alarms.grace import PlannedStop
from kavka.management.metrics.values import Key
from kavka.runtime.texts import tr

_CAUSE_CHARACTERS: Final = 500  # all alarms are stored in one value
_COUNT_CHARACTERS: Final = 20  # room for the number of omitted details

_CONDITION_OF: Final = {
    "zookeeper_disconnected_brokers": "zookeeper_unreachable",
    "active_controllers": "no_controller",
    "failed_log_directories": "failed_disk",
    "truncated_partitions": "records_truncated",
    "producers_blocked": "capacity_threshold",
    "saturation": "broker_saturated",
    **{name: name for name in DEFAULT_ALARMS},
}

METRICS_WITH_NAMES: Final = (
    "dead_letters_waiting",
    "damaged_records",
    "truncated_partitions",
    "failed_log_directories",
    "offline_partitions",
    "partitions_without_complete_replica",
    "under_min_isr_partitions",
    "under_replicated_partitions",
    "in_sync_set_shrinks",
)
"""The metrics whose causes can name topics or groups."""


class Causes:
    """The causes of the alarms of one evaluation."""

    def __init__(
        self, before: Reading | None, now: Reading, facts: Facts, stops: Mapping[str, PlannedStop]
    ) -> None:
        self._before = before
        self._now = now
        self._facts = facts
        self._stops = stops

    def __call__(self, metric: str, key: Key) -> str:
        """Return the cause of a metric's value, or an empty string."""
        clauses = self._clauses(metric, key)
        if metric in MEANINGS:
            clauses = _whole_details(clauses)
        return "; ".join(clauses)[:_CAUSE_CHARACTERS]

    @cached_property
    def _cluster(self) -> Cluster:
        return Cluster(self._facts)

    def _clauses(self, metric: str, key: Key) -> list[str]:
        match metric:
            case "broker_alive":
                return self._absence(int(key[0]))
            case "offline_partitions":
                return self._replication(self._cluster.partitions.offline)
            case "partitions_without_complete_replica":
                return self._replication(self._cluster.partitions.without_complete_replica)
            case "under_min_isr_partitions":
                return self._replication(self._cluster.partitions.under_min_isr)
            case "under_replicated_partitions":
                return self._replication(self._cluster.partitions.under_replicated)
            case "in_sync_set_shrinks" if self._before is not None:
                return self._replication(shrunk_isrs(self._before, self._now))
        return self._reported(_CONDITION_OF[metric], key) if metric in _CONDITION_OF else []

    def _reported(self, condition: str, key: Key) -> list[str]:
        check = CONDITIONS[condition].assess
        if isinstance(check, Reported):
            report = self._facts.reports.get(int(key[0]))
            return [] if report is None else check.reasons(report)
        result = check(self._cluster)
        if not result.is_problem:
            return []
        repeats_name = result.summary == result.title
        return result.details if repeats_name else [result.summary, *result.details]

    def _absence(self, node: int) -> list[str]:
        if self._now.brokers.get(node) is not None:
            return []
        stop = self._stops.get(str(node))
        if stop is not None and stop.started_ms is None:
            return [tr("it was stopped on request, and is not back")]
        if node in self._now.registered:
            return [tr("it is registered, but does not respond")]
        return [tr("it left the cluster without notice")]

    def _replication(self, partitions: Iterable[str]) -> list[str]:
        """Name the topics of the ``partitions``, and the brokers that their ISRs lack."""
        affected = set(partitions)
        topics = set()
        lagging: set[int] = set()
        for topic in health_checks.with_leader_reports(self._facts.topics, self._facts.reports):
            for each in topic.partitions:
                if f"{topic.name}-{each.index}" in affected:
                    topics.add(topic.name)
                    lagging.update(set(each.replicas).difference(each.isr), each.offline)
        if not topics:
            return []
        users_first = sorted(topics, key=lambda name: (name.startswith("_"), name))
        clauses: list[str] = [tr("topics: %(topics)s", topics=format_list(users_first))]
        if down := self._cluster.down:
            clauses.append(tr("down: %(brokers)s", brokers=name_brokers(down)))
        if running := lagging.difference(down):
            clauses.append(tr("out of sync: %(brokers)s", brokers=name_brokers(running)))
        return clauses


def _whole_details(details: list[str]) -> list[str]:
    """Return one clause for each detail that fits into a cause, and count the other details.

    The outbox finds an alarm's subjects in the clauses, so a fragment would look like news.
    """
    clauses = [each.replace("; ", ", ") for each in details]
    while len("; ".join(clauses)) > _CAUSE_CHARACTERS - _COUNT_CHARACTERS:
        clauses.pop()
    if omitted := len(details) - len(clauses):
        clauses.append(tr("and %(count)s more", count=omitted))
    return clauses
