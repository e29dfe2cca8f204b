"""The fence against ISR writes that a leader sent before this broker lost records.

A leader's write that adds a follower can stay on its way for seconds, as behind a stalled ZooKeeper
server. The follower may meanwhile restart without its records, and find itself outside the ISR. The
write would then make it electable. The starting broker therefore writes those partitions' states
again, unchanged. That raises their versions, on which every ISR write depends.

A fetch of the earlier process can be late too, and make the leader write with the new version. A
leader that learns of another writer's version therefore lets no follower join by its next fetches
(``RemoteReplica.suspect_fetches``). That version can also come with a new leader epoch.

A leader that runs Kavka reads the state again when its write fails. Kafka never does, and could no
longer change the ISR, so a cluster that may include Kafka brokers does without this fence.
"""

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Final

from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication import deleted_topics, znodes
from kavka.replication.replicas.isr_writer import notify_controller
from kavka.replication.store.base import MetadataStore, MultiFailed, NoNode, SetData
from kavka.replication.znodes import BadNode, StateNode
from kavka.runtime.time_slicing import map_in_batches

_PER_TRANSACTION: Final = 50  # fits into the lowest allowed zookeeper.max.request.bytes
_TRANSACTIONS_AT_ONCE: Final = 10


async def fence_isr_writes(
    store: MetadataStore, broker_id: int, topic_ids: Mapping[TopicPartition, bytes]
) -> set[TopicPartition]:
    """Fail all earlier writes that would add this broker to the ISRs of these partitions.

    Return the partitions that were not written, because the broker was in their ISR or their
    transaction met a conflict. Pass them to ``leave_isrs``, which fences them one by one. A
    leader's own write is no substitute, as it makes no fetch suspect. Raises StoreError.
    """

    async def fence(partitions: Sequence[TopicPartition]) -> list[TopicPartition]:
        found = await map_in_batches(lambda tp: _rewrite_of(store, broker_id, tp), partitions)
        rewrites = {tp: each for tp, each in zip(partitions, found, strict=True) if each}
        return await _write(store, rewrites, topic_ids) if rewrites else []

    tps = [*topic_ids]
    parts = [tps[at : at + _PER_TRANSACTION] for at in range(0, len(tps), _PER_TRANSACTION)]
    fenced = [*chain(*await map_in_batches(fence, parts, _TRANSACTIONS_AT_ONCE))]
    # The leaders learn the new versions from the controller, which spares them a failed write.
    await notify_controller(store, fenced)
    return topic_ids.keys() - fenced


def needs_fence(state: StateNode, broker_id: int) -> bool:
    """Return whether a leader can add the broker to the partition's ISR."""
    return state.leader != NO_LEADER and broker_id not in state.isr


async def _rewrite_of(store: MetadataStore, broker_id: int, tp: TopicPartition) -> SetData | None:
    """Return the write that raises a state's version, or None if no leader can add the broker."""
    path = znodes.state_path(*tp)
    try:
        data, stat = await store.get(path)
        state = znodes.decode_state(path, data)
    except (NoNode, BadNode):
        return None
    return SetData(path, data, stat.version) if needs_fence(state, broker_id) else None


async def _write(
    store: MetadataStore,
    rewrites: Mapping[TopicPartition, SetData],
    topic_ids: Mapping[TopicPartition, bytes],
) -> list[TopicPartition]:
    """Apply the writes in one transaction, and return their partitions, or none if it fails."""
    ids = dict.fromkeys(topic_ids[tp] for tp in rewrites)
    checks = [check for topic_id in ids for check in deleted_topics.require_unlisted(topic_id)]
    try:
        await store.multi([*checks, *rewrites.values()])
    except MultiFailed:
        return []
    return [*rewrites]
