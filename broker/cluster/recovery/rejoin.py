"""The way back for one broker whose disks have seen changes that the cluster's ZooKeeper lacks.

Two copies of ZooKeeper hand out the same leader epochs, so replication cannot tell where this
broker's logs differ from the cluster's. The broker therefore keeps using only the logs that no
other replica can replace. Of those, it also gives up a replicated one that may both lack records
and have foreign ones, because its later epochs would win the comparison of logs.

The change count is written last, so an interrupted run admits nothing.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from kavka.broker.cluster.recovery.plan import fingerprints_of, partition_of
from kavka.broker.cluster.recovery.rebuild import RecoveryError, surveyed
from kavka.broker.cluster.recovery.survey import Copy, Directory, Machine, Survey
from kavka.broker.cluster.standalone_migration import write_nodes
from kavka.config.broker import BrokerConfig
from kavka.protocol.topics import NO_LEADER
from kavka.replication import znodes
from kavka.replication.replicas.isr_writer import notify_controller
from kavka.replication.stale_disks import rollback
from kavka.replication.stale_disks.change_counts import (
    is_behind,
    is_known,
    stored_counts,
    with_counts,
)
from kavka.replication.stale_disks.conflicting_logs import (
    conflict_nodes,
    forget_conflicts,
    stored_fingerprints,
)
from kavka.replication.stale_disks.disk_history import (
    generations_of,
    has_latest_generation,
    stored_history,
)
from kavka.replication.stale_disks.unclean_start import replicas_of, state_after_loss, update_state
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.stored_metadata import read_topic_nodes
from kavka.replication.znodes import BadNode, ChangeCountNode, DirectoryRecord, StateNode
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
        stored = await _require_kept_out(store, survey)
        usable = await _usable_copies(store, survey, stored)
        replaced = [
            copy
            for copy in survey.copies
            if not await _keep_or_leave(store, copy, is_usable=copy in usable)
        ]
        await notify_controller(store, [partition_of(copy) for copy in survey.copies])
        kept = await forget_conflicts(store, broker_id, fingerprints_of(survey.copies))
        await write_nodes(store, conflict_nodes(broker_id, fingerprints_of(replaced), kept))
        counts = {each.counted_in: survey.change_count for each in survey.directories}
        body = znodes.encode_change_count(with_counts(stored, survey.cluster_id, counts))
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


async def _require_kept_out(store: MetadataStore, survey: Survey) -> ChangeCountNode:
    """Raise RecoveryError unless a rejoin is due, and return the broker's change counts."""
    broker_id = survey.broker_id
    if await rollback.stored_cluster_id(store) != survey.cluster_id:
        raise RecoveryError(
            f"ZooKeeper does not hold cluster {survey.cluster_id}: check zookeeper.connect"
        )
    if await store.exists(znodes.RECOVERY):
        raise RecoveryError("ZooKeeper is outdated: run kavka cluster recover for each broker")
    if str(broker_id) in await store.children(znodes.BROKER_IDS):
        raise RecoveryError(f"Broker {broker_id} is registered: stop it, or wait for its session")
    stored = await stored_counts(store, broker_id)
    are_known = all(is_known(each, stored) for each in survey.directories)
    if are_known and not await store.exists(znodes.witness_path(broker_id)):
        raise RecoveryError(f"Broker {broker_id} is not kept out: start it")
    return stored


async def _usable_copies(
    store: MetadataStore, survey: Survey, stored: ChangeCountNode
) -> set[Copy]:
    """Return the logs that may stay in use if their broker is the last complete replica."""
    history: dict[str, DirectoryRecord] = {}
    with suppress(NoNode, BadNode):
        history = await stored_history(store, survey.broker_id)

    def is_latest(directory: Directory) -> bool:
        if generations_of(history):
            return has_latest_generation(history, directory.path, directory.generations)
        return not is_behind(directory.change_count, stored.latest)

    latest = {each.path for each in survey.directories if is_latest(each)}
    assigned = replicas_of(await read_topic_nodes(store), survey.broker_id)
    sole = {tp for (tp, _), replicas in assigned.items() if replicas == 1}
    known = {each.path for each in survey.directories if is_known(each, stored)}
    fingerprints = await stored_fingerprints(store, survey.broker_id)

    def is_usable(copy: Copy) -> bool:
        has_all_records = copy.log_dir in latest
        has_no_foreign_records = copy.log_dir in known and not copy.is_among(fingerprints)
        return has_all_records or has_no_foreign_records or partition_of(copy) in sole

    return set(filter(is_usable, survey.copies))


async def _keep_or_leave(store: MetadataStore, copy: Copy, *, is_usable: bool) -> bool:
    """Update the state of a log's partition, and return whether the log stays in use."""
    tp = partition_of(copy)
    change = partial(_state_after_rejoin, copy, is_usable=is_usable)
    await update_state(store, tp, znodes.decode_uuid(copy.topic_id), change)
    path = znodes.state_path(*tp)
    try:
        return is_usable and _is_last(copy, znodes.decode_state(path, (await store.get(path))[0]))
    except NoNode:
        return False


def _is_last(copy: Copy, state: StateNode) -> bool:
    return (copy.broker_id,) in (state.complete, state.last_known)


def _state_after_rejoin(copy: Copy, state: StateNode, *, is_usable: bool) -> StateNode | None:
    if not (is_usable and _is_last(copy, state)):
        return state_after_loss(state, copy.broker_id, DataLoss.EMPTY)
    epoch = max(state.leader_epoch, copy.latest_epoch) + 1
    return state._replace(leader=NO_LEADER, leader_epoch=epoch)
