"""Reading the cluster's metadata directly from the metadata store, without the controller."""

from contextlib import suppress

from kavka.protocol.topics import NO_LEADER
from kavka.replication import znodes
from kavka.replication.controller.request_batch import SECURITY_PROTOCOL_IDS
from kavka.replication.membership.eviction import read_member
from kavka.replication.metadata import (
    BrokerEndpoint,
    BrokerInfo,
    MetadataCache,
    PartitionState,
    TopicMetadata,
)
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.znodes import BadNode, TopicNode
from kavka.runtime.time_slicing import gather_in_batches


async def read_controller_id(store: MetadataStore) -> int:
    """Return the controller's broker id, or -1 if there is none. Raises StoreError."""
    try:
        data, _ = await store.get(znodes.CONTROLLER)
        return znodes.decode_controller(data)
    except NoNode, BadNode:
        return -1


async def read_brokers(store: MetadataStore) -> dict[int, BrokerInfo]:
    """Return the registered brokers in the order of their ids. Raises StoreError."""
    names = await store.children(znodes.BROKER_IDS)
    brokers: dict[int, BrokerInfo] = {}
    for broker_id in sorted(int(name) for name in names if name.isdecimal()):
        if (member := await read_member(store, broker_id)) is not None:
            endpoints = tuple(
                BrokerEndpoint(
                    each.name, each.host, each.port, SECURITY_PROTOCOL_IDS[each.protocol]
                )
                for each in member.registration.endpoints
                if each.protocol in SECURITY_PROTOCOL_IDS
            )
            brokers[broker_id] = BrokerInfo(broker_id, endpoints, member.registration.rack)
    return brokers


async def read_topic_nodes(store: MetadataStore) -> dict[str, TopicNode | None]:
    """Return all topics by name, with None for one whose znode is invalid. Raises StoreError."""
    topics: dict[str, TopicNode | None] = {}
    names = sorted(await store.children(znodes.TOPICS))
    paths = [znodes.topic_path(name) for name in names]
    results = await gather_in_batches(store.get, paths)
    for name, path, result in zip(names, paths, results, strict=True):
        try:
            if isinstance(result, BaseException):
                raise result
            topics[name] = znodes.decode_topic(path, result[0])
        except NoNode:
            continue  # deleted between the two reads
        except BadNode:
            topics[name] = None
    return topics


async def read_topics(store: MetadataStore, cache: MetadataCache) -> dict[str, TopicMetadata]:
    """Return every topic with all its partitions. Raises StoreError.

    The store does not say which replicas are offline, so those are taken from ``cache``.
    """
    # Read first too, because a deletion that ends meanwhile removes its marker.
    deleting = await store.children(znodes.DELETE_TOPICS)
    topics: dict[str, TopicMetadata] = {}
    assigned: list[tuple[str, int, tuple[int, ...]]] = []
    partitions: dict[str, dict[int, PartitionState]] = {}
    for name, node in (await read_topic_nodes(store)).items():
        if node is not None:  # the controller ignores invalid ones too
            topics[name] = TopicMetadata(name, node.topic_id, partitions.setdefault(name, {}))
            assigned += ((name, index, tuple(each)) for index, each in node.partitions.items())

    async def read_state(partition: tuple[str, int, tuple[int, ...]]) -> None:
        name, index, replicas = partition
        path = znodes.state_path(name, index)
        # A partition without a state counts too, because producers map keys by their number.
        partitions[name][index] = PartitionState(NO_LEADER, -1, (), replicas)
        with suppress(NoNode, BadNode):
            data, stat = await store.get(path)
            state = znodes.decode_state(path, data)
            cached = cache.partition(name, index)
            partitions[name][index] = PartitionState(
                leader=state.leader,
                leader_epoch=state.leader_epoch,
                isr=state.isr,
                replicas=replicas,
                offline_replicas=() if cached is None else cached.offline_replicas,
                controller_epoch=state.controller_epoch,
                zk_version=stat.version,
                eligible=state.eligible,
                losses=state.losses,
            )

    for error in await gather_in_batches(read_state, sorted(assigned)):
        if error is not None:
            raise error
    for name in (*deleting, *await store.children(znodes.DELETE_TOPICS)):
        topics.pop(name, None)
    return topics
