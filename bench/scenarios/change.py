"""Change: the ratio of this Kavka to the --before version, precise to a few per cent.

The speed of a shared machine varies from second to second. The two versions therefore alternate in
short runs, each going first equally often, and a round's result is the median ratio of its pairs.
Every round starts new processes, because memory layout can favour one process.
"""

import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final

from bench.brokers import Broker, BrokerFactory, Kavka, environment, erase
from bench.measure import cpu_seconds, pinned_apart, warm_memory
from bench.run import Run, all_running
from bench.scenarios import consume, produce, startup
from bench.wire import Client, batch_of, new_topic_name, produce_frame, produce_many_frame, times
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from kavka.replication.partitions.refusals import REFUSAL_SECONDS
from tests.support.wire import produce_request

PAIRS: Final = 20
NOISY_PAIRS_FACTOR: Final = 5  # with only PAIRS cold reads, a version differs from itself by 5 %
_WIDE_PARTITIONS: Final = 10
AFTER_REFUSAL: Final = "after-refusal"
"""The row that waits six minutes, and is therefore measured after all rounds of the others."""
REQUEST_KINDS: Final = (
    produce.Case("idempotent", 4 * produce.KB, 500, acks=-1, producer="idempotent"),
    produce.Case("transactional", 4 * produce.KB, 500, acks=-1, producer="transactional"),
    produce.Case("10 partitions per request", produce.KB, 300, partitions=10, per_request=10),
    produce.Case(
        "LogAppendTime", produce.KB, 500, settings={"message.timestamp.type": "LogAppendTime"}
    ),
    produce.Case("sync flush", produce.KB, 300, acks=-1, settings={"flush.messages": 1}),
)
"""Requests that take the normal path, or take the fast path with further checks or a delay."""

_TIMED_IMPORT: Final = """
import time
began = time.process_time()
from kavka.testing import Kavka
print(time.process_time() - began)
"""


def run(run: Run) -> None:
    if run.options.before is None:
        run.results.note("Skipped: this scenario needs --before.")
        return
    rows = [ROWS[name] for name in run.options.rows or ROWS if name in ROWS]
    for number in range(run.rounds):
        print(f"  round {number + 1} of {run.rounds}", flush=True)
        for compare in rows:
            compare(run)
    if AFTER_REFUSAL in (run.options.rows or [AFTER_REFUSAL]):
        _compare_connections(run)


def _compare_starts(run: Run) -> None:
    run.results.add("start → first acknowledged message", "kavka", _ratio(_start, run.versions))


def _compare_imports(run: Run) -> None:
    run.results.add("import of the fixture: CPU", "kavka", _ratio(_cpu_of_import, run.versions))


def _compare_requests(run: Run) -> None:
    cases: dict[str, Callable[[Broker], object]] = {
        "produce 16 KB, 5 in flight": partial(_produce, "written", 16 << 10, 200, 5),
        "produce 1 KB, 32 in flight": partial(_produce, "written", 1100, 2_000, 32),
        "fetch, hot": lambda broker: consume.read_all(broker.bootstrap, "read"),
    }
    with all_running(run.versions) as brokers, pinned_apart(each.pid for each in brokers):
        for broker in brokers:
            with Client(broker.bootstrap) as client:
                client.create_topic("written")
                client.create_topic("read")
            _produce("read", consume.BATCH, 500, 8, broker)
        for label, case in cases.items():
            run.results.add(f"{label}: CPU", "kavka", _ratio(partial(_cpu, case), brokers))
        cold = _ratio(_cpu_of_cold_fetch, brokers, NOISY_PAIRS_FACTOR)
        run.results.add("fetch, cold: CPU", "kavka", cold)
        for kind in REQUEST_KINDS:
            ratio = _ratio(partial(_cpu_per_request, kind), brokers)
            run.results.add(f"produce, {kind.label}: CPU", "kavka", ratio)


def _compare_connections(run: Run) -> None:
    """Compare a connection whose refused batch has expired with a fresh one, in this version.

    The rounds share one broker, so that they also share the wait for the expiry.
    """
    with all_running(run.versions[:1]) as (broker,), ExitStack() as stack:
        refused = [stack.enter_context(Client(broker.bootstrap)) for _ in range(run.rounds)]
        for client in refused:
            _send_refused_batch(client)
        print(f"  waiting {REFUSAL_SECONDS:.0f} s for the refusals to expire", flush=True)
        time.sleep(REFUSAL_SECONDS)
        stack.enter_context(pinned_apart([broker.pid]))
        fresh = stack.enter_context(Client(broker.bootstrap))
        fresh.create_topic("written", _WIDE_PARTITIONS)
        for client in refused:
            measure = partial(_cpu_of_wide_requests, broker)
            ratio = _ratio(measure, [client, fresh], NOISY_PAIRS_FACTOR)
            run.results.add("produce after an expired refusal ÷ without one: CPU", "kavka", ratio)


def _send_refused_batch(client: Client) -> None:
    """Write to a topic that does not exist, so that no later write makes the broker forget it."""
    record = Record(0, produce.NOW, None, b"refused")
    batch = build_batch([record], base_offset=0, producer_id=1, producer_epoch=0, base_sequence=0)
    response = client.call(produce_request("missing", batch), ProduceResponse, 7)
    assert response.responses[0].partition_responses[0].error_code, response


def _cpu_of_wide_requests(broker: Broker, client: Client) -> float:
    frame = produce_many_frame("written", range(_WIDE_PARTITIONS), batch_of(150), 1)
    return _cpu(lambda _: client.pump(times(frame, 300), 5, "written"), broker)


ROWS: Final = {"start": _compare_starts, "import": _compare_imports, "requests": _compare_requests}


def _ratio[T](measure: Callable[[T], float], both: Sequence[T], factor: int = 1) -> float:
    ratios = []
    for number in range(factor * PAIRS):
        found = {at: measure(both[at]) for at in ((0, 1), (1, 0))[number % 2]}
        ratios.append(found[0] / found[1])
    return statistics.median(ratios)


def _start(make: BrokerFactory) -> float:
    broker = make({})
    try:
        return startup.start(broker)[1]
    finally:
        broker.remove()


def _cpu_of_import(make: type[Kavka]) -> float:
    command = [make.python, "-c", _TIMED_IMPORT]
    return float(subprocess.check_output(command, cwd="/", env=environment()))


def _cpu(case: Callable[[Broker], object], broker: Broker) -> float:
    warm_memory(64)  # or the broker that happens to get untouched pages would pay for them
    before = cpu_seconds(broker.pid)
    case(broker)
    return cpu_seconds(broker.pid) - before


def _cpu_of_cold_fetch(broker: Broker) -> float:
    # A new file each time, because a fragmented one costs a tenth more on every read.
    topic = new_topic_name()
    with Client(broker.bootstrap) as client:
        client.create_topic(topic)
        _produce(topic, consume.BATCH, 500, 8, broker)
        cpu = _cpu(lambda broker: consume.read_cold(broker, topic), broker)
    erase([topic], [broker])
    return cpu


def _cpu_per_request(kind: produce.Case, broker: Broker) -> float:
    # Both must get the same requests, and older versions of Kavka have no Produce v13.
    return produce.measure(broker, new_topic_name(), kind._replace(by_id=False), 1.0)


def _produce(topic: str, size: int, count: int, depth: int, broker: Broker) -> None:
    with Client(broker.bootstrap) as client:
        client.pump(times(produce_frame(topic, 0, batch_of(size)), count), depth, topic)
