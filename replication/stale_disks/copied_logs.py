"""Adoption of a log that was copied from another cluster, with later epochs than its partition's.

Leader epochs must never decrease along a log. Otherwise followers cannot find their last epoch in
the leader's log and truncate, and a Java consumer that has committed a copied epoch ignores all
metadata as outdated. So the broker raises the stored leader epoch to the log's and removes the
leader. The controller then elects one in the next epoch. The records stay as they are.
"""

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication.metadata import is_same_topic
from kavka.replication.replicas.isr_writer import notify_controller
from kavka.replication.stale_disks.unclean_start import PartitionWithId, update_states
from kavka.replication.store.base import MetadataStore
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import StateNode, TopicNode
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.log.log import Log

log = get_logger("kavka.replication")

MAX_ADOPTED_EPOCH: Final = 2**30  # leaves room for elections; no CRC covers a batch's epoch


async def adopt_at_startup(
    store: MetadataStore,
    broker_id: int,
    logs: Iterable[Log],
    topics: Mapping[str, TopicNode | None],
) -> None:
    """Adopt the copied logs of a broker that is about to register. Raises StoreError.

    Controllers of Kafka and of earlier releases elect the missing leaders only when a broker
    registers, so this cannot be left to :class:`CopiedLogs`.
    """
    epochs = {
        (each.topic_partition, topic.topic_id): each.leader_epochs.highest_loaded
        for each in logs
        if 0 < each.leader_epochs.highest_loaded <= MAX_ADOPTED_EPOCH
        and (topic := topics.get(each.topic_partition.topic)) is not None
        and is_same_topic(topic.topic_id, each.topic_id)
        and broker_id in topic.partitions.get(each.topic_partition.partition, ())
    }
    await notify_controller(store, await _raise_epochs(store, epochs))


class CopiedLogs:
    """The adoption of copied logs while the broker runs. Owned by the event loop."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = SessionRetryingStore(store)
        self._pending: dict[PartitionWithId, int] = {}
        self._task: asyncio.Task[None] | None = None

    def adopt(self, copied: Log) -> None:
        """Have a leader elected in a later epoch than any in the log. Raises KafkaError."""
        epoch = copied.leader_epochs.highest_loaded
        if epoch > MAX_ADOPTED_EPOCH:
            raise KafkaError(
                ErrorCode.KAFKA_STORAGE_ERROR,
                f"the log in {copied.directory} has leader epoch {epoch}, which is too high to "
                "continue from; it is probably corrupt, so run kavka check",
            )
        self._pending[copied.topic_partition, copied.topic_id] = epoch
        if self._task is None or self._task.done():
            self._task = start_restarting(self._adopt_pending)

    def close(self) -> None:
        """Stop adopting logs. The next start continues."""
        if self._task is not None:
            self._task.cancel()

    async def _adopt_pending(self) -> None:
        while epochs := dict(self._pending):
            await _raise_epochs(self._store, epochs)
            # All of them, because an attempt that failed may have raised some.
            await notify_controller(self._store, [tp for tp, _ in epochs])
            self._pending = {key: e for key, e in self._pending.items() if epochs.get(key) != e}


def _with_epoch(epoch: int, state: StateNode) -> StateNode | None:
    if state.leader_epoch >= epoch:
        return None
    return state._replace(leader=NO_LEADER, leader_epoch=epoch)


async def _raise_epochs(
    store: MetadataStore, epochs: Mapping[PartitionWithId, int]
) -> list[TopicPartition]:
    """Raise the stored leader epochs that are below ``epochs``, and return their partitions."""
    changes = {each: partial(_with_epoch, epochs[each]) for each in sorted(epochs)}
    raised = await update_states(store, changes)
    if raised:
        log.warning(
            "Raised leader epochs to those of logs that were copied from another cluster. Every "
            "replica needs the same copy partitions=%d first=%s leader_epoch=%d",
            len(raised),
            raised[0],
            next(epoch for (tp, _), epoch in epochs.items() if tp == raised[0]),
        )
    return raised
