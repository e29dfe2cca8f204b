"""Quota cost: CPU time under quotas that are not reached ÷ CPU time without quotas.

The quotas are both byte rates and ``request_percentage``. One broker process alternates between
short runs with and without them, and a round's result is the median ratio of its pairs.
"""

import statistics
from typing import Final

from bench.brokers import Broker, running
from bench.measure import cpu_seconds, pinned_apart, warm_memory
from bench.run import Run
from bench.wire import Client, batch_of, fetch_frame, produce_frame, produce_many_frame, times
from kavka.protocol.messages.k49_alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    EntityData,
    EntryData,
    OpData,
)

PAIRS: Final = 40
PARTITIONS: Final = 20
QUOTAS: Final = {"producer_byte_rate": 1e10, "consumer_byte_rate": 1e10, "request_percentage": 200}


def run(run: Run) -> None:
    pairs = max(round(PAIRS * run.options.scale), 2)
    for make in run.versions * run.rounds:
        with running(make) as broker, pinned_apart([broker.pid]):
            for label, load in _loads(broker).items():
                ratios = []
                for number in range(pairs):
                    order = (True, False) if number % 2 else (False, True)
                    cpu = {limited: _cpu(broker, limited, *load) for limited in order}
                    ratios.append(cpu[True] / cpu[False])
                run.results.add(label, make.name, statistics.median(ratios))


def _loads(broker: Broker) -> dict[str, tuple[bytes, int, int]]:
    """Return each load's request frame, its number of requests, and how many are in flight."""
    batch, partitions = batch_of(1100), range(PARTITIONS)
    with Client(broker.bootstrap) as client:
        client.create_topic("written", PARTITIONS)
        client.create_topic("read", PARTITIONS)
        written, read = client.id_or_name("written"), client.id_or_name("read")
        client.pump([produce_many_frame(read, partitions, batch)], 1, read)
    single = produce_frame("written", 0, batch)
    wide = produce_many_frame(written, partitions, batch)
    return {
        "produce 1 KB, 32 in flight": (single, 2000, 32),
        "produce 1 KB, 5 in flight": (single, 1000, 5),
        "produce 1 KB, 1 in flight": (single, 500, 1),
        f"produce {PARTITIONS} × 1 KB": (wide, 100, 5),
        f"fetch {PARTITIONS} × 1 KB": (fetch_frame(read, [(n, 0) for n in partitions]), 100, 1),
        "fetch 1 KB": (fetch_frame(read, [(0, 0)]), 300, 1),
    }


def _cpu(broker: Broker, limited: bool, frame: bytes, count: int, depth: int) -> float:
    entry = EntryData(
        entity=[EntityData(entity_type="client-id", entity_name=None)],
        ops=[OpData(key=key, value=value, remove=not limited) for key, value in QUOTAS.items()],
    )
    with Client(broker.bootstrap) as client:
        request = AlterClientQuotasRequest(entries=[entry])
        assert not client.call(request, AlterClientQuotasResponse, 1).entries[0].error_code
        warm_memory(8)
        client.pump(times(frame, count // 5), depth)  # a connection's first records are parsed
        before = cpu_seconds(broker.pid)
        client.pump(times(frame, count), depth)
        return cpu_seconds(broker.pid) - before
