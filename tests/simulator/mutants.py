"""Mutation tests for the simulator: deliberate bugs that it must detect."""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from kavka.broker.cluster.liveness import Liveness
from kavka.broker.coordination.journal import Journal
from kavka.broker.groups.offsets.committed import GroupOffsets
from kavka.broker.share.state.persister import StatePersister
from kavka.broker.share.state.pruning import Pruner
from kavka.broker.share.state.stored import StoredState
from kavka.broker.transactions.transaction import Transaction
from kavka.replication import znodes
from kavka.replication.controller import active, elections
from kavka.replication.controller.active import ActiveController
from kavka.replication.fetching import reconciliation
from kavka.replication.fetching.reconciliation import Truncation
from kavka.replication.membership import eviction
from kavka.replication.partitions.isr import Isr, RemoteReplica
from kavka.replication.partitions.partition import Partition
from kavka.replication.replicas import isr_writer
from kavka.replication.stale_disks import stray_logs
from kavka.replication.stale_disks.disk_history import DiskHistory
from kavka.replication.store.base import ANY_VERSION, Delete, MultiFailed, NoNode
from kavka.storage.directories import meta
from kavka.storage.directories.log_directories import DataLoss, LogDirectories
from kavka.storage.log.log import Log
from tests.simulator.nemesis import Fault
from tests.simulator.scenario import Plan


class Mutant(NamedTuple):
    """A bug that violates ``rule``, injected by replacing the attribute ``name`` of ``owner``."""

    rule: str
    owner: Any
    name: str
    broken: Callable[[Any], Any]
    """Takes the original attribute and returns its replacement."""
    traits: tuple[str, ...] = ()  # the ``Plan`` traits needed to detect the bug
    seed: int = 0  # a seed that detects it; may need updating when the simulation changes

    def plan(self, seed: int) -> Plan:
        return Plan.plain(seed)._replace(**dict.fromkeys(self.traits, True))


# Two schedules, found by random runs, in which a cluster once lost acknowledged records. The last
# complete ISR member was down when another member lost power.
LAST_GOOD_REPLICA: Final = (
    (
        Fault(0.6, "kill", 1, 3, 5.0),
        Fault(0.9917, "power", 2, 1, 0.5),
        Fault(1.6569, "kill", 2, 1, 0.5),
        Fault(1.8093, "power", 3, 1, 2.5),
        Fault(2.189, "kill", 2, 3, 0.5),
        Fault(3.2976, "zookeeper drop", 2, 3, 0.05),
    ),
    (
        Fault(0.5889, "zookeeper cut", 2, 1, 2.5),
        Fault(0.9342, "cut", 3, 2, 2.5),
        Fault(1.2337, "kill", 2, 1, 2.5),
        Fault(1.8798, "cut", 3, 2, 5.0),
        Fault(2.258, "kill", 3, 2, 0.5),
        Fault(2.8539, "power", 1, 3, 5.0),
        Fault(3.1191, "cut", 3, 2, 0.5),
        Fault(4.8184, "kill", 3, 2, 5.0),
        Fault(5.3771, "zookeeper cut", 3, 2, 2.5),
        Fault(6.0941, "cut", 3, 1, 0.5),
        Fault(8.2406, "kill", 2, 3, 5.0),
        Fault(8.3148, "kill", 1, 3, 5.0),
        Fault(8.6401, "cut", 3, 1, 5.0),
        Fault(11.9129, "kill", 3, 2, 5.0),
    ),
)
SCRIPTED: Final = tuple(
    Plan(partitions, None, 2, (), script)
    for partitions, script in zip((1, 3), LAST_GOOD_REPLICA, strict=True)
)


@contextmanager
def broken(mutant: Mutant) -> Iterator[None]:
    """Inject the mutant for the duration of the block."""
    before = mutant.owner.__dict__[mutant.name]
    setattr(mutant.owner, mutant.name, mutant.broken(before))
    try:
        yield
    finally:
        setattr(mutant.owner, mutant.name, before)


def _high_watermark_ignores_followers(before: Any) -> Any:
    def advance(self: Partition) -> bool:
        end = self.durable_end
        moved = end > self.log.high_watermark
        self.log.advance_high_watermark(end)
        return moved

    return advance


def _never_truncate(before: Any) -> Any:
    def truncation(response: Any, epochs: Any, log_end_offset: int, high: int) -> Truncation:
        return Truncation(log_end_offset, True)

    return truncation


def _truncate_to_high_watermark(before: Any) -> Any:
    def truncation(response: Any, epochs: Any, log_end_offset: int, high: int) -> Truncation:
        return Truncation(min(high, log_end_offset), True)

    return truncation


def _in_sync_at_once(before: Any) -> Any:
    def wants(self: Partition, broker_id: int) -> bool:
        return (
            broker_id in self.remotes and self.isr.may_change and broker_id not in self.isr.members
        )

    return wants


def _isr_applied_before_written(before: Any) -> Any:
    def maximal(self: Isr) -> frozenset[int]:
        return frozenset(self.members if self._pending is None else self._pending.isr)

    return property(maximal)


def _unconditional(before: Any) -> Any:
    def update(path: str, data: bytes, version: int) -> Any:
        return before(path, data, -1)

    return update


def _always_unclean(before: Any) -> Any:
    def elect(*known: Any, unclean: bool) -> Any:
        return before(*known, unclean=True)

    return elect


def _empty_elr(before: Any) -> Any:
    def next_elr(isr: Collection[int], complete: object, minimum: int) -> tuple[int, ...]:
        return ()

    return next_elr


def _min_isr_of_one(before: Any) -> Any:
    return property(lambda self: 1)


def _not_synced(before: Any) -> Any:
    return property(lambda self: False)


def _remembered_followers(before: Any) -> Any:
    def begin(self: RemoteReplica, end: int, now: float, *, in_sync: bool, forget: bool) -> None:
        before(self, end, now, in_sync=in_sync, forget=False)
        self.log_end_offset = max(self.log_end_offset, end)

    return begin


def _acknowledged_at_once(before: Any) -> Any:
    def acknowledged(self: Partition, acks: int, end_offset: int) -> bool:
        return True

    return acknowledged


def _readable_to_the_log_end(before: Any) -> Any:
    def bound(self: Partition, replica_id: int, isolation_level: int) -> int:
        return self.log.log_end_offset

    return bound


def _always_settled(before: Any) -> Any:
    return property(lambda self: True)


def _no_epoch_kept(before: Any) -> Any:
    def append(self: Log, *arguments: Any) -> Any:
        info = before(self, *arguments)
        self.leader_epochs.clear()
        return info

    return append


def _high_watermark_at_log_end(before: Any) -> Any:
    def restore(self: Log, offset: int) -> None:
        before(self, self.log_end_offset)

    return restore


def _unknown_producers(before: Any) -> Any:
    def note(self: Log, segment: Any, header: Any, *where: Any) -> None:
        if header.leader_epoch < 0:  # from a client
            before(self, segment, header, *where)

    return note


def _still_in_sync(before: Any) -> Any:
    async def leave(*arguments: Any, **options: Any) -> list[Any]:
        return []

    return leave


def _responds_before_replication(before: Any) -> Any:
    def write(self: Journal, *args: Any, **named: Any) -> None:
        before(self, *args, **{**named, "acks_all": False})

    return write


def _confirmed_before_stored(before: Any) -> Any:
    def write(self: StatePersister, key: Any, update: Any, done: Any) -> None:
        before(self, key, update, lambda _: None)
        done(None)

    return write


def _pruned_without_snapshots(before: Any) -> Any:
    return lambda *_: ([], {})


def _stored_without_batches(before: Any) -> Any:
    def apply(self: StoredState, update: Any) -> None:
        before(self, update._replace(batches=()))

    return apply


def _resumes_after_stored_batches(before: Any) -> Any:
    async def read(self: StatePersister, key: Any, leader_epoch: int) -> Any:
        state = await before(self, key, leader_epoch)
        if not state.batches:
            return state
        return state._replace(start_offset=state.batches[-1].last_offset + 1, batches=())

    return read


def _never_resumed(before: Any) -> Any:
    def resume(self: Transaction) -> list[Any]:
        return []

    return resume


def _committed_at_once(before: Any) -> Any:
    def put(self: GroupOffsets, _: int, tp: Any, value: Any, position: int) -> None:
        self.put(tp, value, position)

    return put


def _rejection_is_final(before: Any) -> Any:
    def rejected(self: Partition, change: Any, found: Any, pause: float) -> None:
        before(self, change, found if found and self._is_current_epoch(found) else None, pause)

    return rejected


def _only_power_loss_detected(before: Any) -> Any:
    return lambda self, tp: before(self, tp) if self.lost_unsynced_writes else DataLoss.NONE


def _always_recovered(before: Any) -> Any:
    return lambda replicas, state, ends: bool(state.last_known)


def _in_assignment_order(before: Any) -> Any:
    return lambda state, ends: list(ends)


def _same_mount(before: Any) -> Any:
    return lambda fs, log_dir: (before(fs, log_dir)[0], "")


def _failure_ignored(before: Any) -> Any:
    return lambda self, directory: False


def _answer_ignored(before: Any) -> Any:
    return lambda suspect, version, *controller: before(suspect, ANY_VERSION, *controller)


def _any_broker_epoch(before: Any) -> Any:
    """Fence an eviction by the answer alone, so that it may hit a later registration."""

    async def evict(store: Any, suspect: Any, version: int, is_suspected: Any) -> Any:
        try:
            return await before(store, suspect, version, is_suspected)
        except NoNode:
            with suppress(MultiFailed):
                await store.multi([Delete(znodes.broker_path(suspect.id))])
            raise

    return evict


def _any_controller(before: Any) -> Any:
    def operations(suspect: Any, version: int, epoch_version: int, session: int) -> Any:
        return before(suspect, version, epoch_version, session and suspect.session)

    return operations


def _never_exempt(before: Any) -> Any:
    return lambda wrong_evictions: 0.0


def _eviction_unnoticed(before: Any) -> Any:
    def create(self: Liveness, loop: Any, node_id: int, store: Any, on_evicted: Any) -> None:
        before(self, loop, node_id, store, lambda: None)

    return create


def _any_controller_epoch(before: Any) -> Any:
    def create(self: ActiveController, node_id: int, epoch: int, version: int, *rest: Any) -> None:
        before(self, node_id, epoch, ANY_VERSION, *rest)

    return create


MUTANTS: Final = (
    Mutant(
        "the high watermark waits for followers",
        Partition,
        "advance_high_watermark",
        _high_watermark_ignores_followers,
    ),
    Mutant("acks=-1 waits", Partition, "acknowledged", _acknowledged_at_once),
    Mutant(
        "consumers read only up to the high watermark",
        Partition,
        "fetch_bound",
        _readable_to_the_log_end,
    ),
    Mutant(
        "followers truncate divergent records",
        reconciliation,
        "truncation",
        _never_truncate,
        seed=1,
    ),
    Mutant(
        "followers truncate only divergent records (KIP-101)",
        reconciliation,
        "truncation",
        _truncate_to_high_watermark,
    ),
    Mutant(
        "only ISR members are elected",
        elections,
        "elect_offline",
        _always_unclean,
        seed=1,
    ),
    Mutant(
        "complete replicas stay eligible to lead (KIP-966)", active, "next_elr", _empty_elr, seed=25
    ),
    Mutant(
        "the high watermark does not advance below min ISR",
        Partition,
        "min_isr",
        _min_isr_of_one,
        seed=11,
    ),
    Mutant("in sync means caught up", Partition, "should_join_isr", _in_sync_at_once),
    Mutant(
        "an ISR change takes effect only once it is written",
        Isr,
        "maximal",
        _isr_applied_before_written,
        seed=2,
    ),
    Mutant(
        "a new leader resets its follower state",
        RemoteReplica,
        "begin_epoch",
        _remembered_followers,
    ),
    Mutant("a follower reports only flushed offsets", Partition, "flush_due", _not_synced),
    Mutant(
        "a new leader never reports a lower end offset (KIP-207)",
        Partition,
        "is_settled",
        _always_settled,
        seed=1,
    ),
    Mutant(
        "followers keep the leader epochs of replicated batches",
        Log,
        "append_as_follower",
        _no_epoch_kept,
    ),
    Mutant(
        "a restart does not advance the high watermark",
        Log,
        "restore_high_watermark",
        _high_watermark_at_log_end,
        seed=1,
    ),
    Mutant(
        "a new leader knows the producers",
        Log,
        "_update_producer",
        _unknown_producers,
        seed=3,
    ),
    Mutant(
        "a broker that lost power leaves the ISR", stray_logs, "leave_isrs", _still_in_sync, seed=4
    ),
    Mutant(
        "a broker that lost a disk leaves the ISR",
        LogDirectories,
        "loss",
        _only_power_loss_detected,
        traits=("wiping",),
    ),
    Mutant(
        "an empty replica does not lead while another may have records",
        elections,
        "may_recover",
        _always_recovered,
        traits=("wiping",),
        seed=30,
    ),
    Mutant(
        "an unclean election picks the best log",
        elections,
        "rank_by_log",
        _in_assignment_order,
        traits=("wiping",),
    ),
    Mutant(
        "a remounted disk may have dropped writes",
        meta,
        "read_generations",
        _same_mount,
        traits=("dropping",),
        seed=16,
    ),
    Mutant(
        "a failed disk may have dropped writes",
        DiskHistory,
        "_has_failed",
        _failure_ignored,
        traits=("dropping",),
        seed=54,
    ),
    Mutant(
        "a coordinator responds only after replication",
        Journal,
        "write",
        _responds_before_replication,
        traits=("coordinated",),
    ),
    Mutant(
        "a new coordinator completes prepared transactions",
        Transaction,
        "resume",
        _never_resumed,
        traits=("coordinated",),
        seed=9,
    ),
    Mutant(
        "offsets in a transaction count when it is committed",
        GroupOffsets,
        "put_transactional",
        _committed_at_once,
        traits=("coordinated",),
    ),
    Mutant(
        "an acknowledgement is confirmed only after it is stored",
        StatePersister,
        "write",
        _confirmed_before_stored,
        traits=("queued",),
    ),
    Mutant(
        "share state is pruned only below new snapshots",
        Pruner,
        "_snapshots",
        _pruned_without_snapshots,
        traits=("queued",),
    ),
    Mutant(
        "a new leader skips no unacknowledged record",
        StatePersister,
        "read",
        _resumes_after_stored_batches,
        traits=("queued",),
    ),
    Mutant(
        "record states above the start offset are stored",
        StoredState,
        "apply",
        _stored_without_batches,
        traits=("queued",),
    ),
    Mutant(
        "a broker that answers its challenge stays",
        eviction,
        "eviction_operations",
        _answer_ignored,
        traits=("suspicious",),
    ),
    Mutant(
        "an eviction is fenced by the broker epoch",
        eviction,
        "_evict",
        _any_broker_epoch,
        traits=("suspicious",),
        seed=3,
    ),
    Mutant(
        "an eviction deposes only the suspect",
        eviction,
        "eviction_operations",
        _any_controller,
        traits=("suspicious",),
    ),
    Mutant(
        "a wrongly evicted broker is not evicted again",
        eviction,
        "exemption_seconds",
        _never_exempt,
        traits=("suspicious",),
        seed=1,
    ),
    Mutant(
        "a wrongly evicted broker registers again",
        Liveness,
        "__init__",
        _eviction_unnoticed,
        traits=("suspicious",),
    ),
)

HIDDEN_CHANGE: Final = Mutant(
    "an ISR change hidden by a later epoch may have been written",
    Partition,
    "isr_rejected",
    _rejection_is_final,
)
"""Random schedules catch this one too rarely, so a directed schedule does."""

UNCONDITIONAL_ISR: Final = Mutant(
    "ISR writes are conditional", isr_writer, "SetData", _unconditional
)
"""A directed schedule catches this one: a deposed leader must retry its write."""

UNFENCED_CONTROLLER: Final = Mutant(
    "a deposed controller's writes are fenced by the controller epoch",
    ActiveController,
    "__init__",
    _any_controller_epoch,
)
"""This one needs a directed schedule too: a write must be pending during the eviction."""
