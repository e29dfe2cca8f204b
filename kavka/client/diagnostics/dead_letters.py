"""The advice of ``kavka doctor`` on dead-letter topics that would reject letters."""

import asyncio
from typing import Final

from kavka.client.admin.configs import configured_groups
from kavka.client.admin.dead_letters import ADVICE, dead_letter_warnings
from kavka.client.connection import ClusterClient
from kavka.client.diagnostics.findings import Finding
from kavka.client.diagnostics.health_checks import Reports, current_reports
from kavka.protocol.errors import KafkaError
from kavka.wire_client import BrokerUnavailable

_SECONDS: Final = 10.0
_GROUPS_MAX: Final = 20


async def check_dead_letter_topics(cluster: ClusterClient, reports: Reports) -> list[Finding]:
    """Report the unusable dead-letter topics. Nothing has failed yet, so the exit code stays."""
    if not current_reports(reports):  # Apache Kafka drops such letters, and does not stall
        return []
    groups: list[str] = []
    try:
        async with asyncio.timeout(_SECONDS):
            groups = await configured_groups(cluster) or []
            warnings = await dead_letter_warnings(cluster, groups)
    except (TimeoutError, BrokerUnavailable, KafkaError) as error:
        reason = str(error) or "timed out"
        return [_advice(f"Not checked: {reason}", "Run kavka doctor again")] if groups else []
    if len(warnings) > _GROUPS_MAX:
        warnings[_GROUPS_MAX:] = [f"Further such groups: {len(warnings) - _GROUPS_MAX}"]
    return [_advice(each, ADVICE) for each in warnings]


def _advice(detail: str, advice: str) -> Finding:
    return Finding("health", "Dead-letter topics", True, detail, advice, conclusive=False)
