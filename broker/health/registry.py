"""The standing problem of a schema registry that cannot write to its topic."""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30012_append_schemas import TOPIC, WRITER_HEADER
from kavka.protocol.messages.k30018_read_stored_data import RESTORES, takeover_mark
from kavka.protocol.records.batch import iter_records, read_header
from kavka.replication import znodes
from kavka.replication.store.base import StoreError
from kavka.runtime.standing_problems import Kind

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.replication.partitions.partition import Partition
    from kavka.storage.log.fetch_slice import FetchSlice

_SECONDS: Final = 1.0  # a health request must not wait for a stalled disk or for ZooKeeper


async def inspect_registry(broker: "Broker") -> None:
    """Set or clear the problem. It stays as it is while the topic or the store cannot be read."""
    partition = broker.replicas.find(TOPIC, 0)
    has_registry = bool(broker.config.get_str(SCHEMA_REGISTRY_SETTING))
    if not has_registry or partition is None or not partition.is_leader:
        broker.problems.set(Kind.REGISTRY_READ_ONLY, ())
        return
    with suppress(KafkaError, StoreError, OSError):  # the last includes the timeout
        async with asyncio.timeout(_SECONDS):
            broker.problems.set(Kind.REGISTRY_READ_ONLY, await _causes(broker, partition))


async def _causes(broker: "Broker", partition: "Partition") -> list[str]:
    log, causes = partition.log, []
    if set(log.config.cleanup_policy) != {"compact"}:
        causes.append(f"the topic {TOPIC} needs cleanup.policy=compact")
    end = log.log_end_offset
    if end > log.log_start_offset:
        last = log.read(end - 1, 1, end)
        if await asyncio.to_thread(_is_foreign, last, broker.cluster_id):
            mark = takeover_mark(znodes.encode_uuid(partition.topic_id), end)
            if await broker.store.exists(f"{znodes.MANAGEMENT}/{RESTORES}/{mark}") is None:
                causes.append(f"a copy or another registry wrote the last record of {TOPIC}")
    return causes


def _is_foreign(last: "FetchSlice", cluster_id: str) -> bool:
    """Return whether a batch is not from this cluster's registry. *Blocks*."""
    if last.empty:
        return False
    batch = last.view()
    records = iter_records(batch, 0, read_header(batch), DECOMPRESSED_BATCH_BYTES_MAX)
    return not any((WRITER_HEADER, cluster_id.encode()) in each.headers for each in records)
