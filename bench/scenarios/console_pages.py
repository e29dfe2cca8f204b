"""Console pages: server CPU time per page with 3,000 topics and 500 groups.

Each group has offsets in six topics, and one more topic has 500 partitions, which one more group
reads. The time is that of the broker and its console process together, as the median of seven
requests. On an idle machine, that leaves out the sample that the console takes every ten seconds.
"""

import json
import statistics
import urllib.request
from typing import Final

from bench.brokers import Kavka, running
from bench.measure import cpu_seconds, process_tree, until
from bench.run import Run
from bench.scenarios.console import commit, get
from bench.wire import Client
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from tests.support.broker_process import free_port

TOPICS: Final = 3_000
GROUPS: Final = 500
WIDE_PARTITIONS: Final = 500
REQUESTS: Final = 7
PAGES: Final = (
    "/topics",
    "/topics?sort=-size",
    "/topics?sort=-retention_ms",
    "/topics/topic-7",
    "/topics/wide",
    "/topics/topic-7/settings",
    "/consumers",
    "/consumers?sort=-lag",
    "/consumers/group-7",
    "/consumers/wide",
    "/consumers/group-7/settings",
    "/brokers",
    "/brokers/1",
    "/brokers/1/connections",
    "/brokers/1/settings",
    "/transactions",
    "/transactions:hanging",
    "/access/users",
    "/access/acls",
    "/access/quotas",
)


def run(run: Run) -> None:
    port = free_port()
    with running(Kavka, {"management.listener": f"127.0.0.1:{port}"}) as broker:
        console = f"http://127.0.0.1:{port}"
        fill(broker.bootstrap, console)
        for path in PAGES:
            run.results.add(f"{path}, CPU ms", "kavka", cpu_ms(broker.pid, console + path))


def fill(bootstrap: str, console: str) -> None:
    """Create the topics and groups, and wait until the console has sampled them."""
    names = [f"topic-{number}" for number in range(TOPICS)]
    for at in range(0, TOPICS, 500):
        body = json.dumps({"topics": [{"name": name} for name in names[at : at + 500]]}).encode()
        headers = {"content-type": "application/json"}
        request = urllib.request.Request(f"{console}/api/v1/topics", body, headers)
        with urllib.request.urlopen(request, timeout=600) as response:
            assert all(each["done"] for each in json.load(response)["results"])
    with Client(bootstrap) as client:
        client.create_topic("wide", WIDE_PARTITIONS)
        client.call(FindCoordinatorRequest(key="wide"), FindCoordinatorResponse, 0)
        commit(client, _offsets("wide", ["wide"], WIDE_PARTITIONS))
        for number in range(GROUPS):
            commit(client, _offsets(f"group-{number}", names[number::GROUPS], 1))

    def is_sampled() -> bool:
        groups = json.loads(get(f"{console}/api/v1/groups?limit=1000"))["items"]
        return all(each["lag"] is not None for each in groups)

    until(is_sampled)


def _offsets(group: str, topics: list[str], partitions: int) -> OffsetCommitRequest:
    offsets = [
        OffsetCommitRequestPartition(partition_index=index, committed_offset=0)
        for index in range(partitions)
    ]
    return OffsetCommitRequest(
        group_id=group,
        topics=[OffsetCommitRequestTopic(name=name, partitions=offsets) for name in topics],
    )


def cpu_ms(pid: int, url: str) -> float:
    """Return the median CPU time that the broker and its console spend on a request."""

    def used() -> float:
        return sum(map(cpu_seconds, process_tree(pid)))

    times = []
    for _ in range(REQUESTS):
        before = used()
        get(url)
        times.append(used() - before)
    return statistics.median(times) * 1000
