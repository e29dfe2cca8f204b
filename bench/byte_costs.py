"""A broker's CPU cost of producing and consuming large amounts, with prebuilt requests."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from bench.brokers import Broker, erase
from bench.measure import cpu_seconds
from bench.wire import Client, batch_of, fetch_frame, new_topic_name, next_offset, produce_frame

BYTES: Final = 200_000_000  # produced and consumed per attempt
FETCH_BYTES: Final = 1_000_000
_REQUESTS_MAX: Final = 10_000
_IN_FLIGHT: Final = 5
_ATTEMPTS: Final = 3


class Costs(NamedTuple):
    """Milliseconds of CPU for each MB."""

    produce: float
    consume: float


def lowest_costs(
    broker: Broker, client: Client, size: int, scale: float, config: Mapping[str, str] | None = None
) -> Costs:
    """Write batches of ``size`` bytes to new topics, read them, and return the lowest costs.

    In a virtual machine, untouched pages can cost more than the broker's own work. Each attempt
    therefore erases its topic, so that the next one reuses the page cache.
    """
    total = int(BYTES * scale)
    writes = max(min(total // size, _REQUESTS_MAX), 10)
    fetches = max(total // FETCH_BYTES, 10)
    batch = batch_of(size)
    records_per_batch = next_offset(memoryview(batch), 0)
    produce, consume = [], []
    for _ in range(_ATTEMPTS):
        topic = new_topic_name()
        client.create_topic(topic, 1, dict(config or {}))
        cpu_ms, _ = _repeat(broker, client, produce_frame(topic, 0, batch), writes)
        produce.append(cpu_ms / (writes * len(batch) / 1e6))
        (end,) = client.log_ends(topic)
        assert end.offset == writes * records_per_batch, "a write was refused"
        fetch = fetch_frame(topic, [(0, 0)], max_bytes=FETCH_BYTES)
        cpu_ms, received = _repeat(broker, client, fetch, fetches)
        consume.append(cpu_ms / (received / 1e6))
        erase([topic], [broker])
    return Costs(min(produce), min(consume))


def _repeat(broker: Broker, client: Client, frame: bytes, count: int) -> tuple[float, int]:
    """Send a request ``count`` times, and return the broker's CPU ms and the responses' bytes."""
    before, received = cpu_seconds(broker.pid), 0
    for number in range(count + _IN_FLIGHT):
        if number >= _IN_FLIGHT:
            response = client.receive_frame()
            assert response
            received += len(response)
        if number < count:
            client.socket.sendall(frame)
    return (cpu_seconds(broker.pid) - before) * 1e3, received
