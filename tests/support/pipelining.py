"""Idempotent librdkafka and Java producers with several small batches in flight, and their check.

Each producer is new, and writes the values "NAME 0", "NAME 1" and so on to the partitions in turn.
"""

import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import NamedTuple

from confluent_kafka import KafkaException, Producer

from tests import java

VALUE_BYTES = 300
SMALL_BATCHES = {"batch.size": 1000, "linger.ms": 0}


class Job(NamedTuple):
    """The work of one producer. With a ``transactional.id``, it is one transaction."""

    name: str
    topic: str
    partitions: int
    count: int
    pause_ms: int  # after each record
    settings: Mapping[str, object]


class Outcome(NamedTuple):
    acknowledged: list[int]  # none, if a transaction has failed
    errors: list[str]


@contextmanager
def librdkafka_producers() -> Iterator:
    """Provide a function that starts a job, and returns the future of its outcome."""
    with ThreadPoolExecutor(50) as pool:
        yield lambda job: pool.submit(_run_with_librdkafka, job)


def _run_with_librdkafka(job: Job) -> Outcome:
    outcome = Outcome([], [])

    def on_delivery(error, message) -> None:
        if error is None:
            outcome.acknowledged.append(int(message.value().split()[1]))
        else:
            outcome.errors.append(error.name())

    is_transactional = "transactional.id" in job.settings
    producer = Producer({"enable.idempotence": True, "log_level": 0, **job.settings})
    try:
        if is_transactional:
            producer.init_transactions(120)
            producer.begin_transaction()
        for number in range(job.count):
            value = f"{job.name} {number}".ljust(VALUE_BYTES)
            partition = number % job.partitions
            producer.produce(job.topic, value, partition=partition, on_delivery=on_delivery)
            time.sleep(job.pause_ms / 1000)  # the load's rate; nothing is awaited
        producer.flush()
        if is_transactional:
            producer.commit_transaction(120)
    except KafkaException as error:
        outcome.errors.append(error.args[0].str())
        if is_transactional:
            outcome.acknowledged.clear()
    return outcome


@contextmanager
def java_producers() -> Iterator:
    """Work like :func:`librdkafka_producers`, with all producers in one JVM."""
    futures: dict[str, Future] = {}
    command = java.own_command("Pipelining")

    def start(job: Job) -> Future:
        futures[job.name] = Future()
        settings = [f"{name}={value}" for name, value in job.settings.items()]
        print(*job[:-1], *settings, file=jvm.stdin, flush=True)
        return futures[job.name]

    def collect() -> None:
        for line in jvm.stdout:
            name, numbers, errors = line.split("\t")
            futures[name].set_result(Outcome([*map(int, numbers.split())], errors.split()))

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as jvm:
        collector = threading.Thread(target=collect)
        collector.start()
        try:
            yield start
        finally:
            jvm.kill()
            collector.join()


def numbers_by_producer(values: Iterable[str]) -> dict[str, list[int]]:
    """Return the numbers of each producer's stored values, in their order."""
    numbers = defaultdict(list)
    for value in values:
        name, number = value.split()
        numbers[name].append(int(number))
    return numbers


def faults_of(job: Job, outcome: Outcome, stored: list[int]) -> list[str]:
    """Return what is wrong with a producer's stored numbers. A failed record may be absent."""
    faults = []
    if lost := {*outcome.acknowledged} - {*stored}:
        faults.append(f"{job.name} lost {sorted(lost)}")
    for partition in range(job.partitions):
        numbers = [each for each in stored if each % job.partitions == partition]
        if numbers != sorted({*numbers}):
            faults.append(f"{job.name} repeated or reordered records: {numbers}")
    return faults
