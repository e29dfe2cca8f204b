"""Large state: startup and shutdown with 10,000 partitions, 5,000 groups and 100,000 producer ids.

Every partition is written just before the first stop and before the kill, which is the worst case:
each log must then be flushed or recovered. A start counts until the last group can be read.
It runs once, whatever ``--rounds`` says. ``state-growth`` measures each kind of state by itself.
"""

import contextlib
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench.brokers import Broker, running
from bench.measure import cpu_seconds, resident_mb, until
from bench.run import Run
from bench.wire import Client
from kavka.protocol import headers
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k16_list_groups import ListGroupsRequest, ListGroupsResponse
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record

TOPICS: Final = 100
PARTITIONS: Final = 100  # per topic
PRODUCERS: Final = 10  # per partition
GROUPS: Final = 5_000
COMMITTED: Final = 10  # partitions per group


def run(run: Run) -> None:
    topics = [f"topic-{number}" for number in range(max(1, int(TOPICS * run.options.scale)))]
    groups = max(1, int(GROUPS * run.options.scale))
    for make in run.versions:
        with running(make) as broker:
            _Measurement(run, broker, topics, groups).run()


class _Measurement:
    """The measurement of one broker: creating the state, two clean stops and a kill."""

    def __init__(self, run: Run, broker: Broker, topics: list[str], groups: int) -> None:
        self._results = run.results
        self._broker = broker
        self._topics = topics
        self._groups = groups

    def run(self) -> None:
        with self._timed("create the topics"), Client(self._broker.bootstrap) as client:
            for topic in self._topics:
                client.create_topic(topic, PARTITIONS)
        with self._timed("first writes"):
            fill(self._broker.bootstrap, self._topics, self._groups)
        self._results.add("resident memory, MB", self._broker.name, resident_mb(self._broker.pid))
        self._stop("stop after writes", signal.SIGTERM)
        self._start("start after a clean stop")
        self._stop("stop without writes", signal.SIGTERM)
        self._start(None)
        write(self._broker.bootstrap, self._topics, producers=1, sequence=1)
        self._stop(None, signal.SIGKILL)
        self._start("start after a kill")

    def _start(self, label: str | None) -> None:
        with self._timed(label, is_new=True):
            self._broker.start()
            with Client(self._broker.bootstrap) as client:
                while _count_groups(client) < self._groups:
                    time.sleep(0.05)  # leave the CPU to the loading coordinators

    def _stop(self, label: str | None, number: signal.Signals) -> None:
        with self._timed(label):
            os.kill(self._broker.pid, number)
            # The CPU time of a process can be read until its parent has waited for it.
            until(lambda: _has_exited(self._broker.pid), timeout=600)
        self._broker.stop()

    @contextlib.contextmanager
    def _timed(self, label: str | None, *, is_new: bool = False) -> Iterator[None]:
        began, cpu = time.monotonic(), 0.0 if is_new else cpu_seconds(self._broker.pid)
        yield
        if label is not None:
            name = self._broker.name
            self._results.add(f"{label}: s", name, time.monotonic() - began)
            self._results.add(f"{label}: CPU s", name, cpu_seconds(self._broker.pid) - cpu)


def fill(bootstrap: str, topics: list[str], groups: int) -> None:
    """Write to every partition with several producer ids, and commit offsets for ``groups``."""
    write(bootstrap, topics, producers=PRODUCERS, sequence=0)
    partitions = [
        OffsetCommitRequestPartition(partition_index=index, committed_offset=1)
        for index in range(COMMITTED)
    ]
    with Client(bootstrap) as client:
        client.call(FindCoordinatorRequest(key="group-0"), FindCoordinatorResponse, 0)
        for number in range(groups):
            name = topics[number % len(topics)]
            request = OffsetCommitRequest(
                group_id=f"group-{number}",
                topics=[OffsetCommitRequestTopic(name=name, partitions=partitions)],
            )
            while client.call(request, OffsetCommitResponse, 7).topics[0].partitions[0].error_code:
                time.sleep(0.1)  # the coordinator is still loading


def write(bootstrap: str, topics: list[str], *, producers: int, sequence: int) -> None:
    """Append a batch to every partition from each of its first ``producers`` producers."""
    records = [Record(0, int(time.time() * 1000), None, bytes(200))]

    def frame(number: int, producer: int) -> bytes:
        first_id = (producer * len(topics) + number) * PARTITIONS
        data = [
            PartitionProduceData(
                index=index,
                records=build_batch(
                    records,
                    base_offset=0,
                    producer_id=first_id + index,
                    producer_epoch=0,
                    base_sequence=sequence,
                ),
            )
            for index in range(PARTITIONS)
        ]
        topic = TopicProduceData(name=topics[number], partition_data=data)
        request = ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[topic])
        return headers.encode_request(0, 7, 1, "bench", request)

    with Client(bootstrap) as client:
        for producer in range(producers):
            client.pump((frame(number, producer) for number in range(len(topics))), 2)


def _count_groups(client: Client) -> int:
    return len(client.call(ListGroupsRequest(), ListGroupsResponse, 2).groups)


def _has_exited(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
