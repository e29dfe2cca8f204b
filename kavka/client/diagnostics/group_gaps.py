"""The search for the part of a group's lag that no consumer receives.

A consumer that commits after each record never commits past the transaction markers and aborted
records at the end of a topic. Only the batch headers tell those from unread records.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from kavka.client.consumer.fetcher import fetch
from kavka.client.diagnostics.group_progress import MARKERS, Gap, Sample
from kavka.client.routing import NO_RETRIES
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient

_FETCH_BYTES: Final = (4 << 10, 64 << 10, 1 << 20, 16 << 20)  # for a partition, in each round
_LIKELY_GAP_MAX: Final = 1000  # a larger lag that cannot be read counts as records


async def find_gaps(
    cluster: "ClusterClient", first: Sample, last: Sample, starts: Mapping[TopicPartition, int]
) -> dict[TopicPartition, Gap]:
    """Return the gap in each partition that has lag, and the same offset in both samples.

    ``starts`` has the log start offsets. A group that has missed deleted records has no gap.
    """
    if last.is_share:  # the broker skips such offsets for a share group
        return {}
    idle = {}
    for tp, now in last.positions.items():
        stands_still = tp in first.positions and first.positions[tp].offset == now.offset
        is_overtaken = now.offset + MARKERS < starts.get(tp, 0)
        if stands_still and now.offset < now.end and not is_overtaken:
            idle[tp] = now
    reached = {tp: max(each.offset, starts.get(tp, 0)) for tp, each in idle.items()}
    pending = set(idle)
    unreadable = set()
    for size in _FETCH_BYTES:
        positions = {tp: reached[tp] for tp in pending}
        results = await fetch(
            cluster, positions, committed=True, partition_bytes=size, retry_policy=NO_RETRIES
        )
        for tp, result in results.items():
            if isinstance(result, KafkaError):
                unreadable.add(tp)
                pending.remove(tp)
                continue
            reached[tp] = result.position
            if result.batches or result.position >= min(result.stable_end, idle[tp].end):
                pending.remove(tp)
    gaps = {}
    for tp, (offset, end, _) in idle.items():
        is_unfinished = tp in pending or tp in unreadable
        is_likely = reached[tp] > offset or end - offset <= _LIKELY_GAP_MAX
        gaps[tp] = Gap(reached[tp] - offset, may_continue=is_unfinished and is_likely)
    return gaps
