"""The offsets at which a cluster's share groups go on in a copy.

A copy can set only a start offset, and not the state of the records above it. Kafka stores a new
start offset with the next acknowledgement, so the one that it reports stays below the last
finished records. Only the lag shows that nothing is left to do.
"""

from collections.abc import Collection, Iterable, Mapping

from kavka.client.admin.offsets import Offset, list_offsets
from kavka.client.admin.share_offsets import ShareOffset, ShareOffsets, share_offsets
from kavka.client.connection import ClusterClient
from kavka.client.copy.model import Commit, GroupState
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k02_list_offsets import LATEST
from kavka.protocol.topics import TopicPartition


async def describe_share_groups(
    client: ClusterClient, names: Collection[str]
) -> dict[str, GroupState | KafkaError]:
    """Return each share group's offsets, or its error."""
    before = await share_offsets(client, names)
    ends = await _ends_of(client, before.values())
    after = await share_offsets(client, names)  # a lag of 0 covers only the records before it
    return {name: _state_of(before[name], ends, after[name]) for name in after}


async def _ends_of(
    client: ClusterClient, groups: Iterable[ShareOffsets | KafkaError]
) -> dict[TopicPartition, int]:
    """Return the end offsets of the partitions whose lag is known, as far as they can be read."""
    readable = (group for group in groups if not isinstance(group, KafkaError))
    tps = {tp for group in readable for tp, each in group.items() if each.lag is not None}
    found = await list_offsets(client, dict.fromkeys(tps, LATEST))
    return {tp: each.offset for tp, each in found.items() if isinstance(each, Offset)}


def _state_of(
    before: ShareOffsets | KafkaError,
    ends: Mapping[TopicPartition, int],
    after: ShareOffsets | KafkaError,
) -> GroupState | KafkaError:
    """Combine a group's progress from before and after the end offsets were read."""
    if isinstance(before, KafkaError):
        return before
    if isinstance(after, KafkaError):
        return after
    state = GroupState(is_share=True, offsets={})
    for tp, progress in after.items():
        first = before.get(tp, ShareOffset())
        if error := first.error or progress.error:
            state.unreadable[tp] = error
        if progress.start is None:
            state.without_offset.add(tp)
            continue
        state.offsets[tp] = Commit(progress.start)
        if tp not in ends or first.lag is None or progress.lag is None:
            continue
        end = ends[tp]
        state.finished_counts[tp] = range(end - progress.lag, end - first.lag + 1)
        if progress.lag == 0:
            state.offsets[tp] = Commit(max(progress.start, end))
    return state
