"""The health checks read the metadata first, and the leaders' reports a moment later."""

import pytest

from kavka.client.admin.statistics import read_report
from kavka.client.admin.topics import list_topics
from kavka.client.diagnostics.health import assess
from kavka.client.diagnostics.health_checks import Facts
from tests.simulator.admin import client_of
from tests.simulator.cluster import Cluster
from tests.simulator.steps import kill, pass_time, produce

pytestmark = pytest.mark.simulator

ALL = (1, 2, 3)


def read(cluster, request, *arguments):
    async def send():
        async with client_of(1) as client:
            return await request(client, *arguments)

    return cluster.run(send())


def announced_isr(cluster):
    (topic,) = (each for each in read(cluster, list_topics) if each.name == "t")
    return set(topic.partitions[0].isr)


def test_an_update_of_the_metadata_between_the_two_reads_is_no_problem():
    cluster = Cluster()
    kill(cluster, 3)
    produce(cluster, 1)
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == set(ALL))
    assert announced_isr(cluster) == {1, 2}
    outdated = read(cluster, list_topics)
    while announced_isr(cluster) != set(ALL):
        pass_time(cluster, 1)

    reports = {node: read(cluster, read_report, node) for node in ALL}
    health = assess(Facts(1, ALL, reports, outdated, {"t": 1}))
    assert health.checks.under_replicated.state == "ok"

    pass_time(cluster, 90)
    assert read(cluster, read_report, 1).expanded_isrs == []
