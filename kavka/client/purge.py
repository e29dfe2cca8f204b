"""Deletion of a topic's records: all of them, or those before an offset or a time."""

import asyncio
import time
from collections.abc import Iterable, Mapping
from typing import Final

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.offsets import Offset, delete_records, list_offsets
from kavka.client.admin.topics import describe_topics
from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Fetched
from kavka.client.consumer.fetcher import PARTITION_FETCH_BYTES, fetch
from kavka.client.errors import error_for_code, unwrap
from kavka.client.internal_topics import Action, require_allowed
from kavka.client.routing import send_to_leaders
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import (
    EARLIEST,
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

_NO_OFFSET: Final = -1  # from ListOffsets, if no record has the requested time or a later one
_PRESENT_MS: Final = 10_000  # a caller's "now" can be this old, as it connects first
_FIRST_FETCH_BYTES: Final = 4096  # small, since a broker fills it up with records that stay
_UNREADABLE: Final = (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.CORRUPT_MESSAGE)
"""The errors of a fetch that must not prevent a deletion."""

type _Offsets = dict[TopicPartition, int | KafkaError]


async def purge_topic(
    cluster: ClusterClient,
    topic: str,
    partition: int | None = None,
    *,
    before_offset: int | None = None,
    before_time: int | None = None,
    dry_run: bool = False,
) -> dict[int, range | KafkaError]:
    """Delete the oldest records of a topic, or of one partition.

    The deletion ends at ``before_offset``, at the first record whose timestamp is ``before_time``
    (Unix ms) or later, or else at the high watermark. A time over ten seconds ago is an error for
    a partition if the last record that it would delete there has no timestamp.

    Return the range of deleted offsets, or an error, for each partition. Raises KafkaError without
    deleting anything if the topic does not exist, is internal, or has ``cleanup.policy=compact``.
    """
    is_past = before_time is not None and before_time < time.time() * 1000 - _PRESENT_MS
    await require_allowed(cluster, [topic], Action.DELETE)
    partitions = unwrap(await describe_topics(cluster, [topic]), topic).partitions
    tps = [
        TopicPartition(topic, each.index) for each in partitions if partition in (None, each.index)
    ]
    if not tps:
        message = tr("Topic %(topic)s has no partition %(index)s", topic=topic, index=partition)
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
    _check_limit(len(tps), before_offset, before_time)
    await _require_delete_policy(cluster, topic)
    starts, ends = await _bounds(cluster, tps, before_time)
    if is_past:
        first = _known(starts)
        doomed = {tp: range(first[tp], end) for tp, end in _known(ends).items() if end > first[tp]}
        ends |= await _of_unknown_age(cluster, doomed)
    if before_offset is not None:
        ends |= {tp: _in_range(tp, before_offset, end) for tp, end in _known(ends).items()}
    if not dry_run:
        is_whole = before_offset is None and before_time is None
        limits = {tp: LATEST if is_whole else end for tp, end in _known(ends).items()}
        ends |= await delete_records(cluster, limits)
    ranges = _ranges(starts, ends)
    return {tp.partition: ranges[tp] for tp in tps}


async def records_before(
    cluster: ClusterClient, tps: Iterable[TopicPartition], before_time: int
) -> dict[TopicPartition, range | KafkaError]:
    """Return each partition's offsets before its first record at or after a time (Unix ms)."""
    return _ranges(*await _bounds(cluster, tps, before_time))


async def _bounds(
    cluster: ClusterClient, tps: Iterable[TopicPartition], before_time: int | None
) -> tuple[_Offsets, _Offsets]:
    """Return where the partitions start, and where their records before a time end."""
    starts = await _offsets(cluster, tps, EARLIEST)
    ends = starts | await _offsets(cluster, _known(starts), LATEST)
    if before_time is not None:
        # The high watermarks were read first, so a record that arrives meanwhile is kept.
        first_kept = await _offsets(cluster, _known(ends), before_time)
        ends |= {tp: offset for tp, offset in first_kept.items() if offset != _NO_OFFSET}
    return starts, ends


def _ranges(starts: _Offsets, ends: _Offsets) -> dict[TopicPartition, range | KafkaError]:
    available = _known(starts)
    return {
        tp: end if isinstance(end, KafkaError) else range(available[tp], max(available[tp], end))
        for tp, end in ends.items()
    }


async def offsets_to_free_space(
    cluster: ClusterClient, topic: str, plan: Mapping[int, range | KafkaError]
) -> dict[int, int]:
    """Return how far each partition must be purged to free disk space, if ``plan`` frees none.

    That is the end of the leader's oldest segment. The result is empty if ``plan`` frees
    space, or if that is unknown: only ListOffsets v0 lists segments, and Kafka 4 lacks it.
    """
    purged = {index: each for index, each in plan.items() if isinstance(each, range) and each}

    async def send(
        node: int, tps: list[TopicPartition]
    ) -> dict[TopicPartition, list[int] | KafkaError]:
        partitions = [
            ListOffsetsPartition(
                partition_index=tp.partition, timestamp=LATEST, max_num_offsets=2**31 - 1
            )
            for tp in tps
        ]
        request = ListOffsetsRequest(
            replica_id=-1, topics=[ListOffsetsTopic(name=topic, partitions=partitions)]
        )
        response = await cluster.send(request, ListOffsetsResponse, node, max_version=0)
        return {
            TopicPartition(topic, each.partition_index): error_for_code(each.error_code)
            if each.error_code
            else [end for end in each.old_style_offsets if end > purged[each.partition_index].start]
            for listed in response.topics
            for each in listed.partitions
        }

    found = await send_to_leaders(cluster, [TopicPartition(topic, each) for each in purged], send)
    ends = {
        tp.partition: min(each) for tp, each in found.items() if isinstance(each, list) and each
    }
    return ends if all(each.stop < ends.get(index, 0) for index, each in purged.items()) else {}


def _check_limit(partitions: int, before_offset: int | None, before_time: int | None) -> None:
    if before_offset is not None and before_time is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, tr("Specify an offset or a time, not both"))
    if before_offset is not None and partitions > 1:
        message = tr("Each partition has its own offsets. Specify the partition")
        raise KafkaError(ErrorCode.INVALID_REQUEST, message)
    # ListOffsets gives negative timestamps special meanings: -1 would select all records.
    if before_time is not None and not 0 <= before_time < 2**63:
        message = tr("The time is out of range. It must be in 1970 or later")
        raise KafkaError(ErrorCode.INVALID_REQUEST, message)


async def _offsets(
    cluster: ClusterClient, tps: Iterable[TopicPartition], timestamp: int
) -> dict[TopicPartition, int | KafkaError]:
    found = await list_offsets(cluster, dict.fromkeys(tps, timestamp))
    return {tp: each.offset if isinstance(each, Offset) else each for tp, each in found.items()}


async def _of_unknown_age(
    cluster: ClusterClient, doomed: Mapping[TopicPartition, range]
) -> dict[TopicPartition, KafkaError]:
    """Return an error for each partition whose last record among ``doomed`` has no timestamp.

    A search by time passes over such a record, however recent it is. It is known to be old only
    if an old record was written after it.
    """
    message = tr(
        "The last records to delete have no timestamps, so their age is unknown. Delete up to an "
        "offset, or delete all records"
    )
    refusal = KafkaError(ErrorCode.INVALID_REQUEST, message)
    errors = {}
    unread = []
    for tp, timestamp in (await _last_timestamps(cluster, doomed)).items():
        if isinstance(timestamp, int):
            if timestamp < 0:
                errors[tp] = refusal
        elif timestamp.code in _UNREADABLE:
            unread.append(tp)
        else:
            errors[tp] = timestamp
    # A search can still tell whether any of the records has a timestamp.
    for tp, first_timed in (await _offsets(cluster, unread, 0)).items():
        if isinstance(first_timed, KafkaError):
            errors[tp] = first_timed
        elif first_timed not in doomed[tp]:
            errors[tp] = refusal
    return errors


async def _last_timestamps(
    cluster: ClusterClient, offsets: Mapping[TopicPartition, range]
) -> dict[TopicPartition, int | KafkaError]:
    """Return the timestamp of the last record among each partition's offsets, if there is one.

    The last offsets may be transaction markers, or compacted away. So the search goes backwards,
    in windows that double in size.
    """
    timestamps: dict[TopicPartition, int | KafkaError] = {}
    windows = {tp: each[-1:] for tp, each in offsets.items()}
    positions = {tp: each.start for tp, each in windows.items()}
    cut_off: dict[TopicPartition, int] = {}  # the size of a batch that did not fit
    usual_bytes = _FIRST_FETCH_BYTES
    while positions:
        stops = {tp: windows[tp].stop for tp in positions}
        sizes = {tp: cut_off.get(tp, usual_bytes) for tp in positions}
        results = await fetch(cluster, positions, stops=stops, partition_bytes=sizes)
        usual_bytes = min(4 * usual_bytes, PARTITION_FETCH_BYTES)  # Kafka sends no part of a batch
        following = {}
        for tp in results:
            window = windows[tp]
            try:
                fetched = unwrap(results, tp)
                timestamp = await asyncio.to_thread(_last_timestamp, fetched)
            except KafkaError as error:
                timestamps[tp] = error
                continue
            if timestamp is not None:
                timestamps[tp] = timestamp
            if fetched.next_offset > positions[tp]:
                cut_off.pop(tp, None)
            elif fetched.next_batch_bytes:
                cut_off[tp] = fetched.next_batch_bytes
            if fetched.next_offset < window.stop:  # a response may lack room for all batches
                following[tp] = fetched.next_offset
            elif tp not in timestamps and window.start > offsets[tp].start:
                following[tp] = max(window.start - 2 * len(window), offsets[tp].start)
                windows[tp] = range(following[tp], window.start)
        if following == positions:  # a new leader's high watermark can lag
            timestamps |= dict.fromkeys(following, error_for_code(ErrorCode.OFFSET_NOT_AVAILABLE))
            break
        positions = following
    return timestamps


def _last_timestamp(fetched: Fetched) -> int | None:
    """Return the timestamp of the last wanted record, if any. Raises KafkaError. *Blocks*."""
    for batch in reversed(fetched.batches):
        try:
            records, _ = batch.records()
        except KafkaError as error:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from None
        if records:
            return records[-1].timestamp
    return None


def _known(offsets: Mapping[TopicPartition, int | KafkaError]) -> dict[TopicPartition, int]:
    return {tp: offset for tp, offset in offsets.items() if isinstance(offset, int)}


def _in_range(tp: TopicPartition, offset: int, end: int) -> int:
    if not 0 <= offset <= end:
        message = tr(
            "Offset %(offset)s is out of range for %(partition)s. Use an offset from 0 to %(end)s",
            offset=offset,
            partition=tp,
            end=end,
        )
        raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, message)
    return offset


async def _require_delete_policy(cluster: ClusterClient, topic: str) -> None:
    """Raise KafkaError if the topic has ``cleanup.policy=compact``.

    Brokers reject DeleteRecords for such a topic. The error raised here tells the user why.
    """
    found = await describe_configs(cluster, ConfigResource.TOPIC, [topic], only=["cleanup.policy"])
    settings = found[topic]
    # Skip the check: a user may be allowed to delete records but not to read the configs.
    if isinstance(settings, KafkaError):
        return
    if {word.strip() for each in settings for word in (each.value or "").split(",")} == {"compact"}:
        message = tr(
            "%(topic)s is a compacted topic, so its records cannot be purged. Set its "
            "cleanup.policy to compact,delete first, or delete keys with tombstones",
            topic=topic,
        )
        raise KafkaError(ErrorCode.POLICY_VIOLATION, message)
