"""The active controller for one controller epoch: its state, store writes and broker channels.

Every write checks ``/controller_epoch`` in the same transaction. This fences a controller that has
been replaced without noticing: its next write fails with ``ControllerMoved``, and it discards all
of its state.
"""

import asyncio
from asyncio import Future
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from random import Random
from typing import Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.config.min_isr import MIN_ISR, effective_min_isr
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication import deleted_epochs, znodes
from kavka.replication.controller.channels import BrokerChannel, ControlRequest, ControlResponse
from kavka.replication.controller.context import NO_STATE, ControllerContext, ControllerPartition
from kavka.replication.controller.elections import ElectionResult
from kavka.replication.controller.event_queue import ControllerMoved, Event, EventQueue
from kavka.replication.controller.operations import Outcome
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.controller.pacing import Pacer
from kavka.replication.controller.request_batch import OnResponse, RequestBatch
from kavka.replication.metadata import is_same_topic
from kavka.replication.partitions.isr import next_elr
from kavka.replication.store.base import (
    BadVersion,
    Check,
    Create,
    Delete,
    MetadataStore,
    MultiFailed,
    MultiResult,
    NodeExists,
    NoNode,
    NotEmpty,
    Operation,
    SetData,
    StoreError,
    TooLarge,
    is_applied,
    read_stats,
)
from kavka.replication.store.sizes import pack, split
from kavka.replication.znodes import BadNode, Registration, StateNode
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import gather_in_batches, iterate_in_slices, map_in_batches
from kavka.runtime.tracebacks import without_frames

logger = get_logger("kavka.controller")

OpenChannel = Callable[[int, Registration], BrokerChannel]
Decision = Callable[[TopicPartition, ControllerPartition], ElectionResult | None]
"""A function that returns a partition's next leader and ISR, or None for no change.

It may raise KafkaError.
"""


PARTITIONS_PER_BATCH: Final = 50
"""The number of partitions to process before yielding to the event loop.

A transaction that writes this many partition states fits within the lowest allowed
``zookeeper.max.request.bytes``.
"""


class ActiveController:
    """The controller's state, from the moment this broker is elected until it resigns.

    The controller's requests to brokers carry the controller epoch ``epoch``, so that brokers can
    reject the requests once a newer controller exists.
    """

    def __init__(
        self,
        node_id: int,
        epoch: int,
        epoch_version: int,
        store: MetadataStore,
        override_store: OverrideStore,
        config: BrokerConfig,
        clock: Clock,
        random: Random,
        open_channel: OpenChannel,
        events: EventQueue,
        known_topic_id: Callable[[str], bytes | None],
        remembers_deleted_epochs: bool,
    ) -> None:
        self.node_id = node_id
        self.epoch = epoch
        self.store = store
        self.override_store = override_store
        self.config = config
        self.clock = clock
        self.random = random
        self.known_topic_id = known_topic_id
        """A function that returns the id that this broker remembers for a topic name.

        It is needed when the topic's znode was written without an id, as old tools do.
        """
        self.remembers_deleted_epochs = remembers_deleted_epochs
        self.cluster = ControllerContext()
        self.channels: dict[int, BrokerChannel] = {}
        self.pacer = Pacer(events, self.channels)
        self.resigned = False
        self.unclean_elections = 0  # elections of a leader that may lack acknowledged records
        self._cancel_timer: Callable[[], None] | None = None
        self._epoch_check = Check(znodes.CONTROLLER_EPOCH, epoch_version)
        self._open_channel = open_channel
        self._events = events

    def enqueue(self, event: Event, *, urgent: bool = False) -> None:
        """Add an event to the controller's queue. For ``urgent``, see :class:`EventQueue`.

        The event is skipped if the controller resigns before the event's turn comes.
        """

        async def if_active() -> None:
            if not self.resigned:
                await event()

        if not self.resigned:
            self._events.put(if_active, urgent=urgent)

    def end(self) -> None:
        """Resign: cancel the timer and close all broker channels."""
        self.resigned = True
        if self._cancel_timer is not None:
            self._cancel_timer()
        for channel in self.channels.values():
            channel.close()
        self.channels.clear()

    def cancel_on_resign(self, cancel_timer: Callable[[], None]) -> None:
        """Register the function that cancels the controller's only timer.

        The function is called when the controller resigns.
        """
        self._cancel_timer = cancel_timer

    async def wait_for_responses(self) -> None:
        """Wait until all brokers have responded to the requests sent so far."""
        channels = list(self.channels.values())
        await asyncio.gather(*(channel.settled() for channel in channels))

    # -- requests to brokers ------------------------------------------------------------------

    def open_channel(self, broker_id: int, registration: Registration) -> None:
        """Open a channel to a broker, replacing any existing channel to that broker.

        Raises ControllerMoved if this controller has resigned. Brokers normally reject a former
        controller by its old controller epoch. But a broker that has just started has not seen the
        newer epoch yet, and would accept this controller's stale state.
        """
        self._require_active()
        self.close_channel(broker_id)
        self.channels[broker_id] = self._open_channel(broker_id, registration)

    def close_channel(self, broker_id: int) -> None:
        channel = self.channels.pop(broker_id, None)
        if channel is not None:
            channel.close()

    def batch(self) -> RequestBatch:
        """Return an empty request batch for this controller epoch."""
        listener = self.config.inter_broker_listener
        return RequestBatch(self.cluster, self.node_id, self.epoch, listener)

    async def send(self, batch: RequestBatch, on_response: OnResponse) -> None:
        """Send a batch of requests to the brokers, and pass each response to ``on_response``.

        Responses that arrive after this controller has resigned are ignored.
        """

        def responded(broker_id: int, request: ControlRequest, response: ControlResponse) -> None:
            if not self.resigned:
                self.pacer.responded(broker_id)
                on_response(broker_id, request, response)

        await batch.send(self.channels, responded)

    # -- writing ------------------------------------------------------------------------------

    async def write(self, operations: Sequence[Operation]) -> None:
        """Apply store operations in one transaction, which fails if a newer controller exists.

        If the store's response is lost, the transaction is resent, and may then conflict with the
        writes of its own first attempt. A conflict therefore counts as success if the store already
        contains the writes.

        Raises ControllerMoved, or the StoreError of the failed operation.
        """
        self._require_active()
        try:
            await self.store.multi([self._epoch_check, *operations])
        except MultiFailed as failure:
            error = self._explain(failure)
            conflict = isinstance(error, BadVersion | NodeExists | NoNode)
            if not conflict or not await is_applied(self.store, operations):
                raise error from None

    async def write_in_parts(self, operations: Sequence[Operation]) -> None:
        """Apply any number of operations in order, split into transactions by size.

        This controller may fail between two transactions, so order the operations such that the
        next controller can resume from any point. Raises the same errors as ``write``.
        """
        for part in split(operations):
            await self.write(part)

    def _require_active(self) -> None:
        if self.resigned:  # the session that guaranteed a single controller may have ended
            raise ControllerMoved("the controller has resigned")

    def _explain(self, failure: MultiFailed) -> Exception:
        if failure.index == 0:
            return ControllerMoved(f"the controller epoch is no longer {self.epoch}")
        return failure.error

    async def decide(
        self,
        partitions: Iterable[TopicPartition],
        decision: Decision,
        before_writing: Callable[[], Awaitable[None]],
    ) -> dict[TopicPartition, Outcome]:
        """Call ``decision`` for each partition, and store the leader and ISR that it returns.

        Return each partition's outcome: the KafkaError that ``decision`` raised, or None. Every
        write bumps the leader epoch. ``before_writing`` runs between decisions and their writes.

        The controller's copy of a partition's state may be outdated, because leaders change the ISR
        in the store and report the change with a delay. So after a version conflict, the state is
        reread and ``decision`` is called again. If ``decision`` returns no change or raises, it
        also gets one more try with a freshly read state.
        """
        outcomes: dict[TopicPartition, Outcome] = {}
        remaining = list(partitions)
        minimum_of = await self._elr_minimums({tp.topic for tp in remaining})
        new_topics = {tp.topic for tp in remaining if self.cluster.get(tp).state is None}
        namesakes = await deleted_epochs.read(self.store, new_topics)
        reread: set[TopicPartition] = set()
        while remaining:
            writes: list[_StateWrite] = []
            again: list[TopicPartition] = []
            async for tp in iterate_in_slices(remaining, PARTITIONS_PER_BATCH):
                partition = self.cluster.get(tp)
                outcomes[tp] = choice = None
                try:
                    choice = decision(tp, partition)
                except KafkaError as error:
                    outcomes[tp] = without_frames(error)
                if choice is not None:
                    state = _next_state(partition, choice, minimum_of[tp.topic], self.epoch)
                    if partition.state is None:
                        first = self.cluster.first_leader_epoch(tp, namesakes.get(tp.topic, -1))
                        state = state._replace(leader_epoch=first)
                    writes.append(_StateWrite(tp, partition, state))
                elif tp not in reread:
                    again.append(tp)
            self._require_active()
            await before_writing()
            for tp, conflict in (await self._write_states(writes, bool(reread))).items():
                if isinstance(conflict, NoNode):
                    outcomes[tp] = KafkaError(
                        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The topic has been deleted."
                    )
                else:
                    again.append(tp)
            await self._read_again(again)
            reread.update(again)
            remaining = again
        return outcomes

    async def _write_states(
        self, writes: Sequence["_StateWrite"], are_reread: bool
    ) -> dict[TopicPartition, StoreError]:
        """Write partition states to the store; return the error of each write that had a conflict.

        Many states are written per transaction, which is much cheaper than one transaction each. If
        such a transaction conflicts, its states are retried one by one. But until they
        ``are_reread``, a version conflict counts for all of them: many are often outdated together.
        """
        self._require_active()
        conflicts: dict[TopicPartition, StoreError] = {}
        failures: list[BaseException] = []
        new_topics = {write.tp.topic for write in writes if write.partition.state is None}
        # Sent before any is awaited, so that they share disk syncs.
        parents = [
            self.store.create(znodes.partitions_path(topic))
            async for topic in iterate_in_slices(sorted(new_topics), PARTITIONS_PER_BATCH)
        ]
        for size in (PARTITIONS_PER_BATCH, 1):
            groups = [writes[start : start + size] for start in range(0, len(writes), size)]
            futures = [self._write_batch(group) async for group in iterate_in_slices(groups, 1)]
            for made in await asyncio.gather(*parents, return_exceptions=True):
                if isinstance(made, BaseException) and not isinstance(made, NodeExists | NoNode):
                    failures.append(made)
            results = await asyncio.gather(*futures, return_exceptions=True)
            writes = []
            for group, result in zip(groups, results, strict=True):
                if isinstance(result, MultiFailed):
                    error = self._explain(result)
                    if not isinstance(error, BadVersion | NodeExists | NoNode):
                        failures.append(error)
                    elif isinstance(error, BadVersion) and not are_reread:
                        conflicts.update((write.tp, error) for write in group)
                    elif len(group) > 1:
                        writes += group
                    else:
                        conflicts[group[0].tp] = error
                elif isinstance(result, BaseException):
                    failures.append(result)
                else:
                    for _, partition, state in group:
                        partition.state = state
                        partition.zk_version += 1  # from NO_STATE to 0 for a new one
                        partition.has_node = True
            for failure in failures:
                if isinstance(failure, ControllerMoved):
                    raise failure
            if failures:
                raise failures[0]
        return conflicts

    def _write_batch(self, writes: Sequence["_StateWrite"]) -> "Future[list[MultiResult]]":
        operations: list[Operation] = [self._epoch_check]
        for write in writes:
            operations += write.operations()
        return self.store.multi(operations)

    async def _read_again(self, partitions: Sequence[TopicPartition]) -> None:
        """Reread these partitions' states from the store.

        Raises ControllerMoved if any of the states was written by a newer controller.
        """
        await self.read_states(partitions)
        for tp in partitions:
            state = self.cluster.get(tp).state
            if state is not None and state.controller_epoch > self.epoch:
                raise ControllerMoved(
                    f"partition {tp} was written by the controller of epoch "
                    f"{state.controller_epoch}, this one has {self.epoch}"
                )

    async def read_states(self, partitions: Sequence[TopicPartition]) -> None:
        """Load partition states from the store into the controller's memory.

        A partition without a state znode is new, and its state becomes None. If a state has not
        changed, the existing state object is kept, so callers can detect a change with ``is``.
        """
        results = await gather_in_batches(
            lambda tp: self.store.get(znodes.state_path(tp.topic, tp.partition)), partitions, 250
        )
        new: list[TopicPartition] = []
        async for tp, result in iterate_in_slices(
            zip(partitions, results, strict=True), PARTITIONS_PER_BATCH
        ):
            partition = self.cluster.get(tp)
            if isinstance(result, NoNode):
                partition.state, partition.zk_version = None, NO_STATE
                new.append(tp)
            elif isinstance(result, BaseException):
                raise result
            else:
                data, stat = result
                path = znodes.state_path(tp.topic, tp.partition)
                try:
                    state = znodes.decode_state(path, data)
                except BadNode as error:
                    # No replica is known to have every record. The partition stays leaderless until
                    # an operator repairs the znode or allows an unclean election.
                    logger.error(
                        "Found an invalid partition state partition=%s error=%s", tp, error
                    )
                    state = StateNode(NO_LEADER, 0, (), self.epoch)
                partition.has_node = True
                if (state, stat.version) != (partition.state, partition.zk_version):
                    partition.state, partition.zk_version = state, stat.version
        # Kafka creates the partition's znode before its state znode, so the first may exist alone.
        parents = await read_stats(self.store, [znodes.partition_path(*tp) for tp in new])
        for tp in new:
            self.cluster.get(tp).has_node = znodes.partition_path(*tp) in parents

    async def write_topics(
        self, names: Iterable[str], along: Mapping[str, Sequence[Operation]] = {}
    ) -> dict[str, TooLarge]:
        """Write topics' in-memory assignments to their znodes.

        ``along`` holds further operations by topic, which are applied in that topic's transaction.
        Return the error of each topic whose transaction was too large. Raises other StoreErrors.
        """
        writes: dict[str, list[Operation]] = {}
        async for name in iterate_in_slices(dict.fromkeys(names)):
            topic = self.cluster.topics[name]
            body = znodes.encode_topic(topic.node())
            update = SetData(znodes.topic_path(name), body, topic.node_version)
            writes[name] = [update, *along.get(name, ())]
        rejected: dict[str, TooLarge] = {}

        async def merge(name: str) -> None:
            try:
                await self._merge_topic(name, along.get(name, ()))
            except TooLarge as error:
                rejected[name] = error

        for part in pack(writes):
            try:
                await self.write([operation for name in part for operation in writes[name]])
            except TooLarge as error:
                rejected.update(dict.fromkeys(part, error))
            except BadVersion:
                await map_in_batches(merge, part)
            else:
                for name in part:
                    self.cluster.topics[name].node_version += 1
        return rejected

    async def _merge_topic(self, name: str, along: Sequence[Operation]) -> None:
        """Write a topic's assignment, and keep the partitions that another writer has added.

        The controller takes those partitions over, with the znode's version, when the topic's watch
        has its turn.
        """
        path = znodes.topic_path(name)
        own = self.cluster.topics[name].node()
        while True:
            data, stat = await self.store.get(path)
            try:
                stored = znodes.decode_topic(path, data)
            except BadNode as error:
                raise ControllerMoved(str(error)) from None
            if not is_same_topic(stored.topic_id, own.topic_id):
                raise ControllerMoved(f"topic {name} was replaced in the metadata store")
            merged = own._replace(partitions={**stored.partitions, **own.partitions})
            if merged == stored:
                return  # written by an attempt whose response was lost
            with suppress(BadVersion):
                await self.write([SetData(path, znodes.encode_topic(merged), stat.version), *along])
                return

    async def delete_trees(self, paths: Sequence[str], last: Sequence[str] = ()) -> None:
        """Delete those of ``paths`` and then of ``last`` that exist, with all their descendants.

        Name the expected descendants too, because looking for them takes a request per parent.
        Once the final path of ``last`` is gone, other writers may create the other paths again.
        """
        while True:
            with suppress(NoNode, NotEmpty):
                await self._delete_existing(paths, last)
                return
            if last and await self.store.exists(last[-1]) is None:
                return  # deleted by an attempt whose response was lost

    async def _delete_existing(self, paths: Sequence[str], last: Sequence[str]) -> None:
        level = await read_stats(self.store, [*paths, *last])
        found = set(level)
        while level:
            known = Counter(path.rpartition("/")[0] for path in found)
            parents = [path for path, stat in level.items() if stat.num_children > known[path]]
            listings = await gather_in_batches(self.store.children, parents)
            for error in listings:
                if isinstance(error, BaseException) and not isinstance(error, NoNode):
                    raise error
            children = {
                f"{parent}/{name}"
                for parent, names in zip(parents, listings, strict=True)
                if not isinstance(names, BaseException)  # already deleted
                for name in names
            }
            level = await read_stats(self.store, sorted(children - found))
            found.update(level)
        ordered = sorted(found.difference(last), reverse=True)  # children before their parent
        ordered += [path for path in last if path in found]
        await self.write_in_parts([Delete(path) for path in ordered])

    async def _elr_minimums(self, topics: Iterable[str]) -> dict[str, int | None]:
        """Return each topic's ``min.insync.replicas``, for computing the ELR.

        If the cluster may include Apache Kafka brokers, return 0 for every topic, which disables
        ELR. A Kafka broker does not tell the controller when it has lost records, so its replicas
        could stay eligible for leadership although they are incomplete.
        """
        if self.config.has_fixed_protocol:
            return dict.fromkeys(topics, 0)
        return await self.min_isrs(topics)

    async def min_isrs(self, topics: Iterable[str]) -> dict[str, int | None]:
        """Return each topic's ``min.insync.replicas``, or None where it is not set."""
        ids = {topic: self.cluster.topics[topic].topic_id for topic in topics}
        await self.override_store.load_topics(ids)
        default = self.config.get_optional_int(MIN_ISR)
        found: dict[str, int | None] = {}
        for topic in ids:
            text = self.override_store.topic_overrides(topic).get(MIN_ISR, "").strip()
            found[topic] = int(text) if text.isdecimal() else default
        return found

    async def unclean_topics(self, topics: Iterable[str]) -> set[str]:
        """Return those of ``topics`` that allow unclean leader election."""
        name = "unclean.leader.election.enable"
        default = self.config.get_bool(name)
        allowed: set[str] = set()
        names = list(topics)
        read = await asyncio.gather(*(self.override_store.read("topics", topic) for topic in names))
        for topic, overrides in zip(names, read, strict=True):
            if name in overrides:
                if overrides[name].strip().lower() == "true":
                    allowed.add(topic)
            elif default:
                allowed.add(topic)
        return allowed


def _next_state(
    partition: ControllerPartition,
    choice: ElectionResult,
    min_isr: int | None,
    controller_epoch: int,
) -> StateNode:
    """Return the partition state to write for an election result."""
    before = partition.state
    if before is None:
        return StateNode(choice.leader, 0, choice.isr, controller_epoch)
    if before.last_known and choice.leader == NO_LEADER:
        epoch = before.leader_epoch + 1
        return before._replace(leader_epoch=epoch, controller_epoch=controller_epoch)
    complete: tuple[int, ...] = ()
    if choice.leader == NO_LEADER or choice.leader in before.complete:  # a clean election
        complete = tuple(
            replica
            for replica in before.complete
            if replica in partition.replicas and replica not in choice.barred
        )
    minimum = effective_min_isr(min_isr, len(partition.origin))
    # Only a leader clears the ELR, and waits for its members until then. The leader that is chosen
    # here may be dead already.
    kept = tuple(r for r in before.eligible if r in complete and r not in choice.isr)
    eligible = next_elr(choice.isr, complete, minimum) or kept
    epoch = before.leader_epoch + (0 if choice.keeps_epoch else 1)
    losses = choice.losses or before.losses
    return StateNode(choice.leader, epoch, choice.isr, controller_epoch, eligible, losses=losses)


class _StateWrite(NamedTuple):
    """A pending write of a partition's next state."""

    tp: TopicPartition
    partition: ControllerPartition
    state: StateNode

    def operations(self) -> list[Operation]:
        path = znodes.state_path(self.tp.topic, self.tp.partition)
        body = znodes.encode_state(self.state)
        if self.partition.state is not None:
            return [SetData(path, body, self.partition.zk_version)]
        create = Create(path, body)
        if self.partition.has_node:
            return [create]
        return [Create(znodes.partition_path(self.tp.topic, self.tp.partition)), create]
