"""Cache of encoded Metadata responses.

Clients request metadata often, and it rarely changes. So each topic is encoded once per (version,
listener), and a response is assembled from a head (the brokers), the cached topic fragments and a
tail. A fragment stays valid as long as the ``MetadataCache`` holds the same ``TopicMetadata``
object and the same brokers. The fragments of a deleted topic are dropped at once.

The fragments are sliced out of complete responses produced by the codec, so the wire layout is
defined in only one place.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from struct import Struct
from typing import Final

from kavka.broker.requests import time_slicing
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import AUTHORIZED_OPERATIONS_OMITTED
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k03_metadata import (
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from kavka.protocol.primitives import uvarint
from kavka.protocol.topics import INTERNAL_TOPICS, NO_LEADER, TopicPartition
from kavka.replication.metadata import MetadataCache, PartitionState, TopicMetadata

_COUNT: Final = Struct(">i")
_MANY_PARTITIONS: Final = 100  # topics with more partitions are encoded in time slices
_LISTENER_NOT_FOUND_SINCE: Final = 6
_DEAD_REPLICAS_SINCE: Final = 1


class _Fragments:
    """The cached, already encoded parts of Metadata responses.

    There is one instance for each combination of version, listener and authorized operations.
    """

    __slots__ = ("all_topics", "all_topics_version", "head", "tail", "topic_fragments")

    def __init__(self, head: bytes, tail: bytes) -> None:
        self.head = head  # everything before the topic count
        self.tail = tail
        self.topic_fragments: dict[str, tuple[TopicMetadata, bytes]] = {}
        self.all_topics = b""
        self.all_topics_version = -1


class MetadataResponseCache:
    """An encoder of Metadata responses that caches the encoded topics.

    Pass the same ``MetadataCache`` in every call to one encoder. The encoder watches it for
    deleted topics.
    """

    def __init__(self) -> None:
        self._brokers_version = -1
        self._encoded: dict[tuple[int, str, int, int], _Fragments] = {}
        self._bounds: dict[int, tuple[int, int]] = {}

    def encode(
        self,
        metadata: MetadataCache,
        version: int,
        listener: str,
        topics: Iterable[TopicMetadata] | None,
        failed: Iterable[MetadataResponseTopic] = (),
        *,
        topic_operations: int = AUTHORIZED_OPERATIONS_OMITTED,
        cluster_operations: int = AUTHORIZED_OPERATIONS_OMITTED,
        operations_of: Callable[[str], int] | None = None,
    ) -> SlicedWork[bytes]:
        """Encode the body of a Metadata response.

        ``topics`` lists the topics to describe, or is None for all topics. ``failed`` holds
        further topics, which are returned with an error. If the client's authorized operations
        differ by topic, ``operations_of`` is a function that returns the operations for a topic
        name.
        """
        if self._brokers_version != metadata.brokers_version:
            if self._brokers_version < 0:
                metadata.on_partitions_deleted(self._forget)
            self._encoded.clear()
            self._brokers_version = metadata.brokers_version
        cache_key = (version, listener, topic_operations, cluster_operations)
        encoded = self._encoded.get(cache_key)
        if encoded is None:
            encoded = self._encoded[cache_key] = self._encode_head_and_tail(
                metadata, version, listener, cluster_operations
            )
        if topics is None:
            metadata_version = metadata.version
            if encoded.all_topics_version != metadata_version:
                whole = yield from self._join(
                    metadata, encoded, cache_key, metadata.topics.values(), ()
                )
                if metadata.version != metadata_version:
                    return whole  # the metadata changed while encoding, so do not cache the result
                encoded.all_topics = whole
                encoded.all_topics_version = metadata_version
            return encoded.all_topics
        return (yield from self._join(metadata, encoded, cache_key, topics, failed, operations_of))

    def _forget(self, deleted: Sequence[TopicPartition]) -> None:
        names = {partition.topic for partition in deleted}
        for encoded in self._encoded.values():
            encoded.all_topics, encoded.all_topics_version = b"", -1
            for name in names:
                encoded.topic_fragments.pop(name, None)

    def _encode_head_and_tail(
        self, metadata: MetadataCache, version: int, listener: str, cluster_operations: int
    ) -> _Fragments:
        brokers = []
        for broker in metadata.brokers.values():
            endpoint = broker.endpoint(listener)
            if endpoint is not None:
                brokers.append(
                    MetadataResponseBroker(
                        node_id=broker.id,
                        host=endpoint.host,
                        port=endpoint.port,
                        rack=broker.rack,
                    )
                )
        without_topics = codec.encode(
            MetadataResponse(
                brokers=brokers,
                cluster_id=metadata.cluster_id,
                controller_id=metadata.controller_id,
                cluster_authorized_operations=cluster_operations,
            ),
            version,
        )
        tail = len(without_topics) - self._topic_bounds(version)[1]
        count = 1 if MetadataResponse.is_flexible(version) else _COUNT.size
        return _Fragments(without_topics[: tail - count], without_topics[tail:])

    def _join(
        self,
        metadata: MetadataCache,
        encoded: _Fragments,
        cache_key: tuple[int, str, int, int],
        topics: Iterable[TopicMetadata],
        failed: Iterable[MetadataResponseTopic],
        operations_of: Callable[[str], int] | None = None,
    ) -> SlicedWork[bytes]:
        version, listener, topic_operations, _ = cache_key
        topic_fragments = encoded.topic_fragments
        parts = [encoded.head, b""]
        for topic in topics:
            name = topic.name
            if operations_of is not None:
                operations = operations_of(name)
                response = yield from topic_response(topic, metadata, version, listener, operations)
                parts.append((yield from self._encode_topic(response, version)))
                continue
            fragment = topic_fragments.get(name)
            if fragment is None or fragment[0] is not topic:
                response = yield from topic_response(
                    topic, metadata, version, listener, topic_operations
                )
                data = yield from self._encode_topic(response, version)
                fragment = (topic, data)
                if name in metadata.topics:  # it may have been deleted while encoding
                    topic_fragments[name] = fragment
            parts.append(fragment[1])
        for failed_topic in failed:
            parts.append((yield from self._encode_topic(failed_topic, version)))
        count = len(parts) - 2
        if MetadataResponse.is_flexible(version):
            parts[1] = uvarint(count + 1)
        else:
            parts[1] = _COUNT.pack(count)
        parts.append(encoded.tail)
        return b"".join(parts)

    def _encode_topic(self, topic: MetadataResponseTopic, version: int) -> SlicedWork[bytes]:
        start, tail = self._topic_bounds(version)
        response = MetadataResponse(topics=[topic])
        if len(topic.partitions) > _MANY_PARTITIONS:
            whole = yield from time_slicing.encode(response, version)
        else:
            whole = codec.encode(response, version)
            yield
        return whole[start : len(whole) - tail]

    def _topic_bounds(self, version: int) -> tuple[int, int]:
        """Return how many bytes precede and follow the topics in a response without brokers.

        To find where the topics begin, this method encodes a response with no topics and a response
        with one topic. The first byte in which the two differ is the last byte of the topic count,
        and the topics follow that byte.
        """
        bounds = self._bounds.get(version)
        if bounds is None:
            none = codec.encode(MetadataResponse(), version)
            one = codec.encode(MetadataResponse(topics=[MetadataResponseTopic(name="")]), version)
            start = next(i for i in range(len(one)) if none[i : i + 1] != one[i : i + 1]) + 1
            bounds = self._bounds[version] = start, len(none) - start
        return bounds


def topic_response(
    topic: TopicMetadata,
    metadata: MetadataCache,
    version: int,
    listener: str,
    operations: int = AUTHORIZED_OPERATIONS_OMITTED,
) -> SlicedWork[MetadataResponseTopic]:
    """Build the response entry for a topic as seen by the clients of ``listener``."""
    reachable = reachable_brokers(metadata, listener)
    alive = metadata.brokers
    partitions = []
    for index, state in topic.partitions.items():
        partitions.append(_partition(index, state, alive, reachable, version))
        yield
    return MetadataResponseTopic(
        name=topic.name,
        topic_id=topic.topic_id,
        is_internal=topic.name in INTERNAL_TOPICS,
        partitions=partitions,
        topic_authorized_operations=operations,
    )


def reachable_brokers(metadata: MetadataCache, listener: str) -> set[int]:
    """Return the live brokers that have the listener."""
    return {each.id for each in metadata.brokers.values() if each.endpoint(listener) is not None}


def offline_replicas(state: PartitionState, reachable: set[int]) -> list[int]:
    """Return the replicas that have failed, or that the client cannot reach."""
    if not state.offline_replicas and reachable.issuperset(state.replicas):
        return []
    return [r for r in state.replicas if r in state.offline_replicas or r not in reachable]


def _partition(
    index: int,
    state: PartitionState,
    alive: Mapping[int, object],
    reachable: set[int],
    version: int,
) -> MetadataResponsePartition:
    replicas, isr = list(state.replicas), list(state.isr)
    if version < _DEAD_REPLICAS_SINCE:
        replicas = [replica for replica in replicas if replica in reachable]
        isr = [replica for replica in isr if replica in reachable]
    partition = MetadataResponsePartition(
        partition_index=index,
        leader_id=state.leader,
        leader_epoch=state.leader_epoch,
        replica_nodes=replicas,
        isr_nodes=isr,
        offline_replicas=offline_replicas(state, reachable),
    )
    if state.leader not in reachable:
        partition.error_code = ErrorCode.LEADER_NOT_AVAILABLE
        if state.leader in alive and version >= _LISTENER_NOT_FOUND_SINCE:
            partition.error_code = ErrorCode.LISTENER_NOT_FOUND
        partition.leader_id = NO_LEADER
        # The last ISR member stays in the stored ISR while it is down.
        if state.leader not in alive:
            partition.isr_nodes = []
    elif version < _DEAD_REPLICAS_SINCE and (
        len(replicas) < len(state.replicas) or len(isr) < len(state.isr)
    ):
        partition.error_code = ErrorCode.REPLICA_NOT_AVAILABLE
    return partition
