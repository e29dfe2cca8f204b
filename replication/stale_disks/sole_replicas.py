"""The losses of partitions with one replica, which the starting broker stores itself.

The controller stores those of other partitions, when it compares their logs. To the controller,
a sole replica that returns is a clean election.
"""

from collections.abc import Container, Mapping
from functools import partial

from kavka.protocol.topics import TopicPartition
from kavka.replication.losses import Loss, with_loss
from kavka.replication.stale_disks.unclean_start import (
    PartitionWithId,
    StateChange,
    replicas_of,
    update_states,
)
from kavka.replication.store.base import MetadataStore
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import StateNode, TopicNode
from kavka.storage.directories.log_directories import DataLoss
from kavka.storage.loading.losses import end_after_lost_tail
from kavka.storage.log.epochs import UNDEFINED_EPOCH
from kavka.storage.manager import LogManager


async def store_losses(
    store: MetadataStore,
    broker_id: int,
    logs: LogManager,
    topics: Mapping[str, TopicNode | None],
    suspects: Container[TopicPartition],
    time_ms: int,
) -> None:
    """Store a loss for each of the ``suspects`` that has no other replica.

    Call this after ``leave_isrs``, and before the evidence of a loss is erased. Raises StoreError.
    """
    directories = logs.directories
    can_give_up = logs.can_give_up_missing_logs()

    def is_gone(tp: TopicPartition) -> bool:
        has_evidence = directories.lost_unsynced_writes or directories.loss(tp) is DataLoss.WIPED
        return has_evidence and can_give_up

    def add_loss(offset: int, log_epoch: int, state: StateNode) -> StateNode:
        loss = Loss(state.leader_epoch + 1, offset, time_ms)
        return state._replace(losses=with_loss(state.losses, loss, log_epoch))

    changes: dict[PartitionWithId, StateChange] = {}
    for (tp, topic_id), replicas in replicas_of(topics, broker_id).items():
        if replicas > 1 or tp not in suspects:
            continue
        if (log := logs.get(tp)) is not None:
            end = end_after_lost_tail(log)
            changes[tp, topic_id] = partial(add_loss, end, log.leader_epochs.latest_epoch)
        elif is_gone(tp):
            changes[tp, topic_id] = partial(add_loss, 0, UNDEFINED_EPOCH)
    await update_states(SessionRetryingStore(store), changes)
