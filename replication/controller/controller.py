"""Controller election, the controller's event queue, and its administrative operations.

Every broker runs a ``Controller``, and the one that creates ``/controller`` becomes the active
controller. Watch notifications, broker responses and admin requests are events on one queue,
processed one at a time. Failures go first.

Any broker may create topics, add partitions and mark topics for deletion, by writing to the store.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from random import Random
from typing import Any, Final

from kavka.config.broker import BrokerConfig
from kavka.config.limits import PARTITIONS_PER_TOPIC_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.active import ActiveController, OpenChannel
from kavka.replication.controller.event_handlers import EventHandlers
from kavka.replication.controller.event_queue import ControllerMoved, Event, EventQueue, run_event
from kavka.replication.controller.leadership import ReportUnclean
from kavka.replication.controller.operations import (
    CreatedTopic,
    ElectionType,
    MutationQuotaCheck,
    NewPartitions,
    NewTopic,
    Outcome,
    Reassignment,
    store_failure,
    store_timeout,
)
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.controller.partition_cap import PartitionCap
from kavka.replication.controller.topic_admin import (
    Obstacle,
    PlannedTopic,
    TopicAdmin,
    too_many_partitions,
)
from kavka.replication.membership import known_brokers
from kavka.replication.metadata import MetadataCache, is_same_topic
from kavka.replication.store.base import (
    BadVersion,
    Check,
    Create,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    SessionEvent,
    SessionExpired,
    SetData,
    StoreClosed,
    StoreError,
    WatchEvent,
)
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import Registration
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.signal import Signal
from kavka.runtime.supervision import start_essential
from kavka.runtime.time_slicing import iterate_timed
from kavka.runtime.tracebacks import without_frames

logger = get_logger("kavka.controller")


_EVENTS_AT_ONCE: Final = 20
_DELETION_SHARE: Final = 0.8  # of a creation's timeout; the rest is left for creating its topics

RETRY_S: Final = 1.0  # delay before a new controller election after a store failure


class Controller:
    """This broker's controller, whether active or standing by (Kafka's ``KafkaController``)."""

    def __init__(
        self,
        node_id: int,
        store: MetadataStore,
        metadata: MetadataCache,
        override_store: OverrideStore,
        config: BrokerConfig,
        clock: Clock,
        random: Random,
        open_channel: OpenChannel,
        id_on_disk: Callable[[str], bytes | None] = lambda topic: None,
        ignore_case: bool = False,
        remembers_deleted_epochs: bool = True,
        obstacle: Obstacle = lambda topic_partition, replicas: None,
    ) -> None:
        """Create the controller.

        ``open_channel(broker_id, registration)`` opens a channel to a broker. ``id_on_disk``
        returns the topic id stored in this broker's logs. For ``ignore_case``, see
        :class:`TopicAdmin`, and for ``remembers_deleted_epochs``, ``deleted_epochs.py``.
        """
        self._node_id = node_id
        self._store = store
        self._metadata = metadata
        self._override_store = override_store
        self._config = config
        self._clock = clock
        self._random = random
        self._open_channel = open_channel
        self._id_on_disk = id_on_disk
        self._remembers_deleted_epochs = remembers_deleted_epochs
        self._admin = TopicAdmin(store, metadata, config, random, ignore_case, obstacle)
        self._active: ActiveController | None = None
        self._handlers: EventHandlers | None = None
        self._events = EventQueue()
        self._event_done = Signal()  # fires after every event
        self._task: asyncio.Task[None] | None = None
        self._unclean_elections = 0  # in earlier controller epochs
        self.on_unclean_election: ReportUnclean | None = None
        """Callback for partitions whose new leader may lack records. Set it before ``start``."""
        self._losses = 0  # counts the events that may have taken /controller from this broker
        self._registered = True  # the broker is registered in the current session
        store.on_session_event(self._on_session)

    @property
    def active(self) -> bool:
        """Whether this broker is the active controller."""
        return self._active is not None

    @property
    def epoch(self) -> int:
        """The controller epoch, or -1 if this broker is not the active controller."""
        return self._active.epoch if self._active is not None else -1

    @property
    def unclean_elections(self) -> int:
        """The number of unclean leader elections that this broker has performed."""
        now = self._active.unclean_elections if self._active is not None else 0
        return self._unclean_elections + now

    @property
    def partition_cap(self) -> PartitionCap:
        """The object that enforces the maximum number of partitions for this instance's size."""
        return self._admin.partition_cap

    # -- controller election ------------------------------------------------------------------

    async def start(self) -> None:
        """Take part in the controller election. The broker must be registered.

        Return once this broker is the controller and has loaded all partitions, or once another
        broker turns out to be the controller. Also return if the first attempt fails with a write
        conflict or an expired store session; the election is then retried in the background. Other
        store failures raise StoreError.
        """
        assert self._task is None, "the controller has already been started"
        self._task = start_essential(self._work())
        self._registered = True
        try:
            await self._run_as_event(self._elect)
        except StoreClosed:
            raise
        except ControllerMoved, BadVersion, NodeExists, NoNode, SessionExpired:
            return

    def rejoin_election(self) -> None:
        """Take part in the controller election again.

        Call this when the broker has registered again, or is no longer isolated.
        """
        self._registered = True
        self._enqueue(self._elect)

    async def wait_for_responses(self) -> None:
        """Wait until all brokers have responded to the requests sent so far."""
        if self._active is not None:
            await self._active.wait_for_responses()

    async def wait_for_broker(self, broker_id: int, seconds: float) -> None:
        """Wait until a broker has responded to the requests sent so far, or time is up."""
        if self._active is not None and broker_id in self._active.channels:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._active.channels[broker_id].settled()

    async def stop(self) -> None:
        """Resign as controller and stop processing events.

        The ``/controller`` znode is not deleted here. It disappears when the store session ends.
        """
        self._resign()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _work(self) -> None:
        while True:
            event = await self._events.get()
            try:
                await run_event(event)
            except ControllerMoved as moved:
                logger.warning("Resigned as controller reason=%s", moved)
                self._resign()
                self._enqueue(self._elect)
            except StoreError as error:
                if self._active is not None:
                    logger.error(
                        "Resigned as controller after a metadata store failure error=%s", error
                    )
                self._resign()
                asyncio.get_running_loop().call_later(RETRY_S, self._enqueue, self._elect)
            self._event_done.fire()
            if (len(self._events) + 1) % _EVENTS_AT_ONCE == 0:
                await asyncio.sleep(0)  # get() does not yield while events are waiting

    def _enqueue(self, event: Event) -> None:
        self._events.put(event)

    async def _run_as_event[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run ``operation`` on the event queue, and return its result or raise its exception.

        The operation is skipped if the caller is cancelled while the operation is still queued.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def event() -> None:
            if future.cancelled():
                return
            try:
                result = await operation()
            except BaseException as error:
                if not future.done():
                    future.set_exception(error)
                if not isinstance(error, KafkaError):
                    raise  # the event queue handles controller and store failures
            else:
                if not future.done():
                    future.set_result(result)

        self._enqueue(event)
        return await future

    async def _elect(self) -> None:
        """Make this broker the controller, unless another broker already is."""
        while self._active is None and self._registered:
            losses = self._losses
            try:
                epoch_data, epoch_stat = await self._store.get(znodes.CONTROLLER_EPOCH)
            except NoNode:
                with contextlib.suppress(NodeExists):
                    await self._store.create(znodes.CONTROLLER_EPOCH, b"0")
                continue
            epoch, epoch_version = int(epoch_data), epoch_stat.version
            stat = await self._store.exists(znodes.CONTROLLER, self._on_controller)
            if stat is None:
                if not await self._run_for_controller(epoch + 1, epoch_version):
                    return
                continue
            if stat.ephemeral_owner != self._store.session_id:
                logger.info("Another broker is the controller")
                return
            if losses != self._losses:
                continue  # /controller may have been lost since it was read
            # This session owns /controller, and already owned it when the epoch was read. The epoch
            # therefore belongs to this broker, even if an eviction deletes /controller right now.
            self._active = ActiveController(
                self._node_id,
                epoch,
                epoch_version,
                self._store,
                self._override_store,
                self._config,
                self._clock,
                self._random,
                self._open_channel,
                self._events,
                self._known_topic_id,
                self._remembers_deleted_epochs,
            )
            self._handlers = EventHandlers(self._active)
            self._handlers.leadership.on_unclean_election = self.on_unclean_election
            await self._handlers.on_elected()

    async def _run_for_controller(self, epoch: int, previous_version: int) -> bool:
        """Try to become the controller for ``epoch`` by creating ``/controller``.

        Another broker may win the election. Return False without trying if this broker has been
        evicted and has not registered again, or is isolated.
        """
        path = znodes.broker_path(self._node_id)
        registered = await self._store.exists(path)
        if registered is None or registered.ephemeral_owner != self._store.session_id:
            return False
        if await self._store.exists(f"{znodes.ISOLATED}/{self._node_id}") is not None:
            return False
        body = znodes.encode_controller(self._node_id, self._clock.wall_ms())
        with contextlib.suppress(MultiFailed):
            await self._store.multi(
                [
                    Check(path, registered.version),
                    Create(znodes.CONTROLLER, body, ephemeral=True),
                    SetData(znodes.CONTROLLER_EPOCH, str(epoch).encode(), previous_version),
                ]
            )
        return True

    def _known_topic_id(self, topic: str) -> bytes | None:
        known = self._metadata.topic_id(topic)
        return known if known not in (None, ZERO_UUID) else self._id_on_disk(topic)

    def _resign(self) -> None:
        if self._active is not None:
            self._active.end()
        self._unclean_elections = self.unclean_elections
        self._active = self._handlers = None

    def _on_controller(self, event: WatchEvent) -> None:
        # An evicted controller keeps its ZooKeeper session, so no session expiry makes it resign.
        # Resign at once instead of queueing an event. Otherwise the event in progress could send
        # requests to a newly started broker, which would accept the old controller epoch.
        self._losses += 1
        if self._active is not None:
            logger.warning("Resigned as controller reason=/controller was deleted or replaced")
            self._resign()
        self._enqueue(self._elect)

    def _on_session(self, event: SessionEvent) -> None:
        if event is SessionEvent.EXPIRED:
            self._losses += 1
            self._registered = False
            self._resign()

    async def _as_controller[T](self, operation: Callable[[EventHandlers], Awaitable[T]]) -> T:
        """Run ``operation`` as an event of the active controller.

        Raises KafkaError NOT_CONTROLLER if this broker is not the controller, or resigns before the
        operation completes.
        """

        async def if_active() -> T:
            if self._handlers is None:
                raise _not_controller()
            return await operation(self._handlers)

        try:
            return await self._run_as_event(if_active)
        except ControllerMoved, SessionExpired, BadVersion, NodeExists, NoNode:
            # After an unresolved conflict, the controller loads its state again, and clients retry.
            raise _not_controller() from None
        except StoreError as error:
            raise store_failure(error) from None

    # -- brokers ------------------------------------------------------------------------------

    async def known_brokers(self) -> dict[int, Registration]:
        """Return the last registration of each broker, including brokers that are down.

        Raises KafkaError.
        """
        return await _from_store(known_brokers.read(SessionRetryingStore(self._store)))

    async def unregister_broker(self, broker_id: int) -> None:
        """Unregister a broker that is down. Any broker may do this. Raises KafkaError."""
        await _from_store(known_brokers.unregister(SessionRetryingStore(self._store), broker_id))

    def _shutting_down(self) -> Collection[int]:
        return () if self._active is None else self._active.cluster.shutting_down

    # -- topics -------------------------------------------------------------------------------

    async def create_topics(
        self,
        topics: Sequence[NewTopic],
        *,
        timeout_ms: int,
        validate_only: bool = False,
        permit: MutationQuotaCheck | None = None,
    ) -> list[CreatedTopic]:
        """Create topics, and wait until each partition has a leader in the metadata cache.

        This method works on any broker. The active controller, which serves CreateTopics requests,
        first waits for the deletion of any namesake. If a topic still lacks leaders after
        ``timeout_ms``, its result has the error REQUEST_TIMED_OUT, but the topic is created all the
        same. If ``timeout_ms`` is not positive, REQUEST_TIMED_OUT is returned without waiting.
        """
        if not topics:  # a request that is denied altogether must cause no sync
            return []
        results: dict[str, CreatedTopic] = {}
        planned: list[PlannedTopic] = []
        remaining = PARTITIONS_PER_TOPIC_MAX
        began = self._clock.monotonic()
        deletion_seconds = _DELETION_SHARE * timeout_ms / 1000
        await self._wait_for_deletions([topic.name for topic in topics], deletion_seconds)
        try:
            brokers = await _from_store(self._admin.candidates(self._shutting_down()), timeout_ms)
        except KafkaError as error:
            return [CreatedTopic(topic.name, without_frames(error)) for topic in topics]
        missing_keys = await self._admin.missing_keys(topics)
        async for topic in iterate_timed(topics, self._clock.monotonic):
            try:
                plan = self._admin.plan(topic, brokers, missing_keys)
                remaining -= len(plan.node.partitions)
                if remaining < 0:
                    plan.cancel()
                    raise too_many_partitions()
                if permit is not None and not validate_only:
                    plan.check_quota(permit)
            except KafkaError as error:
                results[topic.name] = CreatedTopic(topic.name, without_frames(error))
            else:
                results[topic.name] = plan.created()
                planned.append(plan)
        if validate_only:
            for plan in planned:
                plan.cancel()
        else:
            names = [plan.name for plan in planned]
            outcomes = await _write_outcomes(self._admin.create(planned), names, timeout_ms)
            made = {plan.name: plan for plan in planned if outcomes[plan.name] is None}
            await self._wait_for_leaders(
                {name: plan.node.partitions for name, plan in made.items()},
                self._time_left(began, timeout_ms),
            )
            for plan in planned:
                late = self._timeout_error(plan.name, plan.node.partitions, timeout_ms)
                results[plan.name] = plan.created(outcomes[plan.name] or late)
        return [results[topic.name] for topic in topics]

    async def _wait_for_deletions(self, names: Sequence[str], timeout: float) -> None:
        def have_ended() -> bool:
            return self._handlers is None or not any(map(self._handlers.may_soon_free, names))

        await self._event_done.until(have_ended, timeout)

    async def create_partitions(
        self,
        topics: Sequence[NewPartitions],
        *,
        timeout_ms: int,
        validate_only: bool = False,
        permit: MutationQuotaCheck | None = None,
    ) -> dict[str, Outcome]:
        """Add partitions and wait until each has a leader in the metadata cache."""
        began = self._clock.monotonic()
        extending = self._admin.extend(
            topics,
            self._metadata.topics,
            shutting_down=self._shutting_down(),
            validate_only=validate_only,
            permit=permit,
        )
        names = [topic.topic for topic in topics]
        outcomes = await self._change_topics(extending, names, timeout_ms)
        if validate_only:
            return outcomes
        done = {
            topic.topic: dict.fromkeys(range(topic.total), ())
            for topic in topics
            if outcomes[topic.topic] is None
        }
        await self._wait_for_leaders(done, self._time_left(began, timeout_ms))
        for name, partitions in done.items():
            outcomes[name] = self._timeout_error(name, partitions, timeout_ms)
        return outcomes

    async def _change_topics(
        self,
        writing: Coroutine[Any, Any, dict[str, Outcome]],
        names: Sequence[str],
        timeout_ms: int,
    ) -> dict[str, Outcome]:
        """Work like ``_write_outcomes``, for topics that must exist.

        A controller that turns out to be deposed may not know the topics that its successor has
        created. It gives NOT_CONTROLLER for an unknown topic, so that the client asks again.
        """
        was_active, losses = self.active, self._losses
        outcomes = await _write_outcomes(writing, names, timeout_ms)
        if was_active and self._losses != losses:
            for name, error in outcomes.items():
                if error is not None and error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    outcomes[name] = _not_controller()
        return outcomes

    def _time_left(self, began: float, timeout_ms: int) -> float:
        """Return the seconds left of a request's timeout."""
        return timeout_ms / 1000 - (self._clock.monotonic() - began)

    async def _wait_for_leaders(
        self, topics: Mapping[str, Mapping[int, object]], timeout: float
    ) -> None:
        def all_led() -> bool:
            return all(self._metadata.has_leaders(name, topics[name]) for name in topics)

        await self._metadata.wait_until(all_led, timeout)

    def _timeout_error(
        self, name: str, partitions: Mapping[int, object], timeout_ms: int
    ) -> Outcome:
        if timeout_ms > 0 and self._metadata.has_leaders(name, partitions):
            return None
        return KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The request timed out.")

    async def delete_topics(self, names: Sequence[str], *, timeout_ms: int) -> dict[str, Outcome]:
        """Delete topics, and wait until they are gone or only replicas on dead brokers remain.

        Return each topic's error, or None for success. A topic that still exists after
        ``timeout_ms`` gets REQUEST_TIMED_OUT, but its deletion continues. If ``timeout_ms`` is not
        positive, REQUEST_TIMED_OUT is returned without waiting.
        """
        began = self._clock.monotonic()
        ids = {name: self._metadata.topic_id(name) for name in names}
        marking = self._admin.mark_for_deletion(names, self._metadata.topics)
        outcomes = await self._change_topics(marking, names, timeout_ms)
        marked = [name for name in names if outcomes[name] is None]
        await self._event_done.until(
            lambda: all(self._is_gone(name, ids[name]) for name in marked),
            self._time_left(began, timeout_ms),
        )
        for name in marked:
            if timeout_ms <= 0 or not self._is_gone(name, ids[name]):
                outcomes[name] = KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The request timed out.")
        return outcomes

    def _is_gone(self, topic: str, topic_id: bytes | None) -> bool:
        if (listed := self._metadata.topic_id(topic)) is not None:
            # Another client may have created the topic again already.
            return topic_id is not None and not is_same_topic(listed, topic_id)
        handlers = self._handlers
        return (
            handlers is None
            or topic not in handlers.cluster.topics
            or handlers.deletion.blocked(topic)
        )

    async def alter_configs(
        self, entity_type: znodes.EntityType, name: str, overrides: Mapping[str, str]
    ) -> None:
        """Replace the overrides of a topic, broker, user or client; see ``OverrideStore.alter``.

        Raises KafkaError when the store fails.
        """
        await _from_store(self._override_store.alter(entity_type, name, overrides))

    # -- partitions ---------------------------------------------------------------------------

    async def elect_leaders(
        self,
        election: ElectionType,
        partitions: Sequence[TopicPartition] | None,
        *,
        timeout_ms: int,
    ) -> dict[TopicPartition, Outcome]:
        """Run a leader election, and wait until the metadata cache shows the new leaders.

        ``partitions=None`` means all partitions. Raises KafkaError: NOT_CONTROLLER, or
        REQUEST_TIMED_OUT if the store is unreachable.
        """
        began = self._clock.monotonic()
        leaders: dict[TopicPartition, int] = {}
        offline: set[TopicPartition] = set()
        if election is ElectionType.UNCLEAN:
            if self._handlers is None or not self._handlers.has_loaded:
                raise _not_controller()  # it cannot tell yet where the operator accepts a loss
            offline = self._handlers.offline(partitions)

        async def elect(handlers: EventHandlers) -> dict[TopicPartition, Outcome]:
            outcomes = dict(await handlers.elect(election, partitions, offline))
            for tp, error in outcomes.items():
                if error is None:
                    leaders[tp] = handlers.cluster.get(tp).leader
            return outcomes

        def shown(tp: TopicPartition) -> bool:
            state = self._metadata.partition(tp.topic, tp.partition)
            return state is not None and state.leader == leaders[tp]

        async with store_timeout(timeout_ms):
            outcomes = await self._as_controller(elect)
        await self._metadata.wait_until(
            lambda: all(map(shown, leaders)), self._time_left(began, timeout_ms)
        )
        for tp in leaders:
            if not shown(tp):
                outcomes[tp] = KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The request timed out.")
        return outcomes

    async def alter_reassignments(
        self,
        targets: Mapping[TopicPartition, Sequence[int] | None],
        *,
        timeout_ms: int = 0,
        keep_factor: bool = False,
    ) -> dict[TopicPartition, Outcome]:
        """Start reassigning each partition in ``targets`` to the given replicas.

        A value of None cancels the partition's reassignment instead. With ``keep_factor``, a
        reassignment that would change the replication factor is rejected. Return each partition's
        error, or None for success.

        Raises KafkaError: NOT_CONTROLLER, or REQUEST_TIMED_OUT if the store is unreachable.
        """
        async with store_timeout(timeout_ms):
            return await self._as_controller(
                lambda handlers: handlers.reassignments.alter(targets, keep_factor=keep_factor)
            )

    async def list_reassignments(
        self, partitions: Sequence[TopicPartition] | None, *, timeout_ms: int = 0
    ) -> list[Reassignment]:
        """Return the reassignments in progress for these partitions, or for all if None.

        Raises KafkaError: NOT_CONTROLLER, or REQUEST_TIMED_OUT if the store is unreachable.
        """

        async def reassignments(handlers: EventHandlers) -> list[Reassignment]:
            return handlers.reassignments.in_progress(partitions)

        async with store_timeout(timeout_ms):
            return await self._as_controller(reassignments)

    def cached_reassignments(
        self, partitions: Sequence[TopicPartition] | None
    ) -> list[Reassignment]:
        """Return the reassignments in progress without waiting for queued events.

        Raises KafkaError NOT_CONTROLLER.
        """
        if self._handlers is None:
            raise _not_controller()
        return self._handlers.reassignments.in_progress(partitions)

    def invalid_topics(self) -> list[str]:
        """Return the topics whose znodes are invalid. Only the active controller knows any."""
        return [] if self._handlers is None else sorted(self._handlers.invalid_topics)

    async def controlled_shutdown(self, broker_id: int, broker_epoch: int) -> list[TopicPartition]:
        """Move leadership away from a broker that is shutting down.

        Return the replicated partitions that the broker still leads afterwards. Raises KafkaError:
        NOT_CONTROLLER, STALE_BROKER_EPOCH, BROKER_NOT_AVAILABLE (unknown id).
        """
        return await self._as_controller(
            lambda handlers: handlers.shut_down_broker(broker_id, broker_epoch)
        )


async def _from_store[T](operation: Coroutine[Any, Any, T], timeout_ms: int = 0) -> T:
    """Await a store operation. Raises KafkaError if the store fails or is unreachable."""
    try:
        async with store_timeout(timeout_ms):
            return await operation
    except StoreError as error:
        raise store_failure(error) from None
    finally:
        operation.close()  # it has not begun if the request's precondition has failed


async def _write_outcomes(
    writing: Coroutine[Any, Any, dict[str, Outcome]], names: Sequence[str], timeout_ms: int
) -> dict[str, Outcome]:
    """Await ``writing``, which writes to the metadata store and returns an outcome per topic.

    Return those outcomes. If the store fails or times out, return that error as the outcome of
    every topic in ``names``.
    """
    if not names:  # a request that is denied altogether must cause no sync
        writing.close()
        return {}
    try:
        return await _from_store(writing, timeout_ms)
    except KafkaError as error:
        return dict.fromkeys(names, without_frames(error))


def _not_controller() -> KafkaError:
    return KafkaError(
        ErrorCode.NOT_CONTROLLER, "This is not the correct controller for this cluster."
    )
