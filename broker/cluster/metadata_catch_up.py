"""Catching up with the cluster's state while the controller's requests do not arrive.

The controller sends nothing to a broker that has lost its registration, and a broker that is cut
off from ZooKeeper does not know that it has. It would go on leading partitions that have a new
leader, and keep its clients by telling them so. Such a broker therefore asks the other brokers for
their metadata, serves that instead of its own, and gives up the partitions that have moved on.

Only a later leader epoch counts as evidence. A timeout does not, because leaders must keep serving
while ZooKeeper is down for everyone. Nor does being absent from another broker's metadata, which
may be older than this broker's registration.

A broker that has ZooKeeper has the same problem if the controller cannot connect to it, or is too
busy to handle its new registration. That broker reads the cluster's state from ZooKeeper.
"""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import ErrorCode, MalformedFrame
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.schema import ZERO_UUID
from kavka.replication import deleted_topics, stored_metadata, znodes
from kavka.replication.metadata import BrokerInfo, PartitionState, TopicMetadata, is_same_topic
from kavka.replication.store.base import StoreError
from kavka.replication.store.sync import sync
from kavka.replication.znodes import TopicNode
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.wire_client import BrokerClient, BrokerUnavailable

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.store.base import MetadataStore

log = get_logger("kavka.cluster")

_POLL_SECONDS: Final = 0.5
_PARTITIONS_PER_SECOND: Final = 2000  # limits the CPU that rereading a large cluster's state takes
_REQUEST_SECONDS: Final = 10.0
_METADATA_VERSION: Final = 12


class MetadataCatchUp:
    """The source of metadata for a broker that the controller does not reach.

    Owned by the event loop.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node_id: int,
        metadata: "MetadataCache",
        store: "MetadataStore",
        peers: "Peers",
    ) -> None:
        self._loop = loop
        self._node_id = node_id
        self._metadata = metadata
        self._store = store
        self._peers = peers
        # Includes brokers that are down. A Metadata response has only one listener's addresses.
        self._brokers: dict[int, BrokerInfo] = {}
        self._polls: dict[int, asyncio.Task[None]] = {}
        self._store_poll: asyncio.Task[None] | None = None
        metadata.on_brokers_changed(lambda: self._brokers.update(metadata.brokers))

    def poll_peers(self, enabled: bool) -> None:
        """Start or stop asking the other brokers whether this broker has been replaced."""
        if enabled:
            for peer in sorted(self._brokers.keys() - self._polls.keys() - {self._node_id}):
                self._polls[peer] = start_restarting(partial(self._poll_peer, peer), self._loop)
        else:
            while self._polls:
                self._polls.popitem()[1].cancel()

    def poll_store(self, enabled: bool) -> None:
        """Start or stop reading the cluster's state from ZooKeeper."""
        if enabled and self._store_poll is None:
            self._store_poll = start_restarting(self.follow_store, self._loop)
        elif not enabled and self._store_poll is not None:
            self._store_poll.cancel()
            self._store_poll = None

    async def follow_store(self, is_needed: Callable[[], bool] = lambda: True) -> None:
        """Keep reading the cluster's state from ZooKeeper for as long as ``is_needed()``."""
        while is_needed():
            try:
                if self._metadata.brokers:  # a broker that is starting waits for the controller
                    await self._read_store()
            except StoreError as error:
                log.warning("Failed to read the cluster's state and will retry: %s", error)
            await asyncio.sleep(_POLL_SECONDS + self._reading_seconds())

    async def _read_store(self) -> None:
        store, version = self._store, self._metadata.version
        await sync(store, znodes.TOPICS)  # the server may lag behind what the cache already shows
        topics = await stored_metadata.read_topics(store, self._metadata)
        deleted_ids = await deleted_topics.read_ids(store)
        brokers = await stored_metadata.read_brokers(store)
        controller_id = await stored_metadata.read_controller_id(store)
        if version != self._metadata.version:
            return  # the controller may have sent newer state
        self._metadata.retire_ids(topics.values(), deleted_ids)
        if not self._metadata.has_stable_ids:
            # Cached ids are added to the controller's requests, and would contradict intact logs.
            self._metadata.remove(_recreated(self._metadata.topics, topics))
            topics = {name: topic._replace(topic_id=ZERO_UUID) for name, topic in topics.items()}
        self._metadata.catch_up(brokers, controller_id, topics)

    async def drop_recreated_topics(self) -> None:
        """Drop cached topics that have another id in ZooKeeper, if the controller may not send ids.

        Call it before registering again. Later, this broker may coordinate groups, and would take
        their offsets for the old topic's. Raises StoreError.
        """
        if self._peers.fixed_versions is None:
            return
        cached = self._metadata.topics
        await sync(self._store, znodes.TOPICS)
        stored = await stored_metadata.read_topic_nodes(self._store)
        self._metadata.remove(_recreated(cached, stored))

    async def _poll_peer(self, peer: int) -> None:
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            address = self._peers.address(self._metadata, peer)
            if address is None:
                continue
            try:
                client = await self._peers.connect(address)
                try:
                    await self._read_from(client)
                finally:
                    client.close()
            except (BrokerUnavailable, MalformedFrame) as error:
                log.debug("Failed to read another broker's metadata error=%s", error)

    async def _read_from(self, client: BrokerClient) -> None:
        """Poll a broker's metadata until the connection fails, and adopt it if it is newer."""
        offered = await client.send(ApiVersionsRequest(), ApiVersionsResponse, 0, _REQUEST_SECONDS)
        newest = {api.api_key: api.max_version for api in offered.api_keys}
        version = min(_METADATA_VERSION, newest.get(MetadataRequest.API_KEY or 0, 0))

        async def read(request: MetadataRequest) -> MetadataResponse | None:
            response = await client.send(request, MetadataResponse, version, _REQUEST_SECONDS)
            listed = {broker.node_id for broker in response.brokers}
            is_member = client.address.node_id in listed
            is_same_cluster = response.cluster_id == self._metadata.cluster_id
            return (
                response if is_same_cluster and is_member and self._node_id not in listed else None
            )

        while True:
            if await read(MetadataRequest(topics=[])) is not None:  # cheap, and usually enough
                if (response := await read(MetadataRequest(topics=None))) is not None:
                    self._on_peer_metadata(response)
                await asyncio.sleep(self._reading_seconds() * len(self._polls))
            await asyncio.sleep(_POLL_SECONDS)

    def _reading_seconds(self) -> float:
        topics = self._metadata.topics.values()
        return sum(len(topic.partitions) for topic in topics) / _PARTITIONS_PER_SECOND

    def _on_peer_metadata(self, response: MetadataResponse) -> None:
        """Adopt the metadata of a broker that does not list this one, unless it may be older."""
        topics = _topics_of(response)
        if self._metadata.is_alive(self._node_id):
            if not any(map(self._metadata.is_behind, topics.values())):
                return
            log.warning(
                "The cluster has continued without this broker, which serves the other brokers' "
                "metadata until it has registered again. Check its connection to ZooKeeper "
                "broker=%d",
                self._node_id,
            )
        ids = [broker.node_id for broker in response.brokers]
        brokers = {each: self._brokers[each] for each in ids if each in self._brokers}
        # A topic that is missing may only be hidden by ACLs. Taking it for deleted would remove its
        # committed offsets. Topics that really were deleted are dropped after registering again.
        self._metadata.catch_up(
            brokers, response.controller_id, {**self._metadata.topics, **topics}
        )


def _recreated(
    cached: Mapping[str, TopicMetadata], stored: Mapping[str, TopicMetadata | TopicNode | None]
) -> list[TopicMetadata]:
    """Return the cached topics that are stored with another id."""
    return [
        topic
        for name, topic in cached.items()
        if (other := stored.get(name)) and not is_same_topic(topic.topic_id, other.topic_id)
    ]


def _topics_of(response: MetadataResponse) -> dict[str, TopicMetadata]:
    topics: dict[str, TopicMetadata] = {}
    for topic in response.topics:
        if topic.name is not None and topic.error_code == ErrorCode.NONE:
            partitions = {
                each.partition_index: PartitionState(
                    leader=each.leader_id,
                    leader_epoch=each.leader_epoch,
                    isr=tuple(each.isr_nodes),
                    replicas=tuple(each.replica_nodes),
                    offline_replicas=tuple(each.offline_replicas),
                )
                for each in topic.partitions
            }
            topics[topic.name] = TopicMetadata(topic.name, topic.topic_id, partitions)
    return topics
