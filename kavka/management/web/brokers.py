"""Broker pages: the list, and each broker's load, log directories, replicas and connections."""

import sys

import msgspec
from starlette.responses import Response

from kavka.client.admin.brokers import describe_cluster
from kavka.client.admin.topics import Topic
from kavka.management.api.brokers import Connection, find_broker
from kavka.management.api.brokers import connections as connections_of
from kavka.management.api.brokers import directories as directories_of
from kavka.management.api.models import ListQuery, Page, page_of
from kavka.management.http.permissions import has_role
from kavka.management.http.routes import Call, get
from kavka.management.http.visibility import visibility
from kavka.management.web.overview import cluster_state, rows_of
from kavka.management.web.page import page
from kavka.management.web.remarks import uneven_leaders
from kavka.management.web.traffic import traffic
from kavka.protocol.errors import KafkaError
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable


@get("/brokers")
async def brokers(call: Call) -> Response:
    """List all brokers, including those that are down."""
    cluster, topics = await cluster_state(call)
    allowed = await visibility(call)
    sample = allowed.filter(await call.sample())
    rows = await rows_of(call, sample, cluster.brokers, topics)
    ids = [each.id for each in cluster.brokers]
    leaders = {each.id: each.leaders for each in cluster.brokers if each.alive}
    uneven = uneven_leaders(leaders, sample.reading)
    rates = [] if allowed.hides_traffic else await traffic(call, ids, ids)
    return page(call, "brokers", allowed=allowed, rows=rows, uneven=uneven, traffic=rates)


class TopicReplicas(msgspec.Struct):
    """One broker's replicas of one topic, as lists of partition indexes.

    The lists hold the partitions that the broker leads, the partitions that it follows, and the
    partitions whose ISR does not include the broker.
    """

    topic: str
    is_internal: bool
    leads: list[int]
    follows: list[int]
    out_of_sync: list[int]


@get("/brokers/{broker}")
async def show(call: Call, broker: int, query: ListQuery) -> Response:
    """Show one broker. Details that cannot be fetched from the broker are left out."""
    cluster, topics = await cluster_state(call)
    described = find_broker(cluster, broker)
    hosted = _replicas_by_topic(topics, broker)
    internal_topics = sum(each.is_internal for each in hosted)
    allowed = await visibility(call)
    sample = allowed.filter(await call.sample())
    ids = [each.id for each in cluster.brokers]
    has_directories = described.alive and await has_role(call, "viewer")
    return page(
        call,
        "broker",
        allowed=allowed,
        name=broker,
        topics=len(hosted) - internal_topics,
        internal_topics=internal_topics,
        traffic=[] if allowed.hides_traffic else await traffic(call, [broker], ids),
        row=(await rows_of(call, sample, [described], topics))[0],
        found=page_of(hosted, query, lambda row: row.topic),
        query=query,
        reading=sample.reading.brokers.get(broker),
        directories=await directories_of(call, broker) if has_directories else None,
    )


@get("/brokers/{broker}/connections")
async def connections(call: Call, broker: int, query: ListQuery) -> Response:
    """List a broker's connections."""
    found, error = None, ""
    if not find_broker(await describe_cluster(call.cluster), broker).alive or (
        broker in call.unresponsive
    ):
        error = tr("Broker %(id)s is unreachable.", id=broker)
    else:
        try:
            found = await _client_connections(call, broker, query)
        except (KafkaError, BrokerUnavailable) as failure:
            error = str(failure)
    return page(call, "broker_connections", name=broker, found=found, query=query, error=error)


async def _client_connections(call: Call, broker: int, query: ListQuery) -> Page[Connection]:
    """Return one page of the broker's connections, excluding those from the broker's console."""
    every = await connections_of(call, broker, ListQuery(limit=sys.maxsize, filter=query.filter))
    rows = [each for each in every.items if each.listener != "MANAGEMENT"]
    return page_of(rows, msgspec.structs.replace(query, filter=""), lambda row: row.host)


def _replicas_by_topic(topics: list[Topic], broker: int) -> list[TopicReplicas]:
    """Group a broker's replicas by topic: out-of-sync topics first, internal topics last."""
    rows = []
    for topic in topics:
        hosted = [each for each in topic.partitions if broker in each.replicas]
        if hosted:
            rows.append(
                TopicReplicas(
                    topic.name,
                    topic.internal,
                    [each.index for each in hosted if each.leader == broker],
                    [each.index for each in hosted if each.leader != broker],
                    [each.index for each in hosted if broker not in each.isr],
                )
            )
    return sorted(rows, key=lambda row: (not row.out_of_sync, row.is_internal))
