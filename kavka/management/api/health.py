"""``/health``: the health of the whole cluster, and alarm evaluation on demand."""

import asyncio
import copy
from collections.abc import Collection

from kavka.client.admin.brokers import ClusterDescription, describe_with_topics
from kavka.client.admin.roles import cluster_operations, infer_role
from kavka.client.admin.statistics import read_report
from kavka.client.admin.topics import Topic
from kavka.client.diagnostics.health import Health, assess
from kavka.client.diagnostics.health_checks import Facts
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get, post
from kavka.management.metrics.health import observe
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse, StandingProblem


@get("/health")
async def health(call: Call) -> Health:
    """Check the cluster's health now.

    The status is 200 whatever the result. The partition checks cover the topics that the user may
    describe.
    """
    await require_role(call, "viewer")
    return assess(await current_facts(call, *await describe_with_topics(call.cluster)))


async def current_facts(call: Call, cluster: ClusterDescription, topics: list[Topic]) -> Facts:
    """Return the input for the cluster health checks, with a new health report from each broker.

    ``cluster`` and ``topics`` must come from metadata that the caller has just fetched.
    """
    sample = await call.app.metrics.sampler.recent()
    facts = await observe(call.app.brokers, cluster, topics, sample.reading)
    facts = facts._replace(console_problems=call.app.alarms.problems.current())
    operations = await cluster_operations(call.cluster)
    if infer_role(operations) == "admin":  # who can grant any permission
        return facts
    visible = await asyncio.gather(
        *(_visible_part(call, operations, node, each) for node, each in facts.reports.items())
    )
    return facts._replace(
        reports=dict(zip(facts.reports, visible, strict=True)),
        console_problems={kind: [] for kind in facts.console_problems},
    )


async def _visible_part(
    call: Call, operations: Collection[str], node: int, report: DescribeHealthResponse | None
) -> DescribeHealthResponse | None:
    """Return the console's own ``report`` without the texts that the user may not read.

    ``operations`` are those that the user may perform on the cluster.
    """
    if report is None:
        return None
    visible = copy.copy(report)
    visible.problems = [StandingProblem(kind=each.kind) for each in report.problems]
    if "DESCRIBE_CONFIGS" not in operations:
        visible.rules = []
        visible.setting_problems = []
    names_topics = report.dead_letter_problems or report.damaged_places or report.truncated_places
    as_user = DescribeHealthResponse()
    if names_topics and "DESCRIBE" in operations:
        as_user = await read_report(call.cluster, node) or as_user
    visible.dead_letter_problems = as_user.dead_letter_problems
    visible.damaged_places = as_user.damaged_places
    visible.truncated_places = as_user.truncated_places
    return visible


@post("/alarms:evaluate")
async def evaluate_alarms(call: Call) -> None:
    """Evaluate the alarm rules now, instead of at the end of the minute.

    This covers the rules that raise an alarm at the first breach (``period`` and ``periods`` are
    1), such as those for a broker that is down.
    """
    await require_role(call, "operator")
    sample = await call.app.metrics.sampler.poll()
    await call.app.alarms.evaluate_now(sample.values, sample.reading)
