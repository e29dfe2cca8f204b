"""The metadata cache: this broker's view of the cluster's brokers, topics and leaders.

The controller updates the cache with UpdateMetadata requests. Metadata responses and all leader
lookups are served from it. Entries are replaced, never modified, so the holder of a
``TopicMetadata`` can detect a change by comparing identity.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config import limits
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication import losses
from kavka.replication.losses import Losses
from kavka.replication.partitions.isr import StoredState, isr_without_elr
from kavka.runtime.loggers import get_logger
from kavka.runtime.signal import Signal

if TYPE_CHECKING:
    from kavka.protocol.messages.k06_update_metadata import UpdateMetadataRequest
    from kavka.replication.partitions.partition import Partition

logger = get_logger("kavka.metadata")

LEADER_DURING_DELETE: Final = -2  # in UpdateMetadata, this leader id removes the partition


class BrokerEndpoint(NamedTuple):
    """The address of one of a broker's listeners."""

    listener: str
    host: str
    port: int
    security_protocol: int


class BrokerInfo(NamedTuple):
    """A live broker."""

    id: int
    endpoints: tuple[BrokerEndpoint, ...]
    rack: str | None = None

    def endpoint(self, listener: str) -> BrokerEndpoint | None:
        """Return the address of a listener, or None if the broker has no such listener."""
        for endpoint in self.endpoints:
            if endpoint.listener == listener:
                return endpoint
        return None


class PartitionState(NamedTuple):
    """A partition's leader, ISR and replicas.

    ``leader`` is -1 if there is none. ``eligible`` are the eligible leader replicas.
    """

    leader: int
    leader_epoch: int
    isr: tuple[int, ...]
    replicas: tuple[int, ...]
    offline_replicas: tuple[int, ...] = ()
    controller_epoch: int = -1
    zk_version: int = 0
    eligible: tuple[int, ...] = ()
    losses: Losses = ()


class TopicMetadata(NamedTuple):
    """A topic's id and its partitions by index. Immutable."""

    name: str
    topic_id: bytes
    partitions: Mapping[int, PartitionState]


def is_same_topic(one: bytes, other: bytes) -> bool:
    """Return whether two ids of one topic name may belong to the same topic.

    Old controllers and old request versions have no topic ids.
    """
    return one == other or ZERO_UUID in (one, other)


class MetadataCache:
    """The cluster as this broker sees it (Kafka's ``MetadataCache``).

    ``version`` increases with every change, ``brokers_version`` only when the brokers or the
    controller change.
    """

    def __init__(self, cluster_id: str) -> None:
        self.cluster_id: Final = cluster_id
        self.controller_id = -1
        self.brokers: Mapping[int, BrokerInfo] = {}
        self.topics: Mapping[str, TopicMetadata] = {}
        self.pinned_counts: dict[str, int] = {}  # by internal topic; see pinned_counts.py
        self.has_stable_ids = True  # or else Kafka 2.3 may drop a topic's id, which is replaced
        self.expects_losses = False  # whether elections after a power loss may still be under way
        self.version = 0
        self.brokers_version = 0
        self.dropped_topics = 0  # how often a topic has left the cache
        self._names: dict[bytes, str] = {}
        self._retired_ids: set[bytes] = set()  # see retire_ids
        self._deleted_ids: OrderedDict[bytes, str | None] = OrderedDict()  # with former names
        self._changed = Signal()
        self._deletion_watchers: list[Callable[[Sequence[TopicPartition]], None]] = []
        self._topic_watchers: list[Callable[[str, bytes], None]] = []
        self._broker_watchers: list[Callable[[], None]] = []
        self._state_watchers: list[Callable[[str, Iterable[int]], None]] = []

    @property
    def lacks_topic_ids(self) -> bool:
        """True if a topic has no known id, as under a controller with a fixed protocol version."""
        return len(self._names) < len(self.topics)

    @property
    def lacks_all_topic_ids(self) -> bool:
        """True if there are topics, but no request by id can succeed."""
        return not self._names and bool(self.topics)

    def topic_name(self, topic_id: bytes) -> str | None:
        """Return the name of the topic with this id, or None if there is none."""
        return self._names.get(topic_id)

    def topic_id(self, name: str) -> bytes | None:
        """Return the id of the topic with this name, or None if there is none."""
        topic = self.topics.get(name)
        return topic.topic_id if topic is not None else None

    def is_deleted(self, topic_id: bytes) -> bool:
        """Return whether a controller has reported this topic's deletion, and it has not returned.

        An id that is merely unknown does not count; see ``deleted_topics.py``.
        """
        return topic_id in self._deleted_ids and topic_id not in self._names

    def former_name(self, topic_id: bytes) -> str | None:
        """Return the name of a deleted topic, if this broker has known the topic."""
        return self._deleted_ids[topic_id] if self.is_deleted(topic_id) else None

    def last_name_or_id(self, topic_id: bytes) -> str | bytes:
        """Return the name that a topic has or had, or its id if the name is unknown."""
        return self.topic_name(topic_id) or self.former_name(topic_id) or topic_id

    def _note_deleted(self, topic_id: bytes) -> None:
        if topic_id == ZERO_UUID:
            return
        self._deleted_ids[topic_id] = self._names.get(topic_id, self._deleted_ids.get(topic_id))
        self._deleted_ids.move_to_end(topic_id)
        # The controller's list is unordered and can exceed its limit a little. All of it must fit.
        if len(self._deleted_ids) > 2 * limits.DELETED_TOPIC_IDS_KEPT:
            self._deleted_ids.popitem(last=False)

    def partition(self, name: str, index: int) -> PartitionState | None:
        """Return a partition's state, or None if there is no such partition."""
        topic = self.topics.get(name)
        return topic.partitions.get(index) if topic is not None else None

    def has_partition(self, name: str, index: int) -> bool:
        return self.partition(name, index) is not None

    def hashed_partitions(self, name: str) -> int | None:
        """Return ``n`` for ``hash(key) % n``, which maps a key to a partition of an internal topic.

        ``n`` is the topic's original partition count, even if partitions were added later. Return
        None if the count is not known.
        """
        topic = self.topics.get(name)
        return self.pinned_counts.get(name, None if topic is None else len(topic.partitions))

    def is_alive(self, broker_id: int) -> bool:
        return broker_id in self.brokers

    def has_leaders(self, name: str, partitions: Iterable[int]) -> bool:
        """Return whether all of these partitions exist and are led by a live broker."""
        topic = self.topics.get(name)
        if topic is None:
            return False
        for index in partitions:
            state = topic.partitions.get(index)
            if state is None or state.leader not in self.brokers:
                return False
        return True

    def on_partitions_deleted(self, watcher: Callable[[Sequence[TopicPartition]], None]) -> None:
        """Register a callback that receives the partitions of deleted topics."""
        self._deletion_watchers.append(watcher)

    def on_topic_deleted(self, watcher: Callable[[str, bytes], None]) -> None:
        """Register a callback that receives the name and the id of each deleted topic."""
        self._topic_watchers.append(watcher)

    def on_brokers_changed(self, watcher: Callable[[], None]) -> None:
        """Register a callback for changes of the live brokers or the controller."""
        self._broker_watchers.append(watcher)

    def on_states_learned(self, watcher: Callable[[str, Iterable[int]], None]) -> None:
        """Register a callback for partition states from any source, once they are cached.

        The callback receives a topic's name and the indexes of the partitions concerned.
        """
        self._state_watchers.append(watcher)

    def update(self, request: "UpdateMetadataRequest") -> None:
        """Apply an UpdateMetadata request to the cache.

        The request's live brokers replace the cached brokers. The request's partitions are added or
        updated, except that a partition with leader -2 is removed. The caller must check the
        controller epoch.
        """
        brokers = {
            broker.id: BrokerInfo(
                broker.id,
                tuple(
                    BrokerEndpoint(e.listener, e.host, e.port, e.security_protocol)
                    for e in broker.endpoints
                ),
                broker.rack,
            )
            for broker in request.live_brokers
        }
        self._set_brokers(brokers, request.controller_id)
        deleted: list[TopicPartition] = []
        if request.topic_states or request.deleted_topic_ids:
            topics = dict(self.topics)
            for topic_id in request.deleted_topic_ids:
                self._note_deleted(topic_id)
                if topic_id in self._names:
                    deleted += self._drop(topics, self._names[topic_id])
            for state in request.topic_states:
                known = topics.get(state.topic_name)
                # Old controllers send no topic ids, so gaining an id does not make a new topic.
                topic_id = state.topic_id
                if known is not None and topic_id == ZERO_UUID:
                    topic_id = known.topic_id
                if known is not None and not is_same_topic(known.topic_id, topic_id):
                    if topic_id in self._retired_ids:
                        continue
                    # The topic was deleted and recreated, and this broker missed the deletion.
                    deleted += self._drop(topics, known.name)
                    known = None
                partitions = dict(known.partitions) if known is not None else {}
                for partition in state.partition_states:
                    index = partition.partition_index
                    if partition.leader == LEADER_DURING_DELETE:
                        if partitions.pop(index, None) is not None:
                            deleted.append(TopicPartition(state.topic_name, index))
                        continue
                    eligible = tuple(partition.eligible_leader_replicas)
                    partitions[index] = PartitionState(
                        partition.leader,
                        partition.leader_epoch,
                        isr_without_elr(partition.isr, eligible),
                        tuple(partition.replicas),
                        tuple(partition.offline_replicas),
                        partition.controller_epoch,
                        partition.zk_version,
                        eligible,
                        losses.from_request(partition.losses),
                    )
                if partitions:
                    topics[state.topic_name] = TopicMetadata(state.topic_name, topic_id, partitions)
                    if topic_id != ZERO_UUID:
                        self._names[topic_id] = state.topic_name
                else:
                    self._note_deleted(topic_id)
                    if known is not None:
                        self._drop(topics, known.name)
            self.topics = topics
        learned = {
            topic.topic_name: [each.partition_index for each in topic.partition_states]
            for topic in request.topic_states
        }
        self._announce(deleted, learned)

    def _drop(self, topics: dict[str, TopicMetadata], name: str) -> list[TopicPartition]:
        """Remove a topic from ``topics``, which will become the cache. Return its partitions."""
        topic = topics.pop(name)
        self._names.pop(topic.topic_id, None)
        self.dropped_topics += 1
        for watcher in self._topic_watchers:
            watcher(name, topic.topic_id)
        return [TopicPartition(name, index) for index in topic.partitions]

    def _set_brokers(self, brokers: Mapping[int, BrokerInfo], controller_id: int) -> None:
        if brokers != self.brokers or controller_id != self.controller_id:
            self.brokers = brokers
            self.controller_id = controller_id
            self.brokers_version += 1
            for watch in self._broker_watchers:
                watch()

    def is_behind(self, topic: TopicMetadata) -> bool:
        """Return whether a partition of ``topic`` has a later leader epoch than the cached one."""
        known = self.topics.get(topic.name)
        if known is None or not is_same_topic(known.topic_id, topic.topic_id):
            return False
        return any(
            index in topic.partitions and topic.partitions[index].leader_epoch > state.leader_epoch
            for index, state in known.partitions.items()
        )

    def supersedes(self, partition: "Partition") -> bool:
        """Return whether the cache proves that a local replica has missed the end of its epoch.

        A leader is not superseded if it also leads the later epoch, or if no other broker could.
        """
        topic = self.topics.get(partition.topic)
        if topic is None:
            return False
        if self.has_stable_ids and not is_same_topic(topic.topic_id, partition.topic_id):
            return True
        state = topic.partitions.get(partition.index)
        if state is None or state.leader_epoch <= partition.leader_epoch:
            return False
        is_irreplaceable = state.leader == NO_LEADER and state.replicas == (partition.node_id,)
        return state.leader != partition.node_id and not is_irreplaceable

    def retire_ids(
        self, stored: Iterable[TopicMetadata], deleted_ids: Collection[bytes] = ()
    ) -> None:
        """Remember the cached and the deleted ids that are not among the metadata store's topics.

        The controller's backlog for this broker may still name them. That must not count as the
        deletion of a newer topic of the same name, which would lose its committed offsets.
        """
        for topic_id in deleted_ids:
            self._note_deleted(topic_id)
        self._retired_ids |= {*self._names, *deleted_ids} - {topic.topic_id for topic in stored}

    def forget_retired_ids(self) -> None:
        """Accept every id again. A lost registration ends the backlog, and may mean a restore."""
        self._retired_ids.clear()

    def catch_up(
        self,
        brokers: Mapping[int, BrokerInfo],
        controller_id: int,
        topics: Mapping[str, TopicMetadata],
    ) -> None:
        """Replace the cache with the whole cluster's state from a source other than the controller.

        A partition never goes back to an earlier leader epoch.
        """
        self._set_brokers(brokers, controller_id)
        self.remove(
            known
            for name, known in self.topics.items()
            if name not in topics or not is_same_topic(known.topic_id, topics[name].topic_id)
        )
        merged = dict(self.topics)
        for name, topic in topics.items():
            known = merged.get(name, TopicMetadata(name, topic.topic_id, {}))
            partitions = dict(known.partitions)
            for index, state in topic.partitions.items():
                cached = partitions.get(index, state)
                if state.leader_epoch >= cached.leader_epoch:
                    # A peer's metadata has no losses.
                    partitions[index] = state._replace(losses=state.losses or cached.losses)
            if partitions != known.partitions:
                merged[name] = known._replace(partitions=partitions)
                if known.topic_id != ZERO_UUID:
                    self._names[known.topic_id] = name
        self.topics = merged
        self._announce((), {name: topic.partitions for name, topic in topics.items()})

    def note_stored_state(self, partition: "Partition", stored: StoredState) -> None:
        """Cache a local replica's state from the metadata store, if its leader epoch is later."""
        name, index = partition.topic_partition
        cached = self.partition(name, index)
        if cached is None or cached.leader_epoch >= stored.leader_epoch:
            return
        topic = self.topics[name]
        if not is_same_topic(topic.topic_id, partition.topic_id):
            return
        state = cached._replace(
            leader=stored.leader,
            leader_epoch=stored.leader_epoch,
            isr=tuple(stored.isr),
            zk_version=stored.partition_epoch,
            eligible=tuple(stored.eligible),
        )
        updated = topic._replace(partitions={**topic.partitions, index: state})
        self.topics = {**self.topics, name: updated}
        self._announce((), {name: [index]})

    def remove(self, missed: Iterable[TopicMetadata]) -> None:
        """Drop topics whose deletion this broker missed, unless they have been recreated since."""
        topics = dict(self.topics)
        deleted: list[TopicPartition] = []
        for topic in missed:
            if self.topic_id(topic.name) == topic.topic_id:
                deleted += self._drop(topics, topic.name)
        if len(topics) < len(self.topics):
            self.topics = topics
            self._announce(deleted, {})

    def _announce(
        self, deleted: Sequence[TopicPartition], learned: Mapping[str, Iterable[int]]
    ) -> None:
        self.version += 1
        for name, indexes in learned.items():
            for state_watcher in self._state_watchers:
                state_watcher(name, indexes)
        self._changed.fire()
        if deleted:
            for watcher in self._deletion_watchers:
                watcher(deleted)

    async def wait_until(self, predicate: Callable[[], bool], timeout: float) -> bool:
        """Wait until ``predicate`` is true; return False after ``timeout`` seconds.

        The predicate is evaluated after each change to the metadata cache.
        """
        return await self._changed.until(predicate, timeout)
