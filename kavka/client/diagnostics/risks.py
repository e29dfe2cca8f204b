"""The checks of ``kavka doctor`` for what works now, but fails at an expiry or a restart."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime

from kavka.client.admin.min_isr import configured_min_isrs
from kavka.client.admin.replication_factor import configured_values
from kavka.client.connection import ClusterClient
from kavka.client.diagnostics.checks import format_list
from kavka.client.diagnostics.damage import describe_range
from kavka.client.diagnostics.findings import Finding
from kavka.client.diagnostics.health_checks import Reports, current_reports
from kavka.config.min_isr import effective_min_isr
from kavka.placement.machines import failure_units
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k03_metadata import MetadataResponse
from kavka.protocol.topics import FACTOR_SETTINGS
from kavka.security.tls.expiry import WARN_BEFORE_DAYS, validities
from kavka.wire_client import BrokerUnavailable


def check_certificates(reports: Reports, seen: list[tuple[str, bytes]]) -> Iterator[Finding]:
    """Yield the certificates that expire soon.

    ``seen`` holds the certificates that this client met itself, each after the name of its user.
    """
    users: defaultdict[bytes, list[str]] = defaultdict(list)
    for node, report in current_reports(reports).items():
        for each in report.certificates:
            users[bytes(each.certificate)].append(f"{each.listener} on broker {node}")
    for user, certificate in seen:
        users.setdefault(certificate, [user])
    for validity in validities(users):
        _, until, subject, certificate = validity
        left = until - datetime.now(UTC)
        if left.days < WARN_BEFORE_DAYS:
            fails = validity.is_overdue
            detail = (
                f"{subject or 'A certificate'} {'expired' if left.days < 0 else 'expires'} at "
                f"{until:%Y-%m-%d %H:%M:%S} UTC [{format_list(users[certificate])}]"
            )
            advice = "Renew it. If it is a CA that is no longer used, remove it from the store"
            yield Finding("health", "Certificates", not fails, detail, advice, conclusive=fails)


def check_oldest_segments(reports: Reports) -> Iterator[Finding]:
    """Yield a remark for each broker whose replicas lack segments that no policy has deleted."""
    for node, report in current_reports(reports).items():
        if report.missing_heads:
            places = format_list(map(describe_range, report.missing_heads), 5)
            detail = f"Broker {node} lacks the oldest records of {places}"
            advice = (
                "Such a replica stays in the ISR and is not refilled. It is elected last while "
                "another has more, until retention or kavka records delete removes those records"
            )
            yield Finding("health", "Oldest segments", True, detail, advice, conclusive=False)


async def check_internal_topics(
    cluster: ClusterClient, metadata: MetadataResponse, reports: Reports
) -> list[Finding]:
    """Report the internal topics that have fewer replicas than the brokers are configured for.

    A topic keeps the replicas that it was created with, for example on a standalone broker.
    """
    brokers = len(metadata.brokers)
    factors = {
        topic.name: min(len(each.replica_nodes) for each in topic.partitions)
        for topic in metadata.topics
        if topic.name in FACTOR_SETTINGS and topic.partitions
    }
    if not reports or all(factor >= brokers for factor in factors.values()):
        return []
    try:
        configured = await configured_values(cluster, min(reports), FACTOR_SETTINGS)
    except KafkaError, BrokerUnavailable:
        configured = {}
    wanted = {name: min(configured.get(name, 1), brokers) for name in factors}
    short = sorted(name for name in factors if factors[name] < max(wanted[name], 2))
    if not short:
        return []
    # A single replica that the configuration asks for is only a warning.
    fails = any(factors[name] < wanted[name] for name in short)
    detail = "Too few replicas: " + ", ".join(f"{name} has {factors[name]}" for name in short)
    target = max(min(brokers, 3), *wanted.values())
    advice = (
        "Stopping a broker can stop groups, transactions or the schema registry. Run: kavka "
        f"cluster replicate --internal --replication-factor {target}"
    )
    return [Finding("health", "Internal topics", not fails, detail, advice, conclusive=fails)]


async def check_machine_loss(
    cluster: ClusterClient, metadata: MetadataResponse, reports: Reports
) -> list[Finding]:
    """Report the topics that stop taking writes if a machine with several replicas fails."""
    units = failure_units({n: each.machine or None for n, each in current_reports(reports).items()})
    exposed: defaultdict[str, set[tuple[int, int]]] = defaultdict(set)  # replicas, and those lost
    for topic in metadata.topics:
        for partition in topic.partitions:
            machines = Counter(units.get(node, node) for node in partition.replica_nodes)
            lost = max(machines.values(), default=0)
            if lost > 1:
                exposed[topic.name or ""].add((machines.total(), lost))
    if not exposed:
        return []
    try:
        configured = await configured_min_isrs(cluster, exposed)
    except KafkaError, BrokerUnavailable:
        configured = {}
    blocked = [
        name
        for name in sorted(exposed)
        if any(
            replicas - lost < effective_min_isr(configured.get(name, 1), replicas)
            for replicas, lost in exposed[name]
        )
    ]
    if not blocked:
        return []
    detail = f"The loss of one machine would block writes to {format_list(blocked, 5)}"
    advice = (
        "Fewer than min.insync.replicas would be left. Spread the replicas over more machines "
        "with kavka cluster spread, after adding one if necessary, or raise the replication factor"
    )
    return [Finding("health", "Machine failure", True, detail, advice, conclusive=False)]
