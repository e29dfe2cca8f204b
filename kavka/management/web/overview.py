"""The home page (cluster health, throughput and consumer lag) and the page of health checks."""

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from starlette.responses import Response

from kavka.client.admin.brokers import Broker, ClusterDescription, describe_with_topics
from kavka.client.admin.capacity import BrokerCapacity, describe_capacity
from kavka.client.admin.groups import list_groups
from kavka.client.admin.listeners import Listener, describe_listeners, merge_listeners
from kavka.client.admin.statistics import has_all_coordinators
from kavka.client.admin.topics import Topic
from kavka.client.diagnostics.differences import check_differences
from kavka.client.diagnostics.health import Health, assess
from kavka.client.diagnostics.health_checks import Facts, HealthCheck
from kavka.client.diagnostics.spread import check_spread
from kavka.config.profiles import REPLICATION
from kavka.management.api.alarms import alarms
from kavka.management.api.brokers import versions, with_liveness
from kavka.management.api.capacity import seconds_until_full
from kavka.management.api.health import current_facts
from kavka.management.api.topic_lists import current_flavour
from kavka.management.http.libraries import version_numbers
from kavka.management.http.permissions import has_role, require_role
from kavka.management.http.routes import Call, get
from kavka.management.http.visibility import visibility
from kavka.management.instances.instance import Instance
from kavka.management.instances.views import own_folder, select
from kavka.management.web.cluster_name import cluster_name
from kavka.management.web.page import page
from kavka.management.web.remarks import uneven_leaders
from kavka.runtime.texts import enumeration, tr

if TYPE_CHECKING:
    from kavka.management.metrics.sampler import Sample
    from kavka.management.metrics.values import Key

_LAGGING_MAX: Final = 5  # number of lagging groups to show
_EFFECTS: Final = ("offline_partitions", "under_min_isr", "under_replicated", "producers")


class BrokerRow(NamedTuple):
    """A broker and its key metrics. Unknown values are None."""

    broker: Broker
    bytes_in: float | None
    bytes_out: float | None
    messages_in: float | None
    data: float | None
    disk: float | None
    cpu: float | None  # of the event loop, in percent of one core
    memory: float | None  # resident bytes
    host_cpu: float | None
    host_memory: float | None
    internal_leaders: int  # the partitions of internal topics among those that it leads
    full_in: float | None  # seconds until the disk reaches the capacity threshold
    threshold: int | None  # in percent
    version: str | None = None
    damaged: int = 0  # replicas


class Lag(NamedTuple):
    """Total consumer lag, in messages. If ``partial`` is true, it is only a lower bound."""

    messages: float
    partial: bool


@get("/")
async def home(call: Call) -> Response:
    """Show the cluster overview."""
    cluster, topics = await cluster_state(call)
    facts = await current_facts(call, cluster, topics)
    found = assess(facts, for_scripts=False)
    viewer = await has_role(call, "viewer")
    open_alarms = (await alarms(call)).open if viewer else []
    allowed = await visibility(call)
    sample = allowed.filter(await call.sample())
    errors: dict[int, Exception] = {}
    groups = {group.name for group in await list_groups(call.cluster, errors=errors)}
    lags = _lags(sample, "consumer_messages_remained")
    lagging = [(name, lag) for (name,), lag in lags.items() if lag.messages and name in groups]
    user_topics = [each for each in topics if not each.internal]
    leaders = {each.id: each.leaders for each in cluster.brokers if each.alive}
    return page(
        call,
        "overview",
        allowed=allowed,
        name=cluster_name(call),
        cluster=cluster,
        health=found,
        causes=_causes(found),
        remarks=[
            *check_spread({e.id: e.rack for e in cluster.brokers}, facts.reports, topics),
            *check_differences(facts.reports),
        ],
        links=_links(found, cluster, viewer=viewer),
        responding=len(facts.reports),
        standalone=call.app.config.embedded,
        versions=_versions(facts),
        levels=await versions(call),
        instances=await _instances(call),
        rows=await rows_of(call, sample, cluster.brokers, topics),
        uneven=uneven_leaders(leaders, sample.reading),
        topics=len(user_topics),
        partitions=sum(len(each.partitions) for each in user_topics),
        internal_partitions=sum(len(each.partitions) for each in topics if each.internal),
        groups=len(groups),
        groups_partial=bool(errors or call.unresponsive)
        or not has_all_coordinators(topics, facts.reports),
        total_lag=_lags(sample, "group_msgs")[()],
        deleted_lags=sample.deleted_lags,
        lagging=sorted(lagging, key=lambda each: each[1], reverse=True)[:_LAGGING_MAX],
        flavour=await current_flavour(call),
        raised=list({e.rule: e.level for e in open_alarms if e.state == "raised"}.values()),
        listeners=await _client_listeners(call, cluster.brokers) if viewer else [],
    )


@get("/health")
async def checks(call: Call) -> Response:
    """Show every health check, with the affected brokers and partitions."""
    await require_role(call, "viewer")
    facts = await current_facts(call, *await describe_with_topics(call.cluster))
    found = assess(facts, for_scripts=False)
    return page(call, "health", checks=found.checks.by_name().items(), advice=found.advice)


def _causes(found: Health) -> list[tuple[str, HealthCheck]]:
    """Return the failed health checks to highlight on the home page.

    Checks that only show a symptom, such as offline partitions, are left out. If only such checks
    have failed, the first of them is returned.
    """
    problems = [each for each in found.checks.by_name().items() if each[1].is_problem]
    return [each for each in problems if each[0] not in _EFFECTS] or problems[:1]


def _links(found: Health, cluster: ClusterDescription, *, viewer: bool) -> dict[str, str]:
    """Return the URL of the page that explains each check's result."""
    checks = found.checks
    links = {name: f"/health#{name}" if viewer else "/topics" for name in checks.by_name()}
    links |= {"brokers": "/brokers", "capacity": "/capacity" if viewer else "/brokers"}
    if checks.controller.state == "ok":
        links["controller"] = f"/brokers/{cluster.controller_id}"
    if checks.capacity.is_problem:
        links["producers"] = links["capacity"]
    return links


def _lags(sample: "Sample", metric: str) -> "dict[Key, Lag]":
    exact, bounds = sample.lags(metric)
    return {key: Lag(value, key in bounds) for key, value in (*exact.items(), *bounds.items())}


def _versions(facts: Facts) -> str:
    """Describe the Kavka versions of the responding brokers, which can differ during an upgrade."""
    versions = {each.version if each else "" for each in facts.reports.values()}
    oldest_first = sorted(versions, key=lambda each: (version_numbers(each), each))
    names = [f"Kavka {each}" if each else tr("an unknown version") for each in oldest_first]
    if len(names) > 1:
        return tr("Mixed versions: %(versions)s", versions=enumeration(names))
    return "".join(names) if all(versions) else ""


async def _instances(call: Call) -> list[Instance]:
    """Return the Kavka instances on this host.

    The list is empty unless this cluster is itself an instance and the user has the admin role.
    """
    folder = own_folder()
    if folder is None or not await has_role(call, "admin"):
        return []
    return await asyncio.to_thread(select, folder.home)


async def cluster_state(call: Call) -> tuple[ClusterDescription, list[Topic]]:
    """Describe the cluster and its topics.

    A broker that does not respond is reported as down, even if it is still registered.
    """
    cluster, topics = await describe_with_topics(call.cluster)
    return await with_liveness(call, cluster), topics


async def _client_listeners(call: Call, brokers: list[Broker]) -> list[Listener]:
    """Return the client listeners, or the inter-broker listeners if there are no others."""
    descriptions, _ = await describe_listeners(
        call.app.brokers, [each.id for each in brokers if each.alive]
    )
    listeners = merge_listeners(descriptions)
    return [
        each for each in listeners if not each.of_brokers and each.name != REPLICATION
    ] or listeners


async def rows_of(
    call: Call, sample: "Sample", brokers: list[Broker], topics: list[Topic]
) -> list[BrokerRow]:
    """Build the rows of the broker table from the part of a sample that the user may see."""
    readings = {each.id: sample.reading.brokers.get(each.id) for each in brokers if each.alive}
    disks = {node: BrokerCapacity(node) for node in readings}
    if await has_role(call, "viewer"):  # others may not read the capacity threshold
        disks = {each.broker: each for each in await describe_capacity(call.cluster, readings)}
    full_in = await seconds_until_full(call, disks.values())
    internal_leaders = Counter(
        each.leader for topic in topics if topic.internal for each in topic.partitions
    )

    def row(broker: Broker) -> BrokerRow:
        def now(name: str) -> float | None:
            return sample.values.get(name, {}).get((str(broker.id),))

        reading = readings.get(broker.id)
        resident = reading.machine.resident if reading else -1
        return BrokerRow(
            broker=broker,
            bytes_in=now("broker_bytes_in_rate"),
            bytes_out=now("broker_bytes_out_rate"),
            messages_in=now("broker_messages_in_rate"),
            data=now("broker_data_size"),
            disk=now("broker_disk_usage"),
            cpu=now("broker_event_loop_usage"),
            memory=resident if resident >= 0 else None,
            host_cpu=now("broker_cpu_usage"),
            host_memory=now("broker_memory_usage"),
            internal_leaders=internal_leaders[broker.id],
            full_in=full_in.get(broker.id),
            threshold=disks[broker.id].threshold_percent if broker.alive else None,
            version=reading.report.version if reading and reading.report else None,
            damaged=reading.report.damaged_partitions if reading and reading.report else 0,
        )

    return [row(each) for each in brokers]
