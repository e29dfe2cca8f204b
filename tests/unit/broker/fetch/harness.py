"""Topics with batches of chosen sizes, and Fetch requests for them."""

from collections.abc import Sequence

from kavka.broker.embed import EmbeddedBroker
from kavka.config.limits import MIB
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.records.batch import Record, build_batch, iter_batches
from tests.support.wire import WireClient

UNLIMITED = 2**31 - 1
FOREVER_MS = 3_600_000  # a fetch that waits this out fails by the client's timeout


def connect(broker: EmbeddedBroker, client_id: str = "wire") -> WireClient:
    return WireClient(int(broker.bootstrap.rpartition(":")[2]), client_id=client_id)


def batch(size: int) -> bytes:
    return build_batch([Record(0, 0, b"k", bytes(size), ())], base_offset=0)


def fill(client: WireClient, topic: str, *partitions: Sequence[int], **config: str) -> None:
    """Create a topic whose partitions hold one batch for each of the given value sizes."""
    client.create_topics(topic, partitions=len(partitions), **config)
    for index, sizes in enumerate(partitions):
        for size in sizes:
            response = client.produce(topic, batch(size), partition=index)
            assert not response.responses[0].partition_responses[0].error_code


def request(topic: str, offsets: Sequence[int], each: int = MIB, **fields: int) -> FetchRequest:
    partitions = [
        FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=each)
        for index, offset in enumerate(offsets)
    ]
    fields = {"max_bytes": UNLIMITED, "max_wait_ms": 0, "min_bytes": 1, **fields}
    return FetchRequest(topics=[FetchTopic(topic=topic, partitions=partitions)], **fields)


def batch_counts(response: FetchResponse) -> list[int]:
    """Count each partition's whole batches. Bytes without a whole batch stop the Java consumer."""
    counts = []
    for partition in response.responses[0].partitions:
        assert not partition.error_code
        counts.append(len(list(iter_batches(partition.records))))
        assert counts[-1] or not len(partition.records), "the first batch is cut"
    return counts
