"""The offsets at which a cluster's share groups go on in a copy.

A copy can set only a start offset, and not the state of the records above it. Kafka stores a new
start offset with the next acknowledgement, so the one that it reports stays below the last
finished records. Only the lag shows that nothing is left to do.
"""

from collections.abc import Collection, Mapping
from typing import TypeAlias

from kavka.client.admin.offsets import Offset, list_offsets
from kavka.client.admin.share_offsets import ShareOffsets, share_offsets
from kavka.client.connection import ClusterClient
from kavka.client.copy.model import Commit, GroupState
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k02_list_offsets import LATEST
from kavka.protocol.topics import TopicPartition

_Ends: TypeAlias = Mapping[TopicPartition, int]


async def describe_share_groups(
    client: ClusterClient, names: Collection[str]
) -> dict[str, GroupState | KafkaError]:
    """Return each share group's offsets, or its error."""
    found = await share_offsets(client, names)
    progress = {name: each for name, each in found.items() if not isinstance(each, KafkaError)}
    ends = await _ends_of(client, progress.values())
    states: dict[str, GroupState | KafkaError] = {}
    states |= {name: each for name, each in found.items() if isinstance(each, KafkaError)}
    states |= {name: _state_of(each, ends) for name, each in progress.items()}

    # A lag of 0 covers only the records that were there before it was read.
    trailing = {name: _trailing_partitions(each, ends) for name, each in progress.items()}
    again = await share_offsets(client, [name for name, tps in trailing.items() if tps])
    for name, later in again.items():
        state = states[name]
        if isinstance(later, KafkaError):
            states[name] = later
        elif isinstance(state, GroupState):
            finished = trailing[name] & _trailing_partitions(later, ends)
            state.offsets |= {tp: Commit(ends[tp]) for tp in finished}
    return states


async def _ends_of(client: ClusterClient, groups: Collection[ShareOffsets]) -> _Ends:
    """Return the end offsets of the partitions that have a lag, as far as they can be read."""
    tps = {tp for group in groups for tp, each in group.items() if each.lag is not None}
    found = await list_offsets(client, dict.fromkeys(tps, LATEST))
    return {tp: each.offset for tp, each in found.items() if isinstance(each, Offset)}


def _state_of(progress: ShareOffsets, ends: _Ends) -> GroupState:
    state = GroupState(is_share=True, offsets={})
    for tp, each in progress.items():
        if each.error:
            state.unreadable[tp] = each.error
        if each.start is not None:
            state.offsets[tp] = Commit(each.start)
        if each.lag is not None and tp in ends:
            state.finished_counts[tp] = ends[tp] - each.lag
    return state


def _trailing_partitions(progress: ShareOffsets, ends: _Ends) -> set[TopicPartition]:
    """Return the partitions without lag whose start offset is below their end."""
    return {
        tp
        for tp, each in progress.items()
        if each.lag == 0 and each.start is not None and each.start < ends.get(tp, 0)
    }
