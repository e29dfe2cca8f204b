"""The way back for one broker whose disks have seen changes that the cluster's ZooKeeper lacks.

Two copies of ZooKeeper hand out the same leader epochs, so replication cannot tell where this
broker's logs differ from the cluster's. The broker therefore keeps using only the logs that no
other replica can replace. The change count is written last, so an interrupted run admits nothing.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from kavka.broker.cluster.recovery.plan import fingerprints_of, partition_of
from kavka.broker.cluster.recovery.rebuild import RecoveryError, surveyed
from kavka.broker.cluster.recovery.survey import Copy, Machine, Survey
from kavka.broker.cluster.standalone_migration import write_nodes
from kavka.config.broker import BrokerConfig
from kavka.protocol.topics import NO_LEADER
from kavka.replication import znodes
from kavka.replication.replicas.isr_writer import notify_controller
from kavka.replication.stale_disks import rollback
from kavka.replication.stale_disks.conflicting_logs import conflict_nodes, forget_conflicts
from kavka.replication.stale_disks.unclean_start import state_after_loss, update_state
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import StateNode
from kavka.storage.directories.log_directories import DataLoss


async def rejoin_broker(
    config: BrokerConfig,
    world: Machine,
    open_store: Callable[[BrokerConfig], Awaitable[MetadataStore]],
    *,
    say: Callable[[str], None],
) -> None:
    """Let the stopped broker with ``config`` start again. Raises RecoveryError."""
    async with surveyed(config, world, open_store) as (survey, session):
        store, broker_id = SessionRetryingStore(session), survey.broker_id
        await _require_kept_out(store, survey)
        replaced = [copy for copy in survey.copies if not await _keep_or_leave(store, copy)]
        await notify_controller(store, [partition_of(copy) for copy in survey.copies])
        kept = await forget_conflicts(store, broker_id, fingerprints_of(survey.copies))
        await write_nodes(store, conflict_nodes(broker_id, fingerprints_of(replaced), kept))
        # After a recovery, a lower count would make an older snapshot pass for the latest disk.
        count = max(survey.change_count, await rollback.stored_count(store, broker_id))
        body = znodes.encode_change_count(survey.cluster_id, count)
        await write_nodes(store, [(znodes.change_count_path(broker_id), body)])
        with suppress(NoNode):
            await store.delete(znodes.witness_path(broker_id))
    say(
        f"Start broker {broker_id}. It will keep {len(replaced)} of its {len(survey.copies)} logs "
        "in -stray directories, and copy those partitions from their leaders."
    )
    say(
        "Restart the clients that reached this broker while it used the other ZooKeeper. They may "
        "remember higher leader epochs than the cluster has, and then stall."
    )


async def _require_kept_out(store: MetadataStore, survey: Survey) -> None:
    broker_id = survey.broker_id
    if await rollback.stored_cluster_id(store) != survey.cluster_id:
        raise RecoveryError(
            f"ZooKeeper does not hold cluster {survey.cluster_id}: check zookeeper.connect"
        )
    if await store.exists(znodes.RECOVERY):
        raise RecoveryError("ZooKeeper is outdated: run kavka cluster recover for each broker")
    if str(broker_id) in await store.children(znodes.BROKER_IDS):
        raise RecoveryError(f"Broker {broker_id} is registered: stop it, or wait for its session")
    is_ahead = survey.change_count > await rollback.stored_count(store, broker_id)
    if not is_ahead and not await store.exists(znodes.witness_path(broker_id)):
        raise RecoveryError(f"Broker {broker_id} is not kept out: start it")


async def _keep_or_leave(store: MetadataStore, copy: Copy) -> bool:
    """Update the state of a log's partition, and return whether the log stays in use."""
    tp = partition_of(copy)
    await update_state(
        store, tp, znodes.decode_uuid(copy.topic_id), partial(_state_after_rejoin, copy)
    )
    path = znodes.state_path(*tp)
    try:
        return _is_last(copy, znodes.decode_state(path, (await store.get(path))[0]))
    except NoNode:
        return False


def _is_last(copy: Copy, state: StateNode) -> bool:
    return (copy.broker_id,) in (state.complete, state.last_known)


def _state_after_rejoin(copy: Copy, state: StateNode) -> StateNode | None:
    if not _is_last(copy, state):
        return state_after_loss(state, copy.broker_id, DataLoss.EMPTY)
    epoch = max(state.leader_epoch, copy.latest_epoch) + 1
    return state._replace(leader=NO_LEADER, leader_epoch=epoch)
