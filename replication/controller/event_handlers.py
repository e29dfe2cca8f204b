"""The controller's event handlers: failover, broker and topic changes, and admin requests.

Events run one at a time, except that failures are handled between the parts of long work
(``pacing.py``). Each handler reads the store to find out what has changed, so spurious and
duplicate events are harmless.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence, Set
from functools import partial
from itertools import chain

from kavka.protocol.errors import ErrorCode, KafkaError, error_name
from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrRequest, LeaderAndIsrResponse
from kavka.protocol.messages.k05_stop_replica import StopReplicaRequest, StopReplicaResponse
from kavka.protocol.messages.k06_update_metadata import UpdateMetadataRequest
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.admin_znodes import AdminZNodes
from kavka.replication.controller.channels import ControlRequest, ControlResponse
from kavka.replication.controller.context import ControllerPartition, ControllerTopic, LiveBroker
from kavka.replication.controller.deletion import TopicDeletion
from kavka.replication.controller.event_queue import Backlog
from kavka.replication.controller.failed_replicas import FailedReplicas
from kavka.replication.controller.isolated_brokers import IsolatedBrokers
from kavka.replication.controller.leader_rebalance import LeaderRebalancer
from kavka.replication.controller.leadership import LeaderElector
from kavka.replication.controller.operations import ElectionType, Outcome
from kavka.replication.controller.pacing import STATES_PER_PART
from kavka.replication.controller.partition_cap import report_excess
from kavka.replication.controller.reassignments import ReassignmentManager
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.controller.stale_replicas import StaleReplicas
from kavka.replication.controller.topic_admin import new_topic_id
from kavka.replication.membership import known_brokers
from kavka.replication.membership.lost_heads import parse_lost_heads
from kavka.replication.store.base import (
    Create,
    Delete,
    NodeExists,
    NoNode,
    SetData,
    Watch,
    WatchEvent,
)
from kavka.replication.znodes import BadNode
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import (
    gather_in_batches,
    iterate_in_slices,
    iterate_timed,
    map_in_batches,
)

logger = get_logger("kavka.controller")


class EventHandlers:
    """The event handlers of one controller epoch."""

    def __init__(self, controller: ActiveController) -> None:
        self._controller = controller
        self._store = controller.store
        self._pacer = controller.pacer
        self.cluster = controller.cluster
        self.has_loaded = False  # ``cluster`` has all partitions and their states
        self._has_loaded_deletions = False
        self.invalid_topics: set[str] = set()  # whose znodes were invalid when last read
        self.leadership = LeaderElector(controller)
        self._stale = StaleReplicas(controller)
        self.deletion = TopicDeletion(controller, self._stale, self._send)
        self._failed = FailedReplicas(controller, self.leadership, self._send)
        self._isolated = IsolatedBrokers(controller, self.leadership, self._send)
        self.reassignments = ReassignmentManager(
            controller, self.leadership, self._stale, self.deletion, self._send
        )
        self.rebalance = LeaderRebalancer(controller, self.elect)
        self.admin_znodes = AdminZNodes(
            controller, self.leadership, self.reassignments, self.elect, self._send
        )
        self._changed_topics = Backlog(controller.enqueue, self.topics_written)

    async def _send(self, batch: RequestBatch) -> None:
        await self._controller.send(batch, self.responded)

    async def _read_lost_heads(self) -> None:
        names: list[str] = []
        if await self._store.exists(znodes.LOST_HEADS, self._on_lost_heads) is not None:
            names = await self._store.children(znodes.LOST_HEADS, self._on_lost_heads)
        self.cluster.lost_heads = parse_lost_heads(names)

    def _on_lost_heads(self, event: WatchEvent) -> None:
        self._controller.enqueue(self._read_lost_heads, urgent=True)  # a failover needs them

    # -- controller failover ------------------------------------------------------------------

    async def on_elected(self) -> None:
        """Load the cluster state, elect missing leaders and send the state to all brokers."""
        cluster = self.cluster
        for broker in (await self._read_brokers()).values():
            self._add_broker(broker)
        # Together, because a large reassignment can leave as many orders as there are topics.
        await asyncio.gather(self._load_partitions(), self._stale.load())
        await self.deletion.load()
        await self._isolated.load()
        await self._read_lost_heads()
        await self._mark_deletions()
        self._has_loaded_deletions = True
        batch = self._controller.batch()
        # Full metadata goes first. Followers need their leaders' addresses, and a broker that has
        # just started must not report that there are no topics.
        batch.add_full_metadata()
        await self._send(batch)
        alive = [tp for tp, _ in cluster.partitions() if tp.topic not in cluster.deleting]
        for tp in alive:
            batch.add_leader_and_isr(cluster.get(tp).replicas, tp)
        await self.leadership.elect_missing_leaders(alive, batch)
        await self._send(batch)  # sent early, because clients are waiting for these leaders
        # Brokers may have died while there was no controller, including the previous controller.
        # Remove them from the ISRs now, or leaders would wait for them until they count as lagging.
        dead: dict[int, list[TopicPartition]] = {}
        for tp in alive:
            partition = cluster.get(tp)
            for replica in {partition.leader, *partition.isr} - cluster.brokers.keys():
                dead.setdefault(replica, []).append(tp)
        for broker_id, touched in sorted(dead.items()):
            await self.leadership.remove_from_isr(dict.fromkeys(touched, broker_id), batch)
        await self._send(batch)
        await self._isolated.update()
        await self._record_brokers(cluster.brokers.values())
        await self.admin_znodes.directories_failed()
        await self.deletion.resume()
        await self.reassignments.resume()
        await self.admin_znodes.start()
        self.rebalance.start()
        logger.info(
            "Became the controller epoch=%d brokers=%d topics=%d",
            self._controller.epoch,
            len(cluster.brokers),
            len(cluster.topics),
        )

    async def _load_partitions(self) -> None:
        names = await self._store.children(znodes.TOPICS, self._on_topics)
        # Each watch takes a request of its own, so a later event sets them.
        await self._add_topics(names, watch=None)
        for name in self.cluster.topics:
            self._changed_topics.add(name)
        await self._controller.read_states([tp for tp, _ in self.cluster.partitions()])
        self.has_loaded = True

    # -- brokers ------------------------------------------------------------------------------

    def _on_brokers(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.brokers_failed, urgent=True)
        self._controller.enqueue(self.brokers_changed)

    async def _read_brokers(self) -> dict[int, LiveBroker]:
        names = await self._store.children(znodes.BROKER_IDS, self._on_brokers)
        paths = {int(name): znodes.broker_path(int(name)) for name in names if name.isdigit()}
        nodes = await asyncio.gather(
            *(self._store.get(path, self._on_brokers) for path in paths.values()),
            return_exceptions=True,
        )
        brokers: dict[int, LiveBroker] = {}
        for (broker_id, path), node in sorted(zip(paths.items(), nodes, strict=True)):
            if isinstance(node, NoNode):
                continue  # died between the two reads; the watch on the parent will fire
            if isinstance(node, BaseException):
                raise node
            data, stat = node
            try:
                registration = znodes.decode_registration(path, data)
            except BadNode as error:
                logger.error(
                    "Ignored a broker with an invalid registration broker=%d error=%s",
                    broker_id,
                    error,
                )
                continue
            machine = registration.find_machine(self._controller.config.inter_broker_listener)
            self.cluster.machines[broker_id] = machine
            registration = registration._replace(machine=machine)
            brokers[broker_id] = LiveBroker(broker_id, stat.czxid, registration)
        return brokers

    def _add_broker(self, broker: LiveBroker) -> None:
        self.cluster.brokers[broker.id] = broker
        # Metadata lists brokers in this order.
        self.cluster.brokers = dict(sorted(self.cluster.brokers.items()))
        self._controller.open_channel(broker.id, broker.registration)

    async def _record_brokers(self, brokers: Iterable[LiveBroker]) -> None:
        """Store a persistent copy of each broker's registration; see ``known_brokers.py``."""
        if self._controller.config.embedded and self.cluster.brokers.keys() == {
            self._controller.node_id
        }:
            return  # a standalone broker starts without this write
        known = await known_brokers.read(self._store)
        for broker in brokers:
            if known.get(broker.id) != broker.registration:
                path = znodes.known_broker_path(broker.id)
                body = znodes.encode_registration(broker.registration, 0)
                try:
                    await self._controller.write([Create(path, body)])
                except NodeExists:
                    await self._controller.write([SetData(path, body)])

    def _remove_broker(self, broker_id: int) -> None:
        del self.cluster.brokers[broker_id]
        self.cluster.shutting_down.discard(broker_id)
        self.cluster.failed = {failed for failed in self.cluster.failed if failed[0] != broker_id}
        self.deletion.broker_gone(broker_id)
        self._controller.close_channel(broker_id)

    async def brokers_failed(self) -> None:
        """Handle brokers that died or restarted. New registrations wait for their turn."""
        await self._remove_dead(await self._read_brokers())

    async def _remove_dead(self, registered: Mapping[int, LiveBroker]) -> None:
        gone = [
            broker.id
            for broker in self.cluster.brokers.values()
            if broker.id not in registered or registered[broker.id].epoch != broker.epoch
        ]
        staying = self.cluster.brokers.keys() - gone
        self.cluster.joining |= registered.keys() - staying
        if gone:
            await self._on_broker_failure(gone)
            await self._isolated.update()

    async def brokers_changed(self) -> None:
        """Handle brokers that registered, died, restarted or changed their registration."""
        now = await self._read_brokers()
        await self._remove_dead(now)
        was_any_joining = bool(self.cluster.joining)
        self.cluster.joining.clear()
        known = self.cluster.brokers
        started = now.keys() - known.keys()
        updated = [id_ for id_ in known if now[id_].registration != known[id_].registration]
        for id_ in updated:
            known[id_].registration = now[id_].registration
        if updated:
            await self._record_brokers(known[id_] for id_ in updated)
        if updated and not started:
            batch = self._controller.batch()
            batch.add_metadata()
            await self._send(batch)
        if started:
            await self._on_broker_startup([now[id_] for id_ in sorted(started)])
            await self._isolated.update()
        elif was_any_joining:  # it has gone again, and elections may have waited for it
            await self.resume_elections([tp for tp, _ in self.cluster.partitions()])

    async def _on_broker_failure(self, broker_ids: Sequence[int]) -> None:
        logger.info("Brokers went offline brokers=%s", list(broker_ids))
        for broker_id in broker_ids:
            self._remove_broker(broker_id)
        batch = self._controller.batch()
        batch.add_metadata()
        for broker_id in broker_ids:
            touched = self._in_use(self.cluster.on_broker(broker_id))
            # A large new topic may still have partitions without a state, and those can wait.
            states = {tp: state for tp in touched if (state := self.cluster.get(tp).state)}
            await self.leadership.elect_missing_leaders(states, batch)
            await self._send(batch)  # sent early, because clients are waiting for these leaders
            left = [
                tp
                for tp, state in states.items()
                if (partition := self.cluster.get(tp)).state is state  # possibly outdated
                or broker_id in (partition.leader, *partition.isr)
            ]
            await self.leadership.remove_from_isr(dict.fromkeys(left, broker_id), batch)
            batch.add_metadata(touched)
        await self._send(batch)
        self._controller.enqueue(self.deletion.resume)

    async def _on_broker_startup(self, brokers: Sequence[LiveBroker]) -> None:
        logger.info("Brokers registered brokers=%s", [broker.id for broker in brokers])
        batch = self._controller.batch()
        others = list(self.cluster.brokers)
        for broker in brokers:
            self._add_broker(broker)
        await self._record_brokers(self.cluster.brokers.values())
        batch.add_metadata((), others)
        await self._send(batch)
        batch.add_full_metadata(broker.id for broker in brokers)
        await self._send(batch)  # metadata must arrive before LeaderAndIsr
        for broker in brokers:
            for tp in self._in_use(self.cluster.on_broker(broker.id)):
                batch.add_leader_and_isr([broker.id], tp)
        everything = [tp for tp, _ in self.cluster.partitions()]
        await self.leadership.elect_missing_leaders(self._in_use(everything), batch)
        await self._send(batch)
        await self.deletion.resume()

    def _in_use(self, partitions: Iterable[TopicPartition]) -> list[TopicPartition]:
        return [tp for tp in partitions if tp.topic not in self.cluster.deleting]

    # -- topics -------------------------------------------------------------------------------

    def _on_topics(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.topics_changed)

    def _on_topic(self, event: WatchEvent) -> None:
        topic = event.path.removeprefix(f"{znodes.TOPICS}/")
        self._changed_topics.add(topic)

    async def topics_changed(self) -> None:
        """Handle topics that were added to the store or removed from it."""
        names = set(await self._store.children(znodes.TOPICS, self._on_topics))
        self.invalid_topics &= names
        for name in self.cluster.topics.keys() - names:
            logger.warning("Topic disappeared from the metadata store topic=%s", name)
            self.deletion.forget(name)
            self.cluster.forget(name)
        await self.admin_znodes.update_reassignment_znode()
        async for part in self._pacer.parts(sorted(names - self.cluster.topics.keys())):
            added = await self._add_topics(part, self._on_topic)
            async for name in iterate_in_slices(dict.fromkeys(tp.topic for tp in added)):
                logger.info(
                    "Topic created topic=%s partitions=%d",
                    name,
                    len(self.cluster.topics[name].partitions),
                )
            await self._start(added)

    async def _start(self, partitions: Sequence[TopicPartition]) -> None:
        """Elect the first leaders of new partitions."""
        if not partitions:
            return
        topics = self.cluster.topics.values()
        report_excess(
            self._controller.config, {topic.name: len(topic.partitions) for topic in topics}
        )
        batch = self._controller.batch()
        # Brokers learn of all partitions at once, because producers map keys by their number.
        batch.add_metadata(partitions)
        async for part in self._pacer.parts(partitions):
            # A topic that an earlier controller has seen already has partition states.
            await self._controller.read_states(part)
            await self.leadership.elect_missing_leaders(part, batch)
            batch.add_metadata(part)
            await self._send(batch)

    async def _add_topics(self, names: Sequence[str], watch: Watch | None) -> list[TopicPartition]:
        """Load topics from their znodes, and return their partitions."""
        nodes = await gather_in_batches(
            lambda name: self._store.get(znodes.topic_path(name), watch), names
        )
        added: list[TopicPartition] = []
        without_id: list[str] = []
        async for name, node in iterate_timed(
            zip(names, nodes, strict=True), self._controller.clock.monotonic
        ):
            if isinstance(node, NoNode):
                continue  # deleted between the two reads
            if isinstance(node, BaseException):
                raise node
            data, stat = node
            try:
                body = znodes.decode_topic(znodes.topic_path(name), data)
            except BadNode as error:
                logger.error("Ignored a topic with an invalid znode topic=%s error=%s", name, error)
                self.invalid_topics.add(name)
                continue
            self.invalid_topics.discard(name)
            topic = ControllerTopic(name, body.topic_id, stat.version)
            for index, replicas in sorted(body.partitions.items()):
                topic.partitions[index] = ControllerPartition(
                    replicas, body.adding.get(index, ()), body.removing.get(index, ())
                )
                added.append(TopicPartition(name, index))
            self.cluster.topics[name] = topic
            if body.topic_id == ZERO_UUID:
                without_id.append(name)
        for name in without_id:  # written by a tool or broker that predates topic ids
            topic_id = self._controller.known_topic_id(name) or new_topic_id(
                self._controller.random
            )
            self.cluster.topics[name].topic_id = topic_id
        # If a znode is too large for its id, the brokers' logs remember it.
        await self._controller.write_topics(without_id)
        return added

    async def topics_written(self, names: Sequence[str]) -> None:
        """Handle writes to topics' znodes, which may have added partitions."""
        async for part in self._pacer.parts(names):
            added = await map_in_batches(self._reread_topic, part)
            await self._start([*chain.from_iterable(added)])

    async def _reread_topic(self, name: str) -> list[TopicPartition]:
        """Read and watch a topic's znode, and return its new partitions."""
        topic = self.cluster.topics.get(name)
        if topic is None:
            return []
        path = znodes.topic_path(name)
        try:
            data, stat = await self._store.get(path, self._on_topic)
            body = znodes.decode_topic(path, data)
        except NoNode:
            return []  # the watch on the topic list will fire
        except BadNode as error:
            logger.error("Ignored an invalid topic change topic=%s error=%s", name, error)
            self.invalid_topics.add(name)
            return []
        self.invalid_topics.discard(name)
        topic.node_version = stat.version
        if name in self.cluster.deleting:
            return []
        added = [
            TopicPartition(name, index)
            for index in sorted(body.partitions.keys() - topic.partitions.keys())
        ]
        for tp in added:
            topic.partitions[tp.partition] = ControllerPartition(body.partitions[tp.partition])
        if body.topic_id == ZERO_UUID:  # written by a tool that predates topic ids
            await self._controller.write_topics([name])
        return added

    # -- deletion -----------------------------------------------------------------------------

    def may_soon_free(self, name: str) -> bool:
        """Return whether a topic's name may be held by a deletion that is making progress."""
        if not self._has_loaded_deletions:
            return True
        return name in self.cluster.deleting and not self.deletion.blocked(name)

    def _on_deletions(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.deletions_changed)

    async def deletions_changed(self) -> None:
        """Start deleting the topics that were newly marked for deletion."""
        if await self._mark_deletions():
            await self.deletion.resume()

    async def _mark_deletions(self) -> bool:
        """Read which topics are marked for deletion; return whether any mark is new."""
        names = await self._store.children(znodes.DELETE_TOPICS, self._on_deletions)
        unknown = [name for name in names if name not in self.cluster.topics]
        if unknown:
            await self._controller.write_in_parts(
                [Delete(znodes.delete_topic_path(n)) for n in unknown]
            )
        new = [
            name
            for name in names
            if name in self.cluster.topics and name not in self.cluster.deleting
        ]
        if new and not self._controller.config.get_bool("delete.topic.enable"):
            logger.warning(
                "Ignored topic deletions because delete.topic.enable is false topics=%s", new
            )
            await self._controller.write_in_parts(
                [Delete(znodes.delete_topic_path(n)) for n in new]
            )
            return False
        async for name in iterate_timed(new, self._controller.clock.monotonic):
            self.deletion.mark(name)
        return bool(new)

    # -- responses ----------------------------------------------------------------------------

    def responded(self, broker_id: int, request: ControlRequest, response: ControlResponse) -> None:
        """Queue the handling of a broker's response."""
        match request, response:
            case LeaderAndIsrRequest(), LeaderAndIsrResponse():
                # It may name failed replicas, or log ends that an election waits for.
                enqueue = partial(self._controller.enqueue, urgent=True)
                enqueue(lambda: self.leaders_applied(broker_id, request, response))
                if reported := self.leadership.log_ends.note(broker_id, request, response):
                    enqueue(lambda: self.resume_elections(reported))
            case UpdateMetadataRequest(), _ if response.error_code == ErrorCode.NONE:
                self.deletion.metadata_applied(broker_id, request)
            case StopReplicaRequest(), StopReplicaResponse():
                self._controller.enqueue(
                    lambda: self.replicas_stopped(broker_id, request, response)
                )

    def _has_gone(self, broker_id: int, request: ControlRequest) -> bool:
        """Return whether a broker has died or restarted since it was sent ``request``."""
        broker = self.cluster.brokers.get(broker_id)
        return broker is None or broker.epoch != request.broker_epoch

    async def replicas_stopped(
        self, broker_id: int, request: StopReplicaRequest, response: StopReplicaResponse
    ) -> None:
        """Handle a StopReplica response by continuing the topic deletions that waited for it.

        If the broker has deleted an old log and is also assigned a new replica with the same topic
        name and partition number, start that new replica now.
        """
        if self._has_gone(broker_id, request):
            return  # it may return with a restored disk, so it will be asked again
        cleared = await self.deletion.replicas_stopped(broker_id, request, response)
        self._failed.retry_deletion(broker_id, response, self.deletion.resume)
        waiting = self._in_use(
            tp
            for _, tp in cleared
            if (partition := self.cluster.find(tp)) is not None and broker_id in partition.replicas
        )
        async for part in self._pacer.parts(waiting):
            batch = self._controller.batch()
            for tp in part:
                batch.add_leader_and_isr([broker_id], tp)
            await self.leadership.elect_missing_leaders(part, batch)
            await self._send(batch)

    async def leaders_applied(
        self, broker_id: int, request: LeaderAndIsrRequest, response: LeaderAndIsrResponse
    ) -> None:
        """Handle a LeaderAndIsr response, which names the replicas that a broker cannot open."""
        if self._has_gone(broker_id, request):
            return
        if response.error_code != ErrorCode.NONE:
            logger.error(
                "Broker rejected LeaderAndIsr broker=%d error=%s",
                broker_id,
                error_name(response.error_code),
            )
        if response.error_code in (ErrorCode.STALE_CONTROLLER_EPOCH, ErrorCode.STALE_BROKER_EPOCH):
            return  # the request was outdated, which says nothing about the replicas
        await self._failed.update(broker_id, request, response)

    async def resume_elections(self, partitions: Sequence[TopicPartition]) -> None:
        """Resume the leader elections that waited for replicas to join or report their logs."""
        batch = self._controller.batch()
        await self.leadership.recover(self._in_use(filter(self.cluster.find, partitions)), batch)
        await self._send(batch)

    # -- admin requests -----------------------------------------------------------------------

    def offline(self, partitions: Sequence[TopicPartition] | None) -> set[TopicPartition]:
        """Return those of these partitions, or of all if None, that have lost their leader."""
        if partitions is None:
            partitions = [tp for tp, _ in self.cluster.partitions()]
        return {tp for tp in self._started(partitions) if not self.leadership.has_leader(tp)}

    def _started(self, partitions: Iterable[TopicPartition]) -> list[TopicPartition]:
        """Return those partitions that are in use and have had a leader."""
        existing = self._in_use(filter(self.cluster.find, partitions))
        return [tp for tp in existing if self.cluster.get(tp).state is not None]

    async def elect(
        self,
        election: ElectionType,
        partitions: Sequence[TopicPartition] | None,
        offline_at_request: Set[TopicPartition] = frozenset(),
    ) -> Mapping[TopicPartition, Outcome]:
        """Elect leaders for these partitions, or for all if None.

        An unclean election spares a partition whose leader fails after the request, because the
        operator has not accepted a loss there.
        """
        if partitions is None:
            partitions = self._in_use(tp for tp, _ in self.cluster.partitions())
        batch = self._controller.batch()
        outcomes: dict[TopicPartition, Outcome] = dict.fromkeys(partitions)
        if election is ElectionType.UNCLEAN:
            accepted = self.offline(partitions) & offline_at_request
            not_needed = KafkaError(ErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed.")
            outcomes |= {tp: not_needed for tp in self._started(partitions) if tp not in accepted}
            brokers = self.leadership.log_ends.request(self._in_use(partitions), batch)
            await self._send(batch)
            await self.leadership.log_ends.wait_for(brokers)
        undecided = [tp for tp, outcome in outcomes.items() if outcome is None]
        async for part in self._pacer.parts(undecided, STATES_PER_PART):
            outcomes |= await self.leadership.elect(election, part, batch)
            await self._send(batch)
        return outcomes

    async def shut_down_broker(self, broker_id: int, broker_epoch: int) -> list[TopicPartition]:
        """Handle a controlled shutdown: move the broker's leaderships and take it out of all ISRs.

        Return the replicated partitions that the broker still leads. Raises KafkaError:
        STALE_BROKER_EPOCH, BROKER_NOT_AVAILABLE.
        """
        broker = self.cluster.brokers.get(broker_id)
        if broker is None:
            raise KafkaError(
                ErrorCode.BROKER_NOT_AVAILABLE, f"Broker id {broker_id} does not exist."
            )
        if broker_epoch != -1 and broker_epoch < broker.epoch:
            raise KafkaError(
                ErrorCode.STALE_BROKER_EPOCH,
                f"Broker epoch {broker_epoch} is stale because the broker has registered again.",
            )
        logger.info("Broker requested controlled shutdown broker=%d", broker_id)
        self.cluster.shutting_down.add(broker_id)
        batch = self._controller.batch()
        hosted = self._in_use(self.cluster.on_broker(broker_id))
        replicated = [tp for tp in hosted if len(self.cluster.get(tp).replicas) > 1]

        def leads(tp: TopicPartition) -> bool:
            return self.cluster.get(tp).leader == broker_id

        async for part in self._pacer.parts([*filter(leads, replicated)], STATES_PER_PART):
            await self.leadership.move_leaders_from(broker_id, part, batch)
            await self._send(batch)
        async for part in self._pacer.parts(replicated, STATES_PER_PART):
            followed = [tp for tp in part if not leads(tp)]
            # Stop its fetchers and report it as offline before removing it from the ISRs, or
            # leaders would add it back immediately.
            batch.add_metadata(followed)
            for tp in followed:
                batch.add_stop_replica([broker_id], tp, delete=False)
            await self._send(batch)
            await self.leadership.remove_from_isr(dict.fromkeys(followed, broker_id), batch)
            await self._send(batch)
        return [*filter(leads, replicated)]
