"""The sequence numbers of idempotent producers that outlive a reset of the fixture.

An empty log rejects a sequence above 0 once, because the batch may have overtaken another one. The
fixture knows where each producer stopped, so it can spare the next test that retry.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kavka.protocol.errors import MalformedFrame
from kavka.protocol.records.batch import HEADER_SIZE, BatchHeader, read_header
from kavka.testing.brokers.operations import run_on
from kavka.testing.messages.targets import ClientRequest

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.replication.partitions.partition import Partition

_ENTRIES_MAX: Final = 10_000


class CarriedSequences:
    """The batch that each producer will send next to each partition that a reset has deleted."""

    def __init__(self) -> None:
        # (topic, partition, producer id) → (epoch, sequence), oldest first
        self._next: dict[tuple[str, int, int], tuple[int, int]] = {}

    async def save(self, brokers: Sequence["Broker"]) -> None:
        """Remember the producers of all partitions. Call this before deleting the topics."""
        for broker in brokers:
            await run_on(broker, self._save(broker))

    async def _save(self, broker: "Broker") -> None:
        for partition in broker.replicas:
            for entry in partition.log.producers.entries() if partition.is_leader else ():
                key = partition.topic, partition.index, entry.producer_id
                self._next.pop(key, None)
                self._next[key] = entry.epoch, entry.last_sequence + 1
                if len(self._next) > _ENTRIES_MAX:
                    del self._next[next(iter(self._next))]

    def admit(self, broker: "Broker", frame: memoryview) -> None:
        """Let the logs accept those batches of a Produce request that continue a saved sequence."""
        if not self._next:
            return
        with suppress(MalformedFrame):  # the broker reports it
            for partition, header in first_batches(broker, ClientRequest(broker, frame).body):
                sent = header.producer_epoch, header.base_sequence
                if self._next.get((partition.topic, partition.index, header.producer_id)) == sent:
                    partition.log.producers.record_first_sequence(header.producer_id, *sent)


def first_batches(broker: "Broker", produce: Any) -> Iterator[tuple["Partition", BatchHeader]]:
    """Yield each local partition of a Produce request, with the header of its first batch."""
    for topic in produce.topic_data:
        name = topic.name or broker.metadata.topic_name(topic.topic_id) or ""
        for data in topic.partition_data:
            partition = broker.replicas.find(name, data.index)
            if partition is not None and len(data.records or b"") >= HEADER_SIZE:
                yield partition, read_header(data.records)
