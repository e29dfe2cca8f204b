"""The fence against ISR writes that a leader sent before this broker lost records.

A leader's write that adds a follower can stay on its way for seconds, as behind a stalled ZooKeeper
server. The follower may meanwhile restart without its records, and find itself outside the ISR. The
write would then make it electable. The starting broker therefore writes those partitions' states
again, unchanged. That raises their versions, on which every ISR write depends.

A fetch of the earlier process can be late too, and make the leader write with the new version. A
leader that learns of another writer's version therefore lets no follower join by its next fetches
(``RemoteReplica.suspect_fetches``).

A leader that runs Kavka reads the state again when its write fails. Kafka never does, and could no
longer change the ISR, so a cluster that may include Kafka brokers does without this fence.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication import deleted_topics, znodes
from kavka.replication.replicas.isr_writer import notify_controller
from kavka.replication.store.base import BadVersion, MetadataStore, MultiFailed, NoNode, SetData
from kavka.replication.znodes import BadNode
from kavka.runtime.time_slicing import map_in_batches

_PER_TRANSACTION: Final = 50  # fits into the lowest allowed zookeeper.max.request.bytes
_TRANSACTIONS_AT_ONCE: Final = 10


async def fence_isr_writes(
    store: MetadataStore, broker_id: int, topic_ids: Mapping[TopicPartition, bytes]
) -> None:
    """Fail all earlier writes that would add this broker to the ISRs of these partitions.

    Call this before ``leave_isrs``, which undoes those that have arrived. Raises StoreError.
    """

    async def fence(partitions: Sequence[TopicPartition]) -> list[TopicPartition]:
        found = await map_in_batches(lambda tp: _rewrite_of(store, broker_id, tp), partitions)
        rewrites = {tp: each for tp, each in zip(partitions, found, strict=True) if each}
        if rewrites:
            await _write(store, broker_id, rewrites, topic_ids)
        return [*rewrites]

    tps = [*topic_ids]
    parts = [tps[at : at + _PER_TRANSACTION] for at in range(0, len(tps), _PER_TRANSACTION)]
    fenced = await map_in_batches(fence, parts, _TRANSACTIONS_AT_ONCE)
    # The leaders learn the new versions from the controller, which spares them a failed write.
    await notify_controller(store, [tp for part in fenced for tp in part])


async def _rewrite_of(store: MetadataStore, broker_id: int, tp: TopicPartition) -> SetData | None:
    """Return the write that raises a state's version, or None if no leader can add the broker."""
    path = znodes.state_path(*tp)
    try:
        data, stat = await store.get(path)
        state = znodes.decode_state(path, data)
    except (NoNode, BadNode):
        return None
    if state.leader == NO_LEADER or broker_id in state.isr:
        return None
    return SetData(path, data, stat.version)


async def _write(
    store: MetadataStore,
    broker_id: int,
    rewrites: Mapping[TopicPartition, SetData],
    topic_ids: Mapping[TopicPartition, bytes],
) -> None:
    """Apply the writes in one transaction, or else one by one."""

    async def write_one(tp: TopicPartition) -> None:
        # The leader's own write is no substitute, because it makes no fetch suspect.
        while rewrite := await _rewrite_of(store, broker_id, tp):
            try:
                await deleted_topics.write_to_topic(store, tp.topic, topic_ids[tp], [rewrite])
            except BadVersion:
                continue
            except NoNode:  # the topic has been deleted
                pass
            return

    ids = dict.fromkeys(topic_ids[tp] for tp in rewrites)
    checks = [check for topic_id in ids for check in deleted_topics.require_unlisted(topic_id)]
    try:
        await store.multi([*checks, *rewrites.values()])
    except MultiFailed:
        await map_in_batches(write_one, [*rewrites])
