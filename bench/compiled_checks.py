"""Brings a Kavka with the extra ``fast`` to the state of a busy one, whose checks are compiled."""

import time
from typing import Final

from bench.brokers import Broker, Kavka
from bench.measure import until
from bench.wire import Client, new_topic_name, produce_frame, times
from kavka.broker.produce.walk_compiler import RECORDS_BEFORE_COMPILING
from kavka.protocol.messages.k30000_describe_statistics import (
    DescribeStatisticsRequest,
    DescribeStatisticsResponse,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.records.compression import ZSTD
from kavka.protocol.records.walker import WalkState

_RECORDS_PER_BATCH: Final = 10_000
_COMPILE_SECONDS: Final = 600


def start_compiler(broker: Broker) -> None:
    """Send a single broker as many records as it parses before it compiles its checks."""
    now = int(time.time() * 1000)
    records = (Record(number, now, None, None) for number in range(_RECORDS_PER_BATCH))
    batch = build_batch(records, base_offset=0, codec=ZSTD)
    topic = new_topic_name()
    frames = times(produce_frame(topic, 0, batch), RECORDS_BEFORE_COMPILING // _RECORDS_PER_BATCH)
    with Client(broker.bootstrap) as client:
        client.create_topic(topic)
        client.pump(frames, 1, topic)
        client.delete_topic(topic)


def compile_checks(broker: Broker) -> None:
    """Make a single broker compile its checks, if it is a Kavka that can, and wait until it has."""
    if not isinstance(broker, Kavka):
        return
    start_compiler(broker)  # that takes longer than a broker needs to look for the extra
    until(lambda: _state(broker) != WalkState.WAITING, _COMPILE_SECONDS, interval=0.2)
    state = _state(broker)
    assert state != WalkState.FAILED, (broker.directory / "log").read_text()[-4000:]
    form = "compiled" if state == WalkState.COMPILED else "interpreted"
    print(f"  {broker.name}: record checks are {form}", flush=True)


def _state(broker: Broker) -> int:
    with Client(broker.bootstrap) as client:
        response = client.call(DescribeStatisticsRequest(), DescribeStatisticsResponse, 0)
    return response.broker.walk_state
