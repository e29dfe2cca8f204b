"""The share coordinator for the ``__share_group_state`` partitions led by this broker.

The state in memory always matches the local log, including records that are not replicated yet.
Every operation, even a read, therefore responds only after the log is replicated up to the state
that the operation saw. A response then stays true if another broker becomes the coordinator.
"""

import asyncio
from collections.abc import Callable
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.broker.coordination.journal import Journal, KeyValue
from kavka.broker.coordination.ownership import PartitionOwnership
from kavka.broker.coordination.timers import (
    CallLater,
    Offload,
    TimerHandle,
    call_later_on,
    offload_from,
)
from kavka.broker.share.state.model import (
    ACKNOWLEDGED,
    ARCHIVED,
    ARCHIVING,
    AVAILABLE,
    NOT_INITIALIZED,
    UNKNOWN,
    SharePartitionKey,
    ShareState,
    state_partition,
)
from kavka.broker.share.state.pruning import PrunableLog, Pruner, ReplicaPrunableLog
from kavka.broker.share.state.stored import ShareStateReplay, StatePartition, StoredState
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.share_state import encode_key_fields
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import iterate_timed
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.storage.manager import LogManager

log = get_logger("kavka.groups")

type Outcome = ShareState | KafkaError | None
"""The result of an operation: the state after a read, None after a modification, or an error."""
type Respond = Callable[[Outcome], None]

_UNCOMPRESSED: Final = 0
_STORED_STATES: Final = frozenset({AVAILABLE, ACKNOWLEDGED, ARCHIVING, ARCHIVED})
_WRITE_ERRORS: Final = {
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.NOT_COORDINATOR,
    ErrorCode.MESSAGE_TOO_LARGE: ErrorCode.UNKNOWN_SERVER_ERROR,
}

NO_ARGUMENTS: Final = ShareState(UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN, ())


class ShareCoordinatorSettings(NamedTuple):
    """Kafka's ``share.coordinator.*`` settings."""

    updates_per_snapshot: int = 500
    write_timeout_ms: int = 5_000
    prune_interval_ms: int = 300_000

    @classmethod
    def from_config(cls, config: "BrokerConfig") -> "ShareCoordinatorSettings":
        return cls(
            config.get_int("share.coordinator.snapshot.update.records.per.snapshot"),
            config.get_int("share.coordinator.write.timeout.ms"),
            config.get_int("share.coordinator.state.topic.prune.interval.ms"),
        )


class ShareCoordinator:
    """The store of share partition state (Kafka's ``ShareCoordinatorService`` and its shards).

    Each operation takes a key and a :class:`ShareState` with its arguments, and calls ``respond``
    exactly once, possibly before it returns.
    """

    def __init__(
        self,
        settings: ShareCoordinatorSettings,
        state_log: PrunableLog,
        metadata: "MetadataCache",
        clock: Clock,
        call_later: CallLater,
        offload: Offload,
    ) -> None:
        self._settings = settings
        self._metadata = metadata
        self._clock = clock
        self._call_later = call_later
        self._timer: TimerHandle | None = None  # None unless the coordinator is started
        self._journal = Journal(state_log, clock, _UNCOMPRESSED, settings.write_timeout_ms, log)
        self._owned = PartitionOwnership(
            log=state_log,
            clock=clock,
            call_later=call_later,
            offload=offload,
            new_partition=StatePartition,
            new_replay=ShareStateReplay,
            on_loaded=self._on_loaded,
            label="Share partitions",
            logger=log,
        )
        self._pruner = Pruner(
            log=state_log,
            journal=self._journal,
            clock=clock,
            call_later=call_later,
            owns=lambda owned: self._owned.get(owned.index) is owned,
            topic_exists=lambda topic_id: metadata.topic_name(topic_id) is not None,
        )

    @classmethod
    def create(
        cls,
        config: "BrokerConfig",
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        replicas: "ReplicaManager",
        logs: "LogManager",
        metadata: "MetadataCache",
    ) -> "ShareCoordinator":
        """Create a broker's share coordinator without starting it."""
        return cls(
            ShareCoordinatorSettings.from_config(config),
            ReplicaPrunableLog(replicas, logs),
            metadata=metadata,
            clock=clock,
            call_later=call_later_on(loop),
            offload=offload_from(loop),
        )

    # -- lifecycle ----------------------------------------------------------------------------

    def start(self) -> None:
        """Start serving requests and pruning the state topic."""
        self._timer = self._call_later(self._settings.prune_interval_ms / 1000, self._check)

    def stop(self) -> None:
        """Stop serving requests."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for owned in self._owned:
            self.on_resigned(owned.index)

    def failed_partitions(self) -> list[int]:
        """Return the partitions of the coordinator's topic that could not be loaded."""
        return self._owned.failed_partitions()

    async def loaded(self) -> None:
        """Wait until no partition is loading."""
        idle = asyncio.Event()
        self._owned.when_idle(idle.set)
        await idle.wait()

    def on_elected(self, partition: int, leader_epoch: int) -> None:
        """Start loading a ``__share_group_state`` partition that this broker now leads."""
        if self._owned.has_skipped_epoch(partition, leader_epoch):
            self.on_resigned(partition)
        self._owned.elected(partition, leader_epoch)

    def on_resigned(self, partition: int) -> None:
        """Unload a ``__share_group_state`` partition that this broker no longer leads.

        Operations that wait for replication need no handling here, because the leader change itself
        makes them fail.
        """
        self._owned.resigned(partition)

    def _on_loaded(self, owned: StatePartition, replay: ShareStateReplay) -> int:
        if replay.unknown_records:
            log.warning(
                "Skipped unknown or unreadable share state records partition=%d records=%d",
                owned.index,
                replay.unknown_records,
            )
        owned.states = replay.states
        owned.unpruned = replay.records - len(replay.states)
        return len(owned.states)

    def _check(self) -> None:
        self.start()
        for owned in self._owned:
            if not owned.loading and not owned.failed:
                self._pruner.check(owned)

    # -- operations ---------------------------------------------------------------------------

    def initialize(self, key: SharePartitionKey, request: ShareState, respond: Respond) -> None:
        """Create or reset a share partition with the request's state epoch and start offset."""
        try:
            owned = self._owner(key)
            known = owned.states.get(key)
            if known is not None:
                _check_state_epoch(known, request.state_epoch)
            self._check_partition(key)
        except KafkaError as error:
            respond(without_frames(error))
            return
        is_first = request.start_offset == UNKNOWN
        if known is not None and is_first and known.state_epoch == request.state_epoch:
            # A repeated request must not discard the progress made since the first one.
            self._respond_when_replicated(owned, None, respond)
            return
        now_ms = self._clock.wall_ms()
        completed = UNKNOWN if is_first else 0
        state = ShareState(request.state_epoch, UNKNOWN, request.start_offset, completed, ())
        snapshot_epoch = 0 if known is None else known.snapshot_epoch + 1
        stored = StoredState(encode_key_fields(*key), state, snapshot_epoch, now_ms)
        self._store_snapshot(owned, key, stored, respond, sync=True)

    def read(self, key: SharePartitionKey, request: ShareState, respond: Respond) -> None:
        """Pass the state to ``respond``, and store the leader epoch to fence older leaders."""
        try:
            owned = self._owner(key)
            stored = _initialized(owned, key, "Read")
            _check_leader_epoch(stored, request.leader_epoch)
            self._check_partition(key)
        except KafkaError as error:
            respond(without_frames(error))
            return
        state = stored.state(stored.batches)
        if request.leader_epoch in (UNKNOWN, stored.leader_epoch):
            self._respond_when_replicated(owned, state, respond)
            return
        update = state._replace(leader_epoch=request.leader_epoch, batches=())
        self._store_update(owned, key, stored, update, lambda error: respond(error or state))

    def write(self, key: SharePartitionKey, update: ShareState, respond: Respond) -> None:
        """Store an update from the share partition's leader."""
        try:
            owned = self._owner(key)
            stored = _initialized(owned, key, "Write")
            _check_leader_epoch(stored, update.leader_epoch)
            _check_state_epoch(stored, update.state_epoch)
            self._check_partition(key)
            _check_batches(stored, update)
        except KafkaError as error:
            respond(without_frames(error))
            return
        _, leader_epoch, start_offset, completed, batches = update
        if start_offset != UNKNOWN and start_offset < stored.start_offset:
            # A late write. The states below the stored start offset are gone, so moving it back
            # would deliver acknowledged records again.
            start_offset, completed = stored.start_offset, stored.completed
        elif start_offset == stored.start_offset:
            # The count falls only when the start offset rises, so a lower one is outdated.
            completed = max(completed, stored.completed)
        update = ShareState(UNKNOWN, leader_epoch, start_offset, completed, batches)
        self._store_update(owned, key, stored, update, respond)

    def read_summary(self, key: SharePartitionKey, request: ShareState, respond: Respond) -> None:
        """Pass a share partition's state, without its state batches, to ``respond``."""
        try:
            owned = self._owner(key)
            self._check_partition(key)
        except KafkaError as error:
            respond(without_frames(error))
            return
        stored = owned.states.get(key)
        summary = NOT_INITIALIZED if stored is None else stored.state()
        self._respond_when_replicated(owned, summary, respond)

    def delete(self, key: SharePartitionKey, request: ShareState, respond: Respond) -> None:
        """Delete the state, if there is any."""
        try:
            owned = self._owner(key)
            stored = owned.states.get(key)
            if stored is None:
                self._check_partition(key)
        except KafkaError as error:
            respond(without_frames(error))
            return
        if stored is None:
            self._respond_when_replicated(owned, None, respond)
            return

        def apply(_: int) -> None:
            del owned.states[key]

        self._store(owned, key, stored.tombstone(), apply, respond, sync=True)

    async def archiving(self, group_ids: set[str]) -> list[SharePartitionKey]:
        """Return these groups' share partitions in which records wait for their dead letters."""
        if not group_ids:
            return []
        found: list[SharePartitionKey] = []
        async for owned in iterate_timed(self._owned, self._clock.monotonic):
            found.extend(
                key
                for key, stored in owned.states.items()
                if key.group_id in group_ids
                and any(each.state == ARCHIVING for each in stored.batches)
            )
        return found

    def _owner(self, key: SharePartitionKey) -> StatePartition:
        """Return the ``__share_group_state`` partition that stores the share partition ``key``.

        Raises KafkaError if the key is invalid, or if this broker has not loaded that partition.
        """
        if self._timer is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        count = self._metadata.hashed_partitions(SHARE_GROUP_STATE_TOPIC)
        owned = self._owned.get(state_partition(key, count)) if count else None
        if owned is None:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        if owned.loading:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        if owned.failed:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        if key.partition < 0:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "The partition index is negative.")
        return owned

    def _check_partition(self, key: SharePartitionKey) -> None:
        topic = self._metadata.topic_name(key.topic_id)
        if topic is None or not self._metadata.has_partition(topic, key.partition):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

    # -- writing ------------------------------------------------------------------------------

    def _store_update(
        self,
        owned: StatePartition,
        key: SharePartitionKey,
        stored: StoredState,
        update: ShareState,
        respond: Respond,
    ) -> None:
        # A lost acknowledgement repeats a record. A lost first position would skip some.
        sync = stored.start_offset == UNKNOWN and update.start_offset != UNKNOWN
        if stored.updates < self._settings.updates_per_snapshot:
            record = stored.update_record(update)
            self._store(owned, key, record, lambda _: stored.apply(update), respond, sync=sync)
            return
        successor = stored.successor(self._clock.wall_ms())
        successor.apply(update)
        successor.updates = 0
        self._store_snapshot(owned, key, successor, respond, sync=sync)

    def _store_snapshot(
        self,
        owned: StatePartition,
        key: SharePartitionKey,
        stored: StoredState,
        respond: Respond,
        *,
        sync: bool,
    ) -> None:
        def apply(_: int) -> None:
            owned.states[key] = stored

        self._store(
            owned, key, stored.snapshot_record(stored.created_ms), apply, respond, sync=sync
        )

    def _store(
        self,
        owned: StatePartition,
        key: SharePartitionKey,
        record: KeyValue,
        apply: Callable[[int], None],
        respond: Respond,
        *,
        sync: bool,
    ) -> None:
        self._pruner.record_written(owned)
        done = partial(_report, respond, None)
        self._journal.write(
            owned.index, (record,), done, subject=key.group_id, apply=apply, sync=sync
        )

    def _respond_when_replicated(
        self, owned: StatePartition, result: ShareState | None, respond: Respond
    ) -> None:
        self._journal.when_all_replicated(owned.index, partial(_report, respond, result))


def _report(respond: Respond, result: ShareState | None, code: ErrorCode) -> None:
    if code is ErrorCode.NONE:
        respond(result)
    else:
        reported = _WRITE_ERRORS.get(code, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        respond(KafkaError(reported, f"The share state could not be replicated: {code.name}."))


def _initialized(owned: StatePartition, key: SharePartitionKey, operation: str) -> StoredState:
    stored = owned.states.get(key)
    if stored is None:
        message = f"{operation} of a share partition that has not been initialized."
        raise KafkaError(ErrorCode.INVALID_REQUEST, message)
    return stored


def _check_leader_epoch(stored: StoredState, leader_epoch: int) -> None:
    if leader_epoch != UNKNOWN and leader_epoch < stored.leader_epoch:
        raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH)


def _check_state_epoch(stored: StoredState, state_epoch: int) -> None:
    if state_epoch != UNKNOWN and state_epoch < stored.state_epoch:
        raise KafkaError(ErrorCode.FENCED_STATE_EPOCH)


def _check_batches(stored: StoredState, update: ShareState) -> None:
    for first, last, state, count in update.batches:
        if not 0 <= first <= last or state not in _STORED_STATES or count < 0:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "A state batch is invalid.")
    kept = len(stored.batches)
    if kept + 2 * len(update.batches) > limits.SHARE_STATE_BATCHES_MAX:
        kept = sum(batch.last_offset >= update.start_offset for batch in stored.batches)
    # Each new batch can split a stored one in two.
    if kept + 2 * len(update.batches) > limits.SHARE_STATE_BATCHES_MAX:
        message = f"A share partition has at most {limits.SHARE_STATE_BATCHES_MAX} state batches."
        raise KafkaError(ErrorCode.INVALID_REQUEST, message)


class Operation(Enum):
    """An operation, whose value is the name of the coordinator's method."""

    INITIALIZE = "initialize"
    READ = "read"
    WRITE = "write"
    DELETE = "delete"
    READ_SUMMARY = "read_summary"

    def run(
        self,
        coordinator: ShareCoordinator,
        key: SharePartitionKey,
        arguments: ShareState,
        respond: Respond,
    ) -> None:
        getattr(coordinator, self._value_)(key, arguments, respond)
