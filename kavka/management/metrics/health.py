"""Collection of the input for the web console's cluster health checks.

The input comes either from the last poll of the broker statistics, or from newly requested broker
health reports.
"""

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING

from kavka.client.admin.brokers import ClusterDescription
from kavka.client.admin.statistics import Reading, read_report
from kavka.client.admin.topics import Topic
from kavka.client.diagnostics.damage import DamagedPartitions, damage_by_partition
from kavka.client.diagnostics.health_checks import Facts, IsrTargets

if TYPE_CHECKING:
    from kavka.management.forwarding import BrokerPool


def facts_of(reading: Reading) -> Facts:
    """Extract the input for the cluster health checks from one poll of the broker statistics."""
    reports = {node: each.report for node, each in reading.brokers.items() if each is not None}
    return Facts(
        reading.controller, reading.registered, reports, reading.topics.values(), min_isr(reading)
    )


def isr_targets(reading: Reading) -> IsrTargets:
    """Return the ISR sizes that the leaders have reported in one poll."""
    return IsrTargets({node: each.report for node, each in reading.brokers.items() if each})


def damage_of(reading: Reading) -> DamagedPartitions:
    """Return the damage that the brokers reported in one poll."""
    return damage_by_partition({n: each.report for n, each in reading.brokers.items() if each})


def min_isr(reading: Reading) -> dict[str, int]:
    """Return each topic's ``min.insync.replicas``, capped at its replication factor."""
    found: dict[str, int] = {}
    for broker in filter(None, reading.brokers.values()):
        for (topic, _), each in broker.partitions.items():
            found[topic] = max(found.get(topic, 0), each.min_isr)
    return found


async def observe(
    brokers: "BrokerPool", cluster: ClusterDescription, topics: Collection[Topic], reading: Reading
) -> Facts:
    """Request a health report from each broker, and return the input for the health checks.

    ``reading`` is an earlier poll of the broker statistics. It is used only for each topic's
    ``min.insync.replicas``.
    """
    registered = [each.id for each in cluster.brokers if each.host is not None]
    responds = await asyncio.gather(*map(brokers.is_responsive, registered))
    nodes = [node for node, alive in zip(registered, responds, strict=True) if alive]
    found = await asyncio.gather(*(read_report(brokers, node) for node in nodes))
    reports = dict(zip(nodes, found, strict=True))
    return Facts(cluster.controller_id, registered, reports, topics, min_isr(reading))
