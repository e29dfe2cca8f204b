"""Starting with fewer records than before: no leader any more of what may be gone.

In-sync replicas are believed to have every acknowledged record, in memory at least. A broker
whose machine lost power before its last records had reached the disk does not have them, but is
still named in sync; were it elected now, they would be lost, although the other replicas have
them. So before it registers, and can be elected, it takes itself out of every in-sync set, where
others are in sync or eligible to lead. (Kafka leaves it to the controller to notice that the broker
was away, which a new controller cannot. KIP-966 closes the same gap for KRaft.)

Where it led, it ends its epoch, even if it has all that was acknowledged. Followers may have copied
records that it has lost; others of the same offsets and the same epoch could not be told from them.

The same goes for a log that is not there any more: the disk is a new one, or somebody has removed a
directory. Nothing on the disk need tell of that, so at every start the broker looks which
partitions it should have. A process that was killed has lost nothing: the kernel still has what it
wrote.
"""

import logging
from collections.abc import Callable, Collection

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.isr_changes import notify_controller
from kavka.replication.store.asking import ask_all
from kavka.replication.store.base import BadVersion, MetadataStore, NoNode
from kavka.replication.store.outlasting import OutlastingStore
from kavka.replication.znodes import BadNode, StateNode

log = logging.getLogger("kavka.replication")

NO_LEADER = -1


def without(state: StateNode, broker_id: int, *, whole: bool = False) -> StateNode | None:
    """A partition's state without a broker that may have lost records; None to leave it as it is.

    It may still be elected where it is ``whole``, or nobody else may, who could have more.
    """
    after = state
    if not whole and broker_id in state.complete and state.complete != (broker_id,):
        isr = tuple(each for each in state.isr if each != broker_id)
        eligible = tuple(each for each in state.eligible if each != broker_id)
        if not isr:  # then nobody leads, and each of the others may
            isr, eligible = eligible, ()
        after = after._replace(isr=isr, eligible=eligible)
    if state.leader == broker_id:
        after = after._replace(leader=NO_LEADER, leader_epoch=state.leader_epoch + 1)
    return None if after is state else after


async def leave_in_sync_sets(
    store: MetadataStore,
    broker_id: int,
    whole: Collection[TopicPartition],
    may_lack: Callable[[TopicPartition], bool],
) -> list[TopicPartition]:
    """Where the broker ``may_lack`` records, end its leadership, and take it out of the in-sync set
    unless it has kept what was acknowledged (``whole``). Give the partitions that have changed.

    Raises StoreError.
    """
    store = OutlastingStore(store)
    left = [
        tp
        for tp in await _replicas_of(store, broker_id)
        if may_lack(tp) and await _leave(store, broker_id, tp, tp in whole)
    ]
    if left:
        await notify_controller(store, left)
        log.warning(
            "Records may be gone, with the power or with their directory: this broker steps back "
            "until it has them again or is elected anew partitions=%d first=%s",
            len(left),
            left[0],
        )
    return left


async def _replicas_of(store: MetadataStore, broker_id: int) -> list[TopicPartition]:
    own: list[TopicPartition] = []
    topics = sorted(await store.children(znodes.TOPICS))
    paths = [znodes.topic_path(topic) for topic in topics]
    for topic, path, answer in zip(topics, paths, await ask_all(store.get, paths), strict=True):
        try:
            if isinstance(answer, BaseException):
                raise answer
            node = znodes.decode_topic(path, answer[0])
        except (NoNode, BadNode):
            continue  # gone, or nothing that anybody could lead
        for index, replicas in sorted(node.partitions.items()):
            if broker_id in replicas:
                own.append(TopicPartition(topic, index))
    return own


async def _leave(store: MetadataStore, broker_id: int, tp: TopicPartition, whole: bool) -> bool:
    path = znodes.state_path(*tp)
    attempted = False  # a write whose response was lost conflicts with itself when it is resent
    while True:
        try:
            data, stat = await store.get(path)
            state = without(znodes.decode_state(path, data), broker_id, whole=whole)
            if state is None:
                return attempted
            attempted = True
            await store.set(path, znodes.encode_state(state), stat.version)
        except (NoNode, BadNode):
            return False
        except BadVersion:
            continue
        return True
