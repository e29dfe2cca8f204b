"""The checks behind the conditions in :mod:`kavka.client.diagnostics.health`, without any I/O.

A broker that does not respond counts as down, even if the metadata still lists it as registered, as
a leader or in an ISR. If the data for a check is missing, its state is ``unknown``, never ``ok``.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from types import MappingProxyType
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from kavka.client.admin.metadata_views import merge
from kavka.client.admin.topics import Partition, Topic
from kavka.client.diagnostics.checks import format_list, format_number
from kavka.config.min_isr import effective_min_isr
from kavka.config.profiles import PUBLIC
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthResponse,
    ShortIsr,
    ZooKeeperState,
)
from kavka.protocol.topics import FACTOR_SETTINGS, INTERNAL_TOPICS
from kavka.runtime.standing_problems import Kind
from kavka.runtime.texts import join, tr

State = Literal["ok", "unknown", "warning", "critical"]
PARTITIONS_MAX: Final = 100

SKEW_MS: Final = 30_000  # well above the time that a report may take to arrive
CLOCK_ADVICE: Final = tr("Synchronize the clocks with NTP. A fast broker deletes records too early")
JUMP_ADVICE: Final = tr("Correct the clock. Restart the broker only if the new time is right")
REPLICATE_ADVICE: Final = tr(
    "Stopping a broker can stop groups, transactions or the schema registry. Add replicas with "
    "kavka cluster replicate --internal."
)
LISTENER_ADVICE: Final = tr(
    "Clients of that listener cannot use the partitions that the broker leads. Add the listener to "
    "its file, or repeat kavka listeners public or advertise with an address for every broker."
)
ENSEMBLE_ADVICE: Final = tr(
    "Restart them. ZooKeeper stops working when half of its servers are down."
)

type Reports = Mapping[int, DescribeHealthResponse | None]
"""The health reports by broker ID, with an entry for each broker that responds.

The value is None if the broker responds but provided no report.
"""


class Facts(NamedTuple):
    """The input of the health checks: metadata and broker reports, read at about the same time."""

    controller: int | None  # according to the metadata
    registered: Collection[int]  # the brokers in the metadata
    reports: Reports
    topics: Collection[Topic]
    min_isr: Mapping[str, int | None]  # as configured, for the topics with replicas outside the ISR
    console_problems: Mapping[Kind, list[str]] = MappingProxyType({})  # with their details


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


class Cluster:
    """The facts, with the conclusions that several checks need."""

    def __init__(self, facts: Facts) -> None:
        self.controller, self.reports, self.topics = facts.controller, facts.reports, facts.topics
        self.known = current_reports(facts.reports)
        self.console_problems = facts.console_problems
        replicas = {
            node for topic in facts.topics for each in topic.partitions for node in each.replicas
        }
        self.down = sorted(replicas.union(facts.registered).difference(facts.reports))
        self.full = [node for node, each in self.known.items() if each.capacity_rejections]
        topics = with_leader_reports(facts.topics, facts.reports)
        self.partitions = _classify(facts._replace(topics=topics), self.full)
        # Without ZooKeeper, leaders and ISRs are not updated.
        self.outdated = bool(zookeeper(self).brokers)


def with_leader_reports(topics: Collection[Topic], reports: Reports) -> Collection[Topic]:
    """Return the topics with the ISRs that the leaders report, since metadata can be stale."""
    # Each report comes with whether it is known to be later than the metadata of its leader epoch.
    led: defaultdict[str, defaultdict[int, list[tuple[int, ShortIsr, bool]]]]
    led = defaultdict(lambda: defaultdict(list))
    for node, report in current_reports(reports).items():
        for each in report.short_isrs:
            led[each.topic][each.partition].append((node, each, False))
        for each in report.expanded_isrs:
            led[each.topic][each.partition].append((node, each, True))

    def corrected(topic: str, state: Partition) -> Partition:
        for node, each, is_later in led[topic][state.index]:
            reported = replace(state, leader=node, leader_epoch=each.leader_epoch, isr=each.isr)
            is_same_epoch = each.leader_epoch == state.leader_epoch
            state = reported if is_later and is_same_epoch else merge(state, reported)
        return state

    return [
        replace(topic, partitions=[corrected(topic.name, each) for each in topic.partitions])
        if topic.name in led
        else topic
        for topic in topics
    ]


def name_brokers(brokers: Collection[int]) -> str:
    """Return "broker 1" or "brokers 1, 2"."""
    ids = ", ".join(map(str, sorted(brokers)))
    return tr("broker %(id)s", id=ids) if len(brokers) == 1 else tr("brokers %(ids)s", ids=ids)


def _unknown(title: str, summary: str) -> HealthCheck:
    return HealthCheck(title=title, state="unknown", summary=summary, count=None, partial=True)


def _not_reported(title: str, brokers: Collection[int]) -> HealthCheck:
    return _unknown(title, tr("No report from %(brokers)s", brokers=name_brokers(brokers)))


def current_reports(reports: Reports) -> dict[int, DescribeHealthResponse]:
    """Return the brokers' health reports, except missing ones."""
    return {node: report for node, report in sorted(reports.items()) if report is not None}


# -- brokers --------------------------------------------------------------------------------


def zookeeper(cluster: Cluster) -> HealthCheck:
    """Check the brokers' connections to ZooKeeper."""
    title, reports = tr("ZooKeeper"), cluster.reports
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
            summary=tr(
                "ZooKeeper has lost data that %(brokers)s saw", brokers=name_brokers([*problems])
            ),
            count=len({*problems, *lost}),
            partial=bool(slow or silent),
            brokers=sorted({*problems, *lost}),
            details=[next(iter(problems.values()))],  # the others say the same of their own logs
        )
    if lost:
        return HealthCheck(
            title=title,
            state="critical",
            summary=tr("ZooKeeper is unreachable from %(brokers)s", brokers=name_brokers(lost)),
            count=len(lost),
            partial=bool(slow or silent),
            brokers=lost,
            advice=advice,
        )
    if slow:
        return HealthCheck(
            title=title,
            state="warning",
            summary=tr("ZooKeeper is not responding to %(brokers)s", brokers=name_brokers(slow)),
            count=None,
            partial=True,
            brokers=slow,
            advice=advice,
        )
    if silent or not states:
        return _not_reported(title, silent)
    if ZooKeeperState.NOT_USED in states.values():
        return HealthCheck(title=title, state="ok", summary=tr("A standalone broker needs none"))
    return HealthCheck(title=title, state="ok", summary=tr("All running brokers are connected"))


def brokers(cluster: Cluster) -> HealthCheck:
    """Check that all brokers respond."""
    title, down = tr("Brokers"), cluster.down
    if not down:
        return HealthCheck(title=title, state="ok", summary=tr("All brokers are responding"))
    return HealthCheck(
        title=title,
        state="critical",
        summary=down_summary(down),
        count=len(down),
        brokers=down,
        advice=tr("Check the broker's process, host and log, then restart it."),
    )


def down_summary(down: list[int]) -> str:
    """Return the sentence that names the brokers that do not respond."""
    if len(down) == 1:
        return tr("Broker %(id)s is down or not responding", id=down[0])
    return tr("Brokers %(ids)s are down or not responding", ids=", ".join(map(str, down)))


def controller(cluster: Cluster) -> HealthCheck:
    """Check that a controller responds."""
    title, node = tr("Controller"), cluster.controller
    if node is None or node not in cluster.reports:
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
    if node in zookeeper(cluster).brokers:
        return _unknown(title, tr("Broker %(id)s cannot act without ZooKeeper", id=node))
    return HealthCheck(
        title=title, state="ok", summary=tr("Broker %(id)s is the controller", id=node)
    )


def zookeeper_servers(cluster: Cluster) -> HealthCheck:
    """Check that all servers of the ensemble respond."""
    title, known = tr("ZooKeeper"), cluster.known.values()
    if down := sorted({server for each in known for server in each.zookeeper_servers_down}):
        summary = tr("ZooKeeper servers that are down: %(servers)s", servers=", ".join(down))
        return HealthCheck(title=title, state="warning", summary=summary, advice=ENSEMBLE_ADVICE)
    connection = zookeeper(cluster)  # only connected brokers report on the servers
    return _unknown(title, connection.summary) if connection.is_problem else connection


def clocks(cluster: Cluster) -> HealthCheck:
    """Check that the brokers' clocks agree."""
    title = tr("Clocks")
    times = sorted((each.wall_ms, n) for n, each in cluster.known.items() if each.wall_ms >= 0)
    if times and times[-1][0] - times[0][0] > SKEW_MS:
        nodes = sorted((times[0][1], times[-1][1]))
        return HealthCheck(
            title=title,
            state="warning",
            summary=tr("The clocks of %(brokers)s disagree", brokers=name_brokers(nodes)),
            count=len(nodes),
            brokers=nodes,
            advice=CLOCK_ADVICE,
        )
    if silent := cluster.reports.keys() - cluster.known.keys():
        return _not_reported(title, silent)
    return HealthCheck(title=title, state="ok", summary=tr("The brokers' clocks agree"))


def clock_jumps(cluster: Cluster) -> HealthCheck:
    """Check that no broker's clock has jumped ahead of another's.

    A jump after which the clocks agree is what a resumed virtual machine looks like.
    """
    times = {node: each.wall_ms for node, each in cluster.known.items() if each.wall_ms >= 0}
    limit = min(times.values(), default=0) + SKEW_MS
    if ahead := [n for n, ms in times.items() if ms > limit and cluster.known[n].clock_jump_ms]:
        return HealthCheck(
            title=tr("Clocks"),
            state="warning",
            summary=tr("The clock has jumped ahead on %(brokers)s", brokers=name_brokers(ahead)),
            count=len(ahead),
            brokers=ahead,
            advice=JUMP_ADVICE,
        )
    if silent := cluster.reports.keys() - cluster.known.keys():
        return _not_reported(tr("Clocks"), silent)
    return HealthCheck(title=tr("Clocks"), state="ok", summary=tr("The brokers' clocks agree"))


def listeners(cluster: Cluster) -> HealthCheck:
    """Check that no broker with partitions lacks a listener that all the others have."""
    title = tr("Listeners")
    holders = {n for topic in cluster.topics for each in topic.partitions for n in each.replicas}
    missing = {node: _missing_listeners(cluster, node) for node in cluster.known if node in holders}
    if lacking := [node for node in missing if missing[node]]:
        return HealthCheck(
            title=title,
            state="warning",
            summary=tr(
                "A listener of the other brokers is missing on %(brokers)s",
                brokers=name_brokers(lacking),
            ),
            count=len(lacking),
            brokers=lacking,
            details=[
                tr("Broker %(broker)s has no listener %(listener)s", broker=node, listener=name)
                for node in lacking
                for name in sorted(missing[node])
            ],
            advice=LISTENER_ADVICE,
        )
    if silent := cluster.reports.keys() - cluster.known.keys():
        return _not_reported(title, silent)
    return HealthCheck(title=title, state="ok", summary=tr("No listener is known to be missing"))


def _missing_listeners(cluster: Cluster, node: int) -> set[str]:
    """Return the listeners that a broker lacks, and all brokers of the other machines have.

    A broker that does not report its listeners may lack them too, so nothing is missing then.
    """
    own = cluster.known[node]
    others = [each for other, each in cluster.known.items() if other != node]
    is_complete = not cluster.down and len(cluster.known) == len(cluster.reports)
    if not (is_complete and own.listeners and others):
        return set()
    elsewhere = [each for each in others if each.machine != own.machine]
    peers = elsewhere or others
    shared = set.intersection(*(set(each.listeners) for each in peers))
    is_one_against_one = len(others) == 1 or len({each.machine for each in elsewhere}) == 1
    if is_one_against_one:  # the listener may as well be an extra of the other side
        unused = set.intersection(*(set(each.unused_listeners) for each in peers))
        shared -= unused.difference(PUBLIC)
    return shared.difference(own.listeners)


class Reported(msgspec.Struct, frozen=True, kw_only=True):
    """A check for a problem that each broker reports about itself."""

    title: str
    state: State
    affects: Callable[[DescribeHealthResponse], object]  # true if the broker has the problem
    reasons: Callable[[DescribeHealthResponse], list[str]]
    count: Callable[[DescribeHealthResponse], int] = lambda report: 1  # for an affected broker
    problem: Callable[[str], str]  # the summary, given the names of the affected brokers
    passed: str
    advice: str
    on_disk: bool = False  # a broker that is down may have it too

    def __call__(self, cluster: Cluster) -> HealthCheck:
        silent = {*cluster.reports, *(cluster.down if self.on_disk else ())} - cluster.known.keys()
        reports = sorted(cluster.reports.items())
        if found := {n: each for n, each in reports if each is not None and self.affects(each)}:
            return HealthCheck(
                title=self.title,
                state=self.state,
                summary=self.problem(name_brokers(found)),
                count=sum(map(self.count, found.values())) or (None if silent else 0),
                partial=bool(silent),
                brokers=list(found),
                details=[
                    tr("Broker %(id)s: %(reason)s", id=node, reason=reason)
                    for node, each in found.items()
                    for reason in self.reasons(each)
                ],
                advice=self.advice,
            )
        if silent:
            return _not_reported(self.title, silent)
        return HealthCheck(title=self.title, state="ok", summary=self.passed)


# -- partitions -----------------------------------------------------------------------------


class IsrTargets:
    """The ISR sizes that leaders need. Metadata does not show which replicas are being added."""

    def __init__(self, reports: Reports) -> None:
        self._reported: dict[tuple[int | None, str, int], ShortIsr] = {
            (node, short.topic, short.partition): short
            for node, report in current_reports(reports).items()
            for short in report.short_isrs
        }

    def minimum(
        self, topic: str, partition: Partition, configured: Mapping[str, int | None]
    ) -> int | None:
        """Return the minimum ISR, from the leader's report or else ``configured``, if known."""
        short = self._reported.get((partition.leader, topic, partition.index))
        if short and short.min_isr:
            return short.min_isr
        if topic not in configured:
            return None
        return effective_min_isr(configured[topic], self.expected(topic, partition))

    def expected(self, topic: str, partition: Partition) -> int:
        """Return the size of a healthy ISR."""
        short = self._reported.get((partition.leader, topic, partition.index))
        if short and short.expected_replicas:
            return min(short.expected_replicas, len(partition.replicas))
        return len(partition.replicas)

    def is_under_replicated(self, topic: str, partition: Partition) -> bool:
        """Return whether the ISR is smaller than a healthy one."""
        return len(partition.isr) < self.expected(topic, partition)


class _Partitions(NamedTuple):
    """The names of the unhealthy partitions, with one list for each kind of problem."""

    without_complete_replica: list[str]
    awaiting_replicas: list[str]  # a replica that is down may have all records
    offline: list[str]
    under_min_isr: list[str]  # includes the offline partitions, as in kafka-topics.sh
    min_isr_unknown: list[str]
    under_replicated: list[str]
    blocked: list[str]

    def add_offline(self, name: str, partition: Partition, responding: Collection[int]) -> None:
        """Add a partition that has no working leader."""
        for names in (self.offline, self.under_min_isr, self.under_replicated, self.blocked):
            names.append(name)
        if partition.leader is not None or partition.isr:
            return
        all_respond = all(node in responding for node in partition.replicas)
        if all_respond and not partition.offline:
            self.without_complete_replica.append(name)
        else:
            self.awaiting_replicas.append(name)

    def add_short(self, name: str, in_sync: int, min_isr: int | None, *, is_full: bool) -> None:
        """Add a partition whose leader works, but has only ``in_sync`` of its replicas."""
        has_too_few = min_isr is not None and in_sync < min_isr
        self.under_replicated.append(name)
        if min_isr is None:
            self.min_isr_unknown.append(name)
        if has_too_few:
            self.under_min_isr.append(name)
        if has_too_few or is_full:
            self.blocked.append(name)


def _classify(facts: Facts, full: Collection[int]) -> _Partitions:
    """Group the unhealthy partitions by their kind of problem.

    ``full`` lists the brokers that reject produced records because they have reached their capacity
    threshold.
    """
    found = _Partitions([], [], [], [], [], [], [])
    responding = facts.reports
    targets = IsrTargets(facts.reports)
    for topic in facts.topics:
        for each in topic.partitions:
            in_sync = sum(node in responding and node not in each.offline for node in each.isr)
            is_offline = each.leader not in responding or each.leader in each.offline
            is_full = each.leader in full and topic.name not in INTERNAL_TOPICS
            # Brokers cap min.insync.replicas at the replication factor, so a full ISR suffices.
            is_short = is_offline or in_sync < targets.expected(topic.name, each)
            if not (is_short or is_full):
                continue
            name = f"{topic.name}-{each.index}"
            if is_offline:
                found.add_offline(name, each, responding)
            elif is_short:
                min_isr = targets.minimum(topic.name, each, facts.min_isr)
                found.add_short(name, in_sync, min_isr, is_full=is_full)
            else:
                found.blocked.append(name)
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
            partitions=names[:PARTITIONS_MAX],
            advice=advice,
        )
    if outdated:
        return _unknown(title, tr("None in the cached metadata, which may be outdated"))
    return HealthCheck(title=title, state="ok", summary=passed)


def _count(names: list[str]) -> str:
    return format_number(len(names))


def complete_replicas(cluster: Cluster) -> HealthCheck:
    """Check that each partition has a replica with all committed records."""
    partitions, outdated = cluster.partitions, cluster.outdated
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


def offline(cluster: Cluster) -> HealthCheck:
    """Check that each partition has a leader."""
    names, outdated = cluster.partitions.offline, cluster.outdated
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


def under_min_isr(cluster: Cluster) -> HealthCheck:
    """Check that each partition has ``min.insync.replicas`` in its ISR."""
    partitions, outdated = cluster.partitions, cluster.outdated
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


def under_replicated(cluster: Cluster) -> HealthCheck:
    """Check that all replicas are in sync, except those that a healthy move is adding."""
    names, outdated = cluster.partitions.under_replicated, cluster.outdated
    return _partition_check(
        tr("Under-replicated"),
        names,
        outdated,
        problem=tr("Partitions with replicas that are not in sync: %(count)s", count=_count(names)),
        passed=tr("All replicas are in sync"),
        advice=_replication_advice(cluster),
        state="warning",
    )


def _replication_advice(cluster: Cluster) -> str:
    """Name the replicas that are being copied, and the usual causes for any others."""
    usual = tr("A broker is down or cannot keep up with replication. Check its disk and network.")
    short = set(cluster.partitions.under_replicated)
    copies = [
        (node, name)
        for node, report in cluster.known.items()
        for name in report.copied_partitions
        if name in short
    ]
    if not copies:
        return usual
    copied = {name for _, name in copies}
    advice = tr(
        "Logs are being copied to %(brokers)s: %(partitions)s. Each replica joins the ISR when its "
        "copy ends. If that takes too long, check the replication throttles and the broker's log.",
        brokers=name_brokers({node for node, _ in copies}),
        partitions=format_list(sorted(copied), 5),
    )
    if copied == short and not cluster.down:
        return advice
    return tr("%(copies)s For the other replicas: %(advice)s", copies=advice, advice=usual)


def internal_topics(cluster: Cluster) -> HealthCheck:
    """Check that the internal topics have the configured replicas, or one on every broker."""
    title, size = tr("Internal topics"), len(cluster.reports) + len(cluster.down)
    factors = {
        topic.name: min(len(each.replicas) for each in topic.partitions)
        for topic in cluster.topics
        if topic.name in FACTOR_SETTINGS and topic.partitions
    }
    wanted = {
        each.topic: min(each.replication_factor, size)
        for report in reversed(cluster.known.values())  # the lowest ID decides, as in kavka doctor
        for each in report.configured_factors
    }
    short = sorted(name for name, factor in factors.items() if factor < wanted.get(name, size))
    if not short:
        return HealthCheck(title=title, state="ok", summary=tr("Replicated as configured"))
    if not wanted:
        return _not_reported(title, cluster.reports)
    return HealthCheck(
        title=title,
        state="warning",
        summary=tr("Fewer replicas than configured: %(topics)s", topics=", ".join(short)),
        count=len(short),
        advice=REPLICATE_ADVICE,
    )


def producers(cluster: Cluster) -> HealthCheck:
    """Check whether any partitions reject produce requests, and summarize the causes."""
    partitions = cluster.partitions
    uncertain = cluster.outdated or len(cluster.known) < len(cluster.reports)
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
            (tr("capacity threshold reached"), cluster.full),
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
        brokers=cluster.full,
        partitions=names[:PARTITIONS_MAX],
    )
