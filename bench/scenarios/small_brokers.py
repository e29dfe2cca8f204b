"""Small brokers: the start, memory and two rows of workloads, beside Tansu and kfake.

Both keep their records in memory, while Kavka writes to a disk. The client is librdkafka, and a
broker that cannot run a row gets no result for it.
"""

import contextlib
import time
from collections.abc import Iterator, Sequence
from typing import Final

from confluent_kafka import KafkaException

from bench import librdkafka
from bench.brokers import Broker, BrokerFactory, Kafka
from bench.clients import LibrdkafkaSession, Session, send_for
from bench.measure import cpu_seconds, resident_mb
from bench.run import Run, all_running
from bench.scenarios import workloads
from bench.wire import Client
from bench.workload import Turn, Workload

START: Final = "start"
ROWS: Final = (START, "librdkafka-12", "librdkafka-100")
_TOPIC: Final = "events"


def run(run: Run) -> None:
    makes = [make for make in run.contenders if make is not Kafka]
    for name in run.options.rows or ROWS:
        if name == START:
            for make in makes * run.rounds:
                _measure_start(run, make)
        elif name in ROWS:
            with all_running(makes) as brokers:
                _measure_load(run, workloads.ROWS[name], brokers)


def _measure_start(run: Run, make: BrokerFactory) -> None:
    broker = make({})
    try:
        broker.prepare()
        began = time.monotonic()
        broker.start()
        with Client(broker.bootstrap) as client:
            assert client.metadata([]).brokers
        took = time.monotonic() - began
        cpu = cpu_seconds(broker.pid)
        run.results.add("start → first response, ms", broker.name, took * 1000)
        run.results.add("CPU until the first response, ms", broker.name, cpu * 1000)
        time.sleep(1)  # include the memory of work that is deferred until after startup
        run.results.add("resident memory when idle, MB", broker.name, resident_mb(broker.pid))
    finally:
        broker.remove()


def _measure_load(run: Run, row: Workload, brokers: Sequence[Broker]) -> None:
    print(f"  {row.label}", flush=True)
    seconds = workloads.TURN_SECONDS * run.options.scale
    with contextlib.ExitStack() as stack:
        sessions: dict[Broker, Session] = {}
        for broker in brokers:
            try:
                sessions[broker] = stack.enter_context(_tried_session(row, broker, seconds / 2))
            except (AssertionError, KafkaException) as error:
                run.results.note(f"{broker.name} cannot run {row.label}: {error}.")
                broker.stop()  # its backlog would take CPU from the others
        for broker, session in list(sessions.items()) * run.rounds:
            before = cpu_seconds(broker.pid)
            outcome = send_for(session, seconds)
            workloads.record(run, row, broker.name, Turn(outcome, cpu_seconds(broker.pid) - before))


@contextlib.contextmanager
def _tried_session(row: Workload, broker: Broker, seconds: float) -> Iterator[Session]:
    """Provide clients whose records have all arrived in a first turn."""
    librdkafka.create(broker, _TOPIC, row.load.partitions)
    session = LibrdkafkaSession(_TOPIC, row.load, {"bootstrap.servers": broker.bootstrap})
    with contextlib.closing(session):
        send_for(session, seconds)
        yield session
