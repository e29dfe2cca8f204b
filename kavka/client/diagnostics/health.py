"""Cluster health checks, which are computed from collected data without any I/O.

The console's overview page, ``GET /health``, the built-in alarms and ``kavka doctor`` each collect
:class:`Facts` and pass them to :func:`assess`. They therefore all report the same health.

A broker that does not respond counts as down, even if the metadata still lists it as registered, as
a leader or in an ISR. If the data for a check is missing, its state is ``unknown``, never ``ok``.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from kavka.client.admin.metadata_views import merge
from kavka.client.admin.topics import Partition, Topic
from kavka.client.diagnostics.checks import SLOW_DISK_ADVICE, format_number
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthResponse,
    ShortIsr,
    ZooKeeperState,
)
from kavka.protocol.topics import INTERNAL_TOPICS
from kavka.runtime.texts import join, tr

State = Literal["ok", "unknown", "warning", "critical"]
_SEVERITY: Final[tuple[State, ...]] = ("ok", "unknown", "warning", "critical")
_PARTITIONS_MAX: Final = 100

SATURATED_PERCENT: Final = 75
SATURATION_ADVICE: Final = tr(
    "Its busiest clients are being slowed down. Let producers send larger batches (linger.ms, "
    "batch.size), limit them with quotas, give the broker a whole core, or add brokers."
)

Reports: TypeAlias = Mapping[int, DescribeHealthResponse | None]
"""The health reports by broker ID, with an entry for each broker that responds.

The value is None if the broker responds but provided no report.
"""


class Facts(NamedTuple):
    """The input of the health checks: metadata and broker reports, read at about the same time."""

    controller: int | None  # according to the metadata
    registered: Collection[int]  # the brokers in the metadata
    reports: Reports
    topics: Collection[Topic]
    min_isr: Mapping[str, int]  # by topic; needed only for topics with replicas outside the ISR


class HealthCheck(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one aspect of a cluster's health.

    ``count`` is the number of affected brokers, partitions or log directories. If ``partial`` is
    true, facts were missing: the count is then a lower bound, or null if nothing was found.
    ``brokers`` lists the brokers that cause the problem. ``details`` has their own explanations.
    ``partitions`` names the first 100 affected partitions.
    """

    title: str
    state: State
    summary: str
    count: int | None = 0
    partial: bool = False
    brokers: list[int] = []
    details: list[str] = []
    partitions: list[str] = []
    advice: str | None = None

    @property
    def is_problem(self) -> bool:
        """Whether the check found a problem. This is false if it passed or its state is unknown."""
        return self.state in ("warning", "critical")


class HealthChecks(msgspec.Struct, frozen=True):
    """All health checks. Causes come before their effects."""

    zookeeper: HealthCheck
    brokers: HealthCheck
    controller: HealthCheck
    log_directories: HealthCheck
    capacity: HealthCheck
    complete_replicas: HealthCheck
    offline_partitions: HealthCheck
    under_min_isr: HealthCheck
    under_replicated: HealthCheck
    producers: HealthCheck
    truncated_records: HealthCheck
    saturation: HealthCheck

    def by_name(self) -> dict[str, HealthCheck]:
        """Return the checks in order, by field name."""
        return msgspec.structs.asdict(self)


class Health(msgspec.Struct, frozen=True):
    """The health of a cluster. ``state`` is the worst state of any check."""

    state: State
    checks: HealthChecks


def assess(facts: Facts) -> Health:
    """Compute a cluster's health."""
    replicas = {
        node for topic in facts.topics for each in topic.partitions for node in each.replicas
    }
    down = sorted(replicas.union(facts.registered).difference(facts.reports))
    zookeeper = _zookeeper(facts.reports)
    capacity = _capacity(facts.reports, down)
    facts = facts._replace(topics=with_leader_reports(facts.topics, facts.reports))
    partitions = _classify(facts, full=capacity.brokers)
    all_reported = len(current_reports(facts.reports)) == len(facts.reports)
    # Without ZooKeeper, leaders and ISRs are not updated.
    outdated = bool(zookeeper.brokers)
    checks = HealthChecks(
        zookeeper=zookeeper,
        brokers=_brokers(down),
        controller=_controller(facts, zookeeper),
        log_directories=_log_directories(facts.reports, down),
        capacity=capacity,
        complete_replicas=_complete_replicas(partitions, outdated),
        offline_partitions=_offline(partitions, outdated),
        under_min_isr=_under_min_isr(partitions, outdated),
        under_replicated=_under_replicated(partitions, outdated),
        producers=_producers(partitions, capacity, outdated or not all_reported),
        truncated_records=_truncated_records(facts.reports, down),
        saturation=_saturation(facts.reports),
    )
    states = (each.state for each in checks.by_name().values())
    return Health(max(states, key=_SEVERITY.index), checks)


def with_leader_reports(topics: Collection[Topic], reports: Reports) -> Collection[Topic]:
    """Return the topics with the ISRs that the leaders report, since metadata can be stale."""
    led: defaultdict[str, defaultdict[int, list[tuple[int, ShortIsr]]]]
    led = defaultdict(lambda: defaultdict(list))
    for node, report in current_reports(reports).items():
        for each in report.short_isrs:
            led[each.topic][each.partition].append((node, each))

    def corrected(topic: str, state: Partition) -> Partition:
        for node, each in led[topic][state.index]:
            reported = replace(state, leader=node, leader_epoch=each.leader_epoch, isr=each.isr)
            state = merge(state, reported)
        return state

    return [
        replace(topic, partitions=[corrected(topic.name, each) for each in topic.partitions])
        if topic.name in led
        else topic
        for topic in topics
    ]


def _named(brokers: Collection[int]) -> str:
    ids = ", ".join(map(str, sorted(brokers)))
    return tr("broker %(id)s", id=ids) if len(brokers) == 1 else tr("brokers %(ids)s", ids=ids)


def _unknown(title: str, summary: str) -> HealthCheck:
    return HealthCheck(title=title, state="unknown", summary=summary, count=None, partial=True)


def _not_reported(title: str, brokers: Collection[int]) -> HealthCheck:
    return _unknown(title, tr("No report from %(brokers)s", brokers=_named(brokers)))


def current_reports(reports: Reports) -> dict[int, DescribeHealthResponse]:
    """Return the brokers' health reports, except missing ones and those in an older format.

    Brokers of older releases send reports that lack some fields.
    """
    return {
        node: report
        for node, report in sorted(reports.items())
        if report is not None and report.broker_id >= 0
    }


# -- brokers --------------------------------------------------------------------------------


def _zookeeper(reports: Reports) -> HealthCheck:
    title = tr("ZooKeeper")
    states = {node: report.zookeeper for node, report in current_reports(reports).items()}
    lost = [node for node, state in states.items() if state == ZooKeeperState.DISCONNECTED]
    slow = [node for node, state in states.items() if state == ZooKeeperState.SLOW]
    silent = reports.keys() - states.keys()
    advice = tr(
        "Check that a majority of the ZooKeeper servers is running and reachable from the "
        "brokers. Until then, leaders are not elected, and topics and settings cannot be changed."
    )
    if problems := {
        node: report.zookeeper_problem
        for node, report in current_reports(reports).items()
        if report.zookeeper_problem
    }:
        return HealthCheck(
            title=title,
            state="critical",
            summary=tr("ZooKeeper has lost data that %(brokers)s saw", brokers=_named([*problems])),
            count=len({*problems, *lost}),
            partial=bool(slow or silent),
            brokers=sorted({*problems, *lost}),
            details=[next(iter(problems.values()))],  # the others say the same of their own logs
        )
    if lost:
        return HealthCheck(
            title=title,
            state="critical",
            summary=tr("ZooKeeper is unreachable from %(brokers)s", brokers=_named(lost)),
            count=len(lost),
            partial=bool(slow or silent),
            brokers=lost,
            advice=advice,
        )
    if slow:
        return HealthCheck(
            title=title,
            state="warning",
            summary=tr("ZooKeeper is not responding to %(brokers)s", brokers=_named(slow)),
            count=None,
            partial=True,
            brokers=slow,
            advice=advice,
        )
    known = current_reports(reports).values()
    if down := sorted({server for each in known for server in each.zookeeper_servers_down}):
        return HealthCheck(
            title=title,
            state="warning",
            summary=tr("ZooKeeper servers that are down: %(servers)s", servers=", ".join(down)),
            advice=tr("Restart them. ZooKeeper stops working when half of its servers are down."),
        )
    if silent or not states:
        return _not_reported(title, silent)
    if ZooKeeperState.NOT_USED in states.values():
        return HealthCheck(title=title, state="ok", summary=tr("A standalone broker needs none"))
    return HealthCheck(title=title, state="ok", summary=tr("All running brokers are connected"))


def _brokers(down: list[int]) -> HealthCheck:
    title = tr("Brokers")
    if not down:
        return HealthCheck(title=title, state="ok", summary=tr("All brokers are responding"))
    return HealthCheck(
        title=title,
        state="critical",
        summary=tr("Broker %(id)s is down or not responding", id=down[0])
        if len(down) == 1
        else tr("Brokers %(ids)s are down or not responding", ids=", ".join(map(str, down))),
        count=len(down),
        brokers=down,
        advice=tr("Check the broker's process, host and log, then restart it."),
    )


def _controller(facts: Facts, zookeeper: HealthCheck) -> HealthCheck:
    title, node = tr("Controller"), facts.controller
    if node is None or node not in facts.reports:
        return HealthCheck(
            title=title,
            state="critical",
            summary=tr("The cluster currently has no controller")
            if node is None
            else tr("The controller, broker %(id)s, is not responding", id=node),
            count=1,
            brokers=[] if node is None else [node],
            advice=tr(
                "Another broker takes over when the controller's ZooKeeper session ends. If none "
                "does, check ZooKeeper and the brokers' logs."
            ),
        )
    if node in zookeeper.brokers:
        return _unknown(title, tr("Broker %(id)s cannot act without ZooKeeper", id=node))
    return HealthCheck(
        title=title, state="ok", summary=tr("Broker %(id)s is the controller", id=node)
    )


def _log_directories(reports: Reports, down: list[int]) -> HealthCheck:
    title = tr("Failed log directories")
    known = {node: report for node, report in sorted(reports.items()) if report is not None}
    silent = {*down, *reports} - known.keys()
    failed = {node: report for node, report in known.items() if report.failed_directories}
    if failed:
        return HealthCheck(
            title=title,
            state="critical",
            summary=tr("A log directory has failed on %(brokers)s", brokers=_named(failed)),
            count=sum(report.failed_directories for report in failed.values()),
            partial=bool(silent),
            brokers=list(failed),
            details=_explanations({n: report.directory_failures for n, report in failed.items()}),
            advice=tr("Replace the disk and restart the broker."),
        )
    if slow := {n: each.slow_directories for n, each in known.items() if each.slow_directories}:
        return HealthCheck(
            title=title,
            state="warning",
            summary=tr(
                "None has failed, but a disk is slow or stalled on %(brokers)s",
                brokers=_named(slow),
            ),
            count=None if silent else 0,
            partial=bool(silent),
            brokers=list(slow),
            details=_explanations(slow),
            advice=SLOW_DISK_ADVICE,
        )
    if silent:
        return _not_reported(title, silent)
    return HealthCheck(title=title, state="ok", summary=tr("All log directories are online"))


def _capacity(reports: Reports, down: list[int]) -> HealthCheck:
    title, known = tr("Capacity"), current_reports(reports)
    silent = {*down, *reports} - known.keys()
    full = {n: each.capacity_rejections for n, each in known.items() if each.capacity_rejections}
    if full:
        return HealthCheck(
            title=title,
            state="critical",
            summary=tr(
                "Records are rejected at the capacity threshold on %(brokers)s",
                brokers=_named(full),
            ),
            count=len(full),
            partial=bool(silent),
            brokers=list(full),
            details=_explanations(full),
            advice=tr("Delete topics or records, shorten retention, or add disk space."),
        )
    if silent:
        return _not_reported(title, silent)
    return HealthCheck(title=title, state="ok", summary=tr("No broker rejects records"))


def _truncated_records(reports: Reports, down: list[int]) -> HealthCheck:
    title, known = tr("Truncated records"), current_reports(reports)
    silent = {*down, *reports} - known.keys()
    if found := {node: each for node, each in known.items() if each.truncated_partitions}:
        return HealthCheck(
            title=title,
            state="critical",
            summary=tr("Committed records were truncated on %(brokers)s", brokers=_named(found)),
            count=len(found),
            partial=bool(silent),
            brokers=list(found),
            details=_explanations({node: each.truncated_places for node, each in found.items()}),
            advice=tr(
                "The leader lacked these records, so the broker set them aside. Recover them with "
                "kavka export-truncated if you need them, then delete their directory."
            ),
        )
    if silent:
        return _not_reported(title, silent)
    return HealthCheck(title=title, state="ok", summary=tr("No committed records are set aside"))


def _saturation(reports: Reports) -> HealthCheck:
    title, known = tr("Saturation"), current_reports(reports)
    silent = reports.keys() - known.keys()
    if found := {node: each for node, each in known.items() if each.saturation > SATURATED_PERCENT}:
        return HealthCheck(
            title=title,
            state="warning",
            summary=tr("More requests arrive than %(brokers)s can handle", brokers=_named(found)),
            count=len(found),
            partial=bool(silent),
            brokers=list(found),
            details=_explanations({node: [busiest_clients(each)] for node, each in found.items()}),
            advice=SATURATION_ADVICE,
        )
    if silent:
        return _not_reported(title, silent)
    return HealthCheck(title=title, state="ok", summary=tr("No running broker is saturated"))


def busiest_clients(report: DescribeHealthResponse) -> str:
    """Name the clients that take most of a saturated broker's time."""
    clients = ", ".join(report.busiest_clients) or tr("none")
    return tr("busiest clients: %(clients)s", clients=clients)


def _explanations(by_broker: Mapping[int, list[str]]) -> list[str]:
    return [
        tr("Broker %(id)s: %(reason)s", id=node, reason=reason)
        for node, reasons in by_broker.items()
        for reason in reasons
    ]


# -- partitions -----------------------------------------------------------------------------


class _Partitions(NamedTuple):
    """The names of the unhealthy partitions, with one list for each kind of problem."""

    without_complete_replica: list[str]
    awaiting_replicas: list[str]  # a replica that is down may have all records
    offline: list[str]
    under_min_isr: list[str]  # includes the offline partitions, as in kafka-topics.sh
    min_isr_unknown: list[str]
    under_replicated: list[str]
    blocked: list[str]


def _classify(facts: Facts, full: Collection[int]) -> _Partitions:
    """Group the unhealthy partitions by their kind of problem.

    ``full`` lists the brokers that reject produced records because they have reached their capacity
    threshold.
    """
    found = _Partitions([], [], [], [], [], [], [])
    responding = facts.reports
    # A leader's minimum can be below the topic's while a reassignment adds replicas.
    reported: dict[tuple[int | None, str, int], int] = {
        (node, short.topic, short.partition): short.min_isr
        for node, report in current_reports(responding).items()
        for short in report.short_isrs
    }
    for topic in facts.topics:
        configured = facts.min_isr.get(topic.name)
        for each in topic.partitions:
            in_sync = sum(node in responding and node not in each.offline for node in each.isr)
            is_offline = each.leader not in responding or each.leader in each.offline
            is_full = each.leader in full and topic.name not in INTERNAL_TOPICS
            # Brokers cap min.insync.replicas at the replication factor, so a full ISR suffices.
            is_short = is_offline or in_sync < len(each.replicas)
            if not (is_short or is_full):
                continue
            name = f"{topic.name}-{each.index}"
            min_isr = reported.get((each.leader, topic.name, each.index)) or configured
            too_few = is_offline or (is_short and min_isr is not None and in_sync < min_isr)
            no_isr = each.leader is None and not each.isr
            all_present = not each.offline and all(node in responding for node in each.replicas)
            for names, applies in (
                (found.without_complete_replica, no_isr and all_present),
                (found.awaiting_replicas, no_isr and not all_present),
                (found.offline, is_offline),
                (found.under_min_isr, too_few),
                (found.min_isr_unknown, is_short and not too_few and min_isr is None),
                (found.under_replicated, is_short),
                (found.blocked, too_few or is_full),
            ):
                if applies:
                    names.append(name)
    return found


def _partition_check(
    title: str,
    names: list[str],
    outdated: bool,
    *,
    problem: str,
    passed: str,
    advice: str,
    state: State = "critical",
) -> HealthCheck:
    if names:
        return HealthCheck(
            title=title,
            state=state,
            summary=problem,
            count=len(names),
            partial=outdated,
            partitions=names[:_PARTITIONS_MAX],
            advice=advice,
        )
    if outdated:
        return _unknown(title, tr("None in the cached metadata, which may be outdated"))
    return HealthCheck(title=title, state="ok", summary=passed)


def _count(names: list[str]) -> str:
    return format_number(len(names))


def _complete_replicas(partitions: _Partitions, outdated: bool) -> HealthCheck:
    title, names = tr("No complete replica"), partitions.without_complete_replica
    if partitions.awaiting_replicas and not names:
        return _unknown(title, tr("Unknown: some partitions are unavailable"))
    return _partition_check(
        title,
        names,
        outdated or bool(partitions.awaiting_replicas),
        problem=tr(
            "Partitions whose last eligible leader has lost records: %(count)s", count=_count(names)
        ),
        passed=tr("Every partition has a complete replica"),
        advice=tr(
            "Start all replicas. If the partitions stay offline, restore the disk, or elect the "
            "replica with the longest log: kavka elect --election-type unclean "
            "--all-topic-partitions"
        ),
    )


def _offline(partitions: _Partitions, outdated: bool) -> HealthCheck:
    names = partitions.offline
    return _partition_check(
        tr("Offline partitions"),
        names,
        outdated,
        problem=tr("Partitions without a leader that responds: %(count)s", count=_count(names)),
        passed=tr("Every partition has a leader"),
        advice=tr(
            "These partitions cannot be read or written. Restart the brokers that host their "
            "replicas."
        ),
    )


def _under_min_isr(partitions: _Partitions, outdated: bool) -> HealthCheck:
    title, names = tr("Under min ISR"), partitions.under_min_isr
    check = _partition_check(
        title,
        names,
        outdated,
        problem=tr(
            "Partitions with fewer in-sync replicas than min.insync.replicas: %(count)s",
            count=_count(names),
        ),
        passed=tr("Every partition has enough in-sync replicas"),
        advice=tr("Producers with acks=all are rejected until the missing replicas are back."),
    )
    if not partitions.min_isr_unknown:
        return check
    if names:
        return replace(check, partial=True)
    return _unknown(title, tr("The min.insync.replicas of some topics could not be read"))


def _under_replicated(partitions: _Partitions, outdated: bool) -> HealthCheck:
    names = partitions.under_replicated
    return _partition_check(
        tr("Under-replicated"),
        names,
        outdated,
        problem=tr("Partitions with replicas that are not in sync: %(count)s", count=_count(names)),
        passed=tr("All replicas are in sync"),
        advice=tr(
            "A broker is down or cannot keep up with replication. Check its disk and network."
        ),
        state="warning",
    )


def _producers(partitions: _Partitions, capacity: HealthCheck, uncertain: bool) -> HealthCheck:
    """Check whether any partitions reject produce requests, and summarize the causes."""
    title, names = tr("Producers blocked"), partitions.blocked
    partial = uncertain or bool(partitions.min_isr_unknown)
    led_under_min_isr = len(partitions.under_min_isr) - len(partitions.offline)
    if not names:
        if partial:
            return _unknown(title, tr("None found, but some facts are missing"))
        return HealthCheck(title=title, state="ok", summary=tr("Every partition accepts records"))
    causes = [
        cause
        for cause, applies in (
            (tr("capacity threshold reached"), capacity.is_problem),
            (tr("no leader"), partitions.offline),
            (tr("too few in-sync replicas"), led_under_min_isr),
        )
        if applies
    ]
    return HealthCheck(
        title=title,
        state="critical",
        summary=tr(
            "Partitions that reject records: %(count)s (%(causes)s)",
            count=_count(names),
            causes=join(causes),
        ),
        count=len(names),
        partial=partial,
        brokers=capacity.brokers,
        partitions=names[:_PARTITIONS_MAX],
    )
