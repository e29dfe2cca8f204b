"""Runs one workload against one contender, in turns that can alternate with other contenders."""

import contextlib
import math
from collections.abc import Iterator, Mapping
from typing import Final, Literal, NamedTuple

from bench.brokers import jvms_of
from bench.clients import (
    JavaSession,
    Jvm,
    LibrdkafkaSession,
    Load,
    Outcome,
    Session,
    send_for,
    streams_topics,
)
from bench.clusters import Cluster
from bench.flood import FloodSession
from bench.measure import warm_memory
from bench.secured import Secured
from bench.wire import new_topic_name

_MEGABYTES_PER_SECOND: Final = 600  # more than a workload writes flat out


class Workload(NamedTuple):
    """A load, the client that sends it, and the brokers that take it."""

    label: str
    client: Literal["java", "librdkafka", "wire"]
    load: Load
    brokers: int = 1
    secured: bool = False
    topic_config: Mapping[str, str] = {}


class Target(NamedTuple):
    """A contender's running brokers, and the means to connect to them."""

    cluster: Cluster
    jvm: Jvm | None = None
    secured: Secured | None = None

    def jvm_pids(self, client: str) -> list[int]:
        """Return the process ids of the JVMs that take part in a workload with this client."""
        clients = [self.jvm.pid] if self.jvm and client == "java" else []
        return jvms_of(self.cluster.brokers.values()) + clients


class Turn(NamedTuple):
    """One measurement."""

    outcome: Outcome
    cpu: float  # seconds, of all brokers

    @property
    def cpu_per_record(self) -> float:
        """The brokers' CPU time per record, in µs."""
        return self.cpu * 1e6 / self.outcome.records


class Driver:
    """The topic and the clients of a workload on one target."""

    def __init__(self, workload: Workload, target: Target) -> None:
        self.cluster = target.cluster
        self.topic = new_topic_name()
        self._load = workload.load
        self._stored = self._load.partitions
        self.cluster.create(self.topic, self._load.partitions, workload.topic_config)
        self.topics = [self.topic]
        if self._load.streamed:
            output, changelog = streams_topics(self.topic)
            self.cluster.create(output, self._load.partitions)
            self.topics += output, changelog
        self.session = _connect(workload, target, self.topic)

    def turn(self, seconds: float) -> Turn:
        """Send the load for some time, and check that every record arrived."""
        cpu = self.cluster.cpu_seconds()
        outcome = send_for(self.session, seconds)
        if not self._load.consumed:
            # This also waits for the followers, whose work belongs to these records.
            self._stored += outcome.records
            self.cluster.await_records(self.topic, self._load.partitions, self._stored)
        return Turn(outcome, self.cluster.cpu_seconds() - cpu)


@contextlib.contextmanager
def driving(workload: Workload, target: Target) -> Iterator[Driver]:
    """Provide a driver, then disconnect its clients and delete its topics."""
    driver = Driver(workload, target)
    with contextlib.closing(driver.session):
        yield driver
    target.cluster.erase(*driver.topics)


def turn_on_new_topic(workload: Workload, target: Target, seconds: float) -> Turn:
    """Take a turn and delete its data, before writeback can slow down the next contender."""
    with driving(workload, target) as driver:
        # Otherwise only a contender that follows a quick deletion gets pages that are cheap to use.
        warm_memory(math.ceil(_MEGABYTES_PER_SECOND * seconds))
        return driver.turn(seconds)


def _connect(workload: Workload, target: Target, topic: str) -> Session:
    bootstrap, load = target.cluster.bootstrap, workload.load
    if workload.client == "wire":
        return FloodSession(bootstrap, topic, load)
    java = librdkafka = {"bootstrap.servers": bootstrap}
    if workload.secured:
        assert target.secured is not None
        java, librdkafka = target.secured.java, target.secured.librdkafka
    if workload.client == "java":
        assert target.jvm is not None
        return JavaSession(target.jvm, topic, load, java)
    return LibrdkafkaSession(topic, load, librdkafka)
