"""The findings that ``kavka doctor`` prints, and the collection of data for its health checks."""

import asyncio
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Final, Literal, NamedTuple

import msgspec

from kavka.client.admin.configs import ConfigResource
from kavka.client.admin.metadata_views import (
    Views,
    controller_view,
    differing,
    read_views,
    reconcile,
)
from kavka.client.admin.min_isr import configured_min_isrs
from kavka.client.admin.statistics import request_report
from kavka.client.connection import ClusterClient
from kavka.client.diagnostics.checks import format_list
from kavka.client.diagnostics.health import assess
from kavka.client.diagnostics.health_checks import (
    Facts,
    HealthCheck,
    Reports,
    down_summary,
    name_brokers,
    with_leader_reports,
)
from kavka.client.diagnostics.replaced_leaders import ReplacedLeader, find_replaced_leaders
from kavka.client.diagnostics.witnesses import Unreached
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import MetadataResponse
from kavka.protocol.messages.k32_describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse
from kavka.wire_client import BrokerUnavailable

_KAVKA_SETTING: Final = "management.alarm.command"  # every release with health reports has it
_NO_FAILURES: Final = (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ErrorCode.UNSUPPORTED_VERSION)
_PROPAGATION_SECONDS: Final = 2.0
# risks.py and clocks.py run these checks with this machine's certificates and clock included, and
# with the settings of brokers that do not report them.
_EXTENDED: Final = ("certificates", "clocks", "internal_topics")

Step = Literal["name", "connection", "TLS", "log-in", "cluster", "advertised address", "health"]


class Finding(msgspec.Struct, frozen=True):
    """The result of one step of ``kavka doctor``, such as the DNS lookup or TLS handshake.

    If ``conclusive`` is false, the step found no problem, but could not rule one out.
    """

    step: Step
    subject: str  # host:port, or the name of a health check
    good: bool
    detail: str
    advice: str | None = None
    conclusive: bool = True


class Identity(NamedTuple):
    """A broker's ID and health report. Each is None if the broker does not provide it."""

    broker_id: int | None = None
    report: DescribeHealthResponse | None = None
    clock_ahead_ms: int | None = None  # relative to this machine
    failure: str | None = None  # why the health request failed, unless it was denied


def broker_ids(metadata: MetadataResponse) -> list[int]:
    """Return the IDs of the brokers that are registered or host a replica.

    A broker that has lost ZooKeeper still responds, but is missing from its own list of brokers.
    """
    partitions = (each for topic in metadata.topics for each in topic.partitions)
    replicas = {node for each in partitions for node in each.replica_nodes}
    return sorted(replicas.union(each.node_id for each in metadata.brokers))


async def identify(cluster: ClusterClient, candidates: list[int]) -> Identity:
    """Return the ID and health report of the broker that ``cluster`` is connected to.

    This sends DescribeConfigs for all broker IDs in ``candidates``. A broker describes only its own
    configs, so the one successful result identifies it. That result also shows whether the broker
    runs Kavka. The health report is requested only from Kavka, because Apache Kafka would close the
    connection on that request.
    """
    resources = [
        DescribeConfigsResource(
            resource_type=ConfigResource.BROKER,
            resource_name=str(node),
            configuration_keys=[_KAVKA_SETTING],
        )
        for node in candidates
    ]
    try:
        request = DescribeConfigsRequest(resources=resources)
        results = (await cluster.send(request, DescribeConfigsResponse)).results
    except KafkaError, BrokerUnavailable:
        return Identity()
    for each in results:
        if each.error_code == ErrorCode.NONE:
            node = int(each.resource_name)
            return await _with_report(cluster, node) if each.configs else Identity(node)
    return Identity()


async def _with_report(cluster: ClusterClient, node: int) -> Identity:
    try:
        report = await request_report(cluster, None)
    except (KafkaError, BrokerUnavailable, TimeoutError) as error:
        if isinstance(error, KafkaError) and error.code in _NO_FAILURES:
            return Identity(node)
        return Identity(node, failure=str(error) or "timed out")
    ahead_ms = report.wall_ms - time.time_ns() // 1_000_000 if report.wall_ms >= 0 else None
    return Identity(node, report, ahead_ms)


def check_health_requests(identities: Iterable[Identity]) -> list[Finding]:
    """Report each broker that responds, but fails to report its health."""
    failures = {each.broker_id: each.failure for each in identities if each.failure}
    advice = "Check the broker's log for the cause, then restart it"
    return [
        Finding("health", f"broker {node}", False, f"the health request failed: {failure}", advice)
        for node, failure in failures.items()
    ]


async def check_health(
    cluster: ClusterClient, bootstrap: MetadataResponse, reports: Reports, unreached: Unreached
) -> list[Finding]:
    """Check the cluster's health, without trusting the bootstrap server's metadata alone."""
    views = await read_views(cluster, reports)
    stale = differing(views)
    replaced = await find_replaced_leaders(cluster, views)
    if stale or replaced:  # an update may have been on its way
        await asyncio.sleep(_PROPAGATION_SECONDS)
        views = await read_views(cluster, views)
        stale &= differing(views)
        if replaced:
            replaced &= await find_replaced_leaders(cluster, views)
    # That this client cannot reach a broker says nothing about the broker's partitions and roles.
    without_report = unreached.running | unreached.unconfirmed
    reports = {**reports, **dict.fromkeys(without_report)}
    facts = await _collect_facts(cluster, controller_view(views) or bootstrap, views, reports)
    findings = [
        Finding(
            "health",
            "Metadata",
            False,
            f"Broker {node} tells clients other leaders or ISRs than the controller does",
            "Check that the controller can reach this broker's inter-broker listener",
        )
        for node in sorted({node for node, _ in stale})
    ]
    findings += _replaced_leader_findings(replaced)
    checked = [
        each for each in health_findings(facts, without_report) if not (findings and each.good)
    ]
    return [*_unconfirmed_findings(unreached.unconfirmed), *findings, *checked]


def _unconfirmed_findings(brokers: Collection[int]) -> Iterator[Finding]:
    if brokers:
        advice = (
            "No other broker could confirm this, so a firewall may be the cause. Repeat this check "
            "on the broker's host"
        )
        yield Finding("health", "Brokers", False, down_summary(sorted(brokers)), advice)


def _replaced_leader_findings(replaced: set[ReplacedLeader]) -> Iterator[Finding]:
    for node in sorted({each.broker for each in replaced}):
        partitions = [str(each.partition) for each in sorted(replaced) if each.broker == node]
        yield Finding(
            "health",
            "Leaders",
            False,
            f"Broker {node} still leads partitions that have another leader, so it loses their "
            f"acks=1 records [{format_list(partitions, 5)}]",
            "Check that the controller can reach this broker's inter-broker listener. If it can, "
            "restart this broker",
        )


async def _collect_facts(
    cluster: ClusterClient, metadata: MetadataResponse, views: Views, reports: Reports
) -> Facts:
    """Build the input for the cluster health checks from the metadata and the brokers' reports.

    This also fetches ``min.insync.replicas`` for the topics that have offline or out-of-sync
    replicas.
    """
    topics = with_leader_reports(reconcile(metadata, views.values()), reports)
    degraded = [
        topic.name
        for topic in topics
        if any(
            each.offline or not (reports.keys() & each.isr).issuperset(each.replicas)
            for each in topic.partitions
        )
    ]
    try:
        min_isr = await configured_min_isrs(cluster, degraded)
    except KafkaError, BrokerUnavailable:
        min_isr = {}
    controller = None if metadata.controller_id < 0 else metadata.controller_id
    return Facts(controller, [each.node_id for each in metadata.brokers], reports, topics, min_isr)


def health_findings(facts: Facts, unreached: Collection[int] = ()) -> Iterator[Finding]:
    """Run the cluster health checks, and yield a finding for each problem.

    Checks that could not be decided for lack of data are reported together in one more finding.
    The ``unreached`` brokers have no report because this client cannot connect to them.
    """
    health = assess(facts)
    by_name = health.checks.by_name()
    checks = [each for name, each in by_name.items() if name not in _EXTENDED]
    if all(each.state == "ok" for each in checks):
        detail = f"all {len(by_name)} checks passed"
        if any(each is not None and each.has_console for each in facts.reports.values()):
            detail += "; only the console checks its alarm channels"
        yield Finding("health", "cluster", True, detail)
    for each in checks:
        if each.is_problem:
            yield Finding("health", each.title, False, _detail_of(each), each.advice)
    for each in health.advice:
        yield Finding("health", "advice", True, _detail_of(each), each.advice, conclusive=False)
    if unknown := [each.title for each in checks if each.state == "unknown"]:
        advice = None
        without_report = {node for node, report in facts.reports.items() if report is None}
        if without_report.difference(unreached):
            advice = (
                "Only Kavka brokers report their health, and only to users who have Describe and "
                "DescribeConfigs on the cluster"
            )
        elif unreached:
            advice = f"These checks need a connection to {name_brokers(unreached)}"
        detail = f"could not be checked: {', '.join(unknown)}"
        yield Finding("health", "cluster", True, detail, advice, conclusive=False)


def _detail_of(check: HealthCheck) -> str:
    more = "; ".join(check.details) or format_list(check.partitions, 5)
    return f"{check.summary} [{more}]" if more else check.summary
