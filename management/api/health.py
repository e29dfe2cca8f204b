"""``/health``: the health of the whole cluster, and alarm evaluation on demand."""

from kavka.client.admin.brokers import ClusterDescription, describe_with_topics
from kavka.client.admin.topics import Topic
from kavka.client.diagnostics.health import Health, assess
from kavka.client.diagnostics.health_checks import Facts
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get, post
from kavka.management.metrics.health import observe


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
    return await observe(call.app.brokers, cluster, topics, sample.reading)


@post("/alarms:evaluate")
async def evaluate_alarms(call: Call) -> None:
    """Evaluate the alarm rules now, instead of at the end of the minute.

    This covers the rules that raise an alarm at the first breach (``period`` and ``periods`` are
    1), such as those for a broker that is down.
    """
    await require_role(call, "operator")
    sample = await call.app.metrics.sampler.poll()
    await call.app.alarms.evaluate_now(sample.values, sample.reading)
