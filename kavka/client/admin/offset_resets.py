"""Plans and applies offset resets of inactive consumer and share groups, and deletes offsets."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, Literal

import msgspec

from kavka.client.admin.groups import (
    DEAD,
    SHARE,
    Group,
    committed_offsets,
    describe_groups,
    is_share_group,
)
from kavka.client.admin.offsets import Offset, list_offsets
from kavka.client.admin.share_offsets import alter_share_offsets, share_offsets
from kavka.client.admin.topics import describe_topics
from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code, error_or_none, unwrap
from kavka.client.routing import GROUP, send_to_coordinators
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from kavka.protocol.messages.k47_offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

INACTIVE: Final = ("Empty", DEAD)

ResetStrategy = Literal[
    "earliest", "latest", "current", "offset", "shift", "time", "duration", "group"
]
"""The way in which an offset reset chooses the new offset.

Four strategies take an argument in :attr:`Target.value`:

* ``offset``: the new offset.
* ``shift``: the number of records to move by.
* ``time``: a Unix timestamp in ms.
* ``duration``: the number of ms to go back from now.

``group`` copies the offsets of the group in :attr:`Target.group`.
"""


class Target(msgspec.Struct, frozen=True):
    """Target position of an offset reset. ``how=group`` copies the offsets of ``group``."""

    how: ResetStrategy
    value: int = 0
    group: str | None = None

    def __post_init__(self) -> None:
        if (self.how == "group") != (self.group is not None):
            raise ValueError(tr("how=group and the field group must be used together"))


class Move(msgspec.Struct, frozen=True):
    """Offset of one partition before and after a reset."""

    topic: str
    partition: int
    before: int | None
    after: int
    note: str | None = None  # set if the requested offset was out of range


async def partitions_of(
    cluster: ClusterClient, topics: Mapping[str, Iterable[int] | None]
) -> list[TopicPartition]:
    """Return the selected partitions of the given topics as one list.

    ``topics`` maps each topic to partition indexes, or to None for all partitions. Raises
    KafkaError if a partition does not exist.
    """
    described = await describe_topics(cluster, topics)
    tps = []
    for name, requested in topics.items():
        existing = [each.index for each in unwrap(described, name).partitions]
        chosen = existing if requested is None else list(requested)
        missing = [TopicPartition(name, index) for index in chosen if index not in existing]
        if missing:
            raise KafkaError(
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
                tr(
                    'The partitions "%(partitions)s" do not exist',
                    partitions=",".join(map(str, missing)),
                ),
            )
        tps += [TopicPartition(name, index) for index in chosen]
    return tps


async def require_partitions(cluster: ClusterClient, tps: Iterable[TopicPartition]) -> None:
    """Raise KafkaError if one of the partitions does not exist."""
    topics: dict[str, list[int]] = {}
    for tp in tps:
        topics.setdefault(tp.topic, []).append(tp.partition)
    await partitions_of(cluster, topics)


async def plan_reset(
    cluster: ClusterClient,
    group: str,
    target: Target | Mapping[TopicPartition, int],
    tps: Iterable[TopicPartition] | None = None,
    *,
    share: bool = False,
) -> list[Move]:
    """Return each partition's offset before and after a reset, without performing the reset.

    ``target`` is either a map of partitions to new offsets, or a strategy such as "earliest".
    ``tps`` lists the partitions that a strategy applies to; the default is all partitions that the
    group, or the group to copy from, has offsets for. If ``share`` is true and the group exists, it
    must be a share group.

    Raises KafkaError; the code is NON_EMPTY_GROUP if the group has members.
    """
    current = await _offsets_of(cluster, group, await _require_inactive(cluster, group, share))
    committed = {tp: offset for tp, offset in current.items() if offset is not None}
    if not isinstance(target, Target):
        requested = dict(target)
    elif target.group is not None:
        requested = await _copied_offsets(cluster, target.group, tps)
    else:
        chosen = sorted(current) if tps is None else list(tps)
        requested = await _target_offsets(cluster, target, chosen, committed)
    starts, ends = await asyncio.gather(
        list_offsets(cluster, dict.fromkeys(requested, EARLIEST)),
        list_offsets(cluster, dict.fromkeys(requested, LATEST)),
    )
    moves = []
    for tp, offset in sorted(requested.items()):
        low, high = unwrap(starts, tp).offset, unwrap(ends, tp).offset
        after = min(max(offset, low), high)
        note = None
        if after != offset:
            side = tr("higher than latest") if offset > high else tr("lower than earliest")
            note = tr(
                "New offset (%(offset)s) is %(side)s offset for topic partition %(partition)s. "
                "Value will be set to %(after)s",
                offset=offset,
                side=side,
                partition=tp,
                after=after,
            )
        moves.append(Move(tp.topic, tp.partition, committed.get(tp), after, note))
    return moves


async def _offsets_of(
    cluster: ClusterClient, group: str, is_share: bool
) -> dict[TopicPartition, int | None]:
    """Return a group's committed offsets, or a share group's start offsets, which can be unset."""
    if is_share:
        shared = unwrap(await share_offsets(cluster, [group]), group)
        return {tp: each.start for tp, each in shared.items()}
    offsets = unwrap(await committed_offsets(cluster, [group]), group)
    return {tp: each.offset for tp, each in offsets.items()}


async def _copied_offsets(
    cluster: ClusterClient, source: str, tps: Iterable[TopicPartition] | None
) -> dict[TopicPartition, int]:
    """Return the offsets that the group ``source`` has in ``tps``, by default in all partitions.

    Raises KafkaError if it has none, or none in one of the selected topics.
    """
    found = await _offsets_of(cluster, source, await is_share_group(cluster, source))
    offsets = {tp: offset for tp, offset in found.items() if offset is not None}
    if not offsets:
        message = tr("Group '%(name)s' does not exist or has no offsets to copy", name=source)
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, message)
    if tps is None:
        return offsets
    selected = list(tps)
    copied = {tp: offsets[tp] for tp in selected if tp in offsets}
    if missing := {tp.topic for tp in selected} - {tp.topic for tp in copied}:
        message = tr(
            "Group '%(name)s' has no offsets in the selected partitions of %(topics)s",
            name=source,
            topics=", ".join(sorted(missing)),
        )
        raise KafkaError(ErrorCode.INVALID_REQUEST, message)
    return copied


async def reset_offsets(
    cluster: ClusterClient, group: str, moves: Iterable[Move], *, share: bool = False
) -> dict[TopicPartition, KafkaError | None]:
    """Commit the new offsets that :func:`plan_reset` returned. Return each partition's error.

    ``share`` says that the group is a share group, or is to be created as one. Raises KafkaError.
    If the group has members, the code is NON_EMPTY_GROUP and nothing is changed.
    """
    offsets = {TopicPartition(move.topic, move.partition): move.after for move in moves}
    write = alter_share_offsets if share else _commit
    try:
        return await write(cluster, group, offsets)
    except KafkaError as error:
        if error.code is ErrorCode.NON_EMPTY_GROUP:
            await _require_inactive(cluster, group, share)  # its error names the group's state
        raise


async def prepare_resets(cluster: ClusterClient, names: Iterable[str]) -> set[str]:
    """Look up groups, so that each reset takes one request. Return those that are share groups.

    Raises KafkaError.
    """
    described = await describe_groups(cluster, names)
    groups: list[Group] = [unwrap(described, name) for name in described]
    cluster.prefetched_coordinators |= {(GROUP, each.name): each.coordinator for each in groups}
    return {each.name for each in groups if each.type == SHARE}


async def _commit(
    cluster: ClusterClient, group: str, offsets: Mapping[TopicPartition, int]
) -> dict[TopicPartition, KafkaError | None]:
    """Commit as a non-member, which a coordinator allows only if the group has no members."""
    topics: defaultdict[str, list[OffsetCommitRequestPartition]] = defaultdict(list)
    for tp, offset in offsets.items():
        partition = OffsetCommitRequestPartition(
            partition_index=tp.partition, committed_offset=offset, committed_metadata=""
        )
        topics[tp.topic].append(partition)

    async def send(
        node: int, names: list[str]
    ) -> Mapping[str, dict[TopicPartition, KafkaError | None]]:
        request = OffsetCommitRequest(
            group_id=group,
            topics=[OffsetCommitRequestTopic(name=t, partitions=p) for t, p in topics.items()],
        )
        response = await cluster.send(request, OffsetCommitResponse, node, min_version=2)
        results = {
            TopicPartition(topic.name, each.partition_index): _committed(each.error_code)
            for topic in response.topics
            for each in topic.partitions
        }
        return {group: results}

    return unwrap(await send_to_coordinators(cluster, [group], send), group)


_GROUP_ERRORS: Final = (  # errors that apply to the whole request
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.GROUP_AUTHORIZATION_FAILED,
)
_MEMBER_ERRORS: Final = (
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.STALE_MEMBER_EPOCH,
    ErrorCode.REBALANCE_IN_PROGRESS,
)


def _committed(code: int) -> KafkaError | None:
    if code in _GROUP_ERRORS:
        raise error_for_code(code)
    if code in _MEMBER_ERRORS:
        raise KafkaError(  # a member joined after the plan was made
            ErrorCode.NON_EMPTY_GROUP, tr("Assignments can only be reset if the group is inactive.")
        )
    return error_or_none(code)


async def _require_inactive(cluster: ClusterClient, name: str, share: bool) -> bool:
    """Check that a group has no members, and return whether to treat it as a share group.

    Raises KafkaError if the group has members.
    """
    group: Group = unwrap(await describe_groups(cluster, [name]), name)
    if share:
        require_share_group(group)
    if group.state not in INACTIVE:
        raise KafkaError(
            ErrorCode.NON_EMPTY_GROUP,
            tr(
                "Assignments can only be reset if the group '%(name)s' is inactive, but the "
                "current state is %(state)s.",
                name=name,
                state=group.state,
            ),
        )
    return share or group.type == SHARE


def require_share_group(group: Group) -> None:
    """Raise KafkaError if the group exists but is not a share group."""
    if group.type != SHARE and group.state != DEAD:
        raise KafkaError(
            ErrorCode.GROUP_ID_NOT_FOUND,
            tr("Group '%(name)s' is not a share group.", name=group.name),
        )


async def _target_offsets(
    cluster: ClusterClient,
    target: Target,
    tps: list[TopicPartition],
    committed: Mapping[TopicPartition, int],
) -> dict[TopicPartition, int]:
    match target.how:
        case "earliest":
            return await _offsets_for_time(cluster, tps, EARLIEST)
        case "latest":
            return await _offsets_for_time(cluster, tps, LATEST)
        case "offset":
            return dict.fromkeys(tps, target.value)
        case "time":
            return await _offsets_for_time(cluster, tps, target.value)
        case "duration":
            timestamp = time.time_ns() // 1_000_000 - target.value
            return await _offsets_for_time(cluster, tps, max(timestamp, 0))
        case "current":
            others = [tp for tp in tps if tp not in committed]
            ends = await _offsets_for_time(cluster, others, LATEST)
            return {p: committed[p] if p in committed else ends[p] for p in tps}
        case "shift":
            for tp in tps:
                if tp not in committed:
                    raise KafkaError(
                        ErrorCode.INVALID_REQUEST,
                        tr(
                            "Cannot shift offset for partition %(partition)s since there is no "
                            "current committed offset",
                            partition=tp,
                        ),
                    )
            return {tp: committed[tp] + target.value for tp in tps}
    raise AssertionError(target.how)


async def _offsets_for_time(
    cluster: ClusterClient, tps: list[TopicPartition], timestamp: int
) -> dict[TopicPartition, int]:
    """Return each partition's first offset at or after a timestamp.

    If all records of a partition are older, the partition's end offset is used.
    """
    found = await list_offsets(cluster, dict.fromkeys(tps, timestamp))
    offsets = {tp: unwrap(found, tp).offset for tp in tps}
    late = [tp for tp, offset in offsets.items() if offset < 0]
    if late:
        ends: Mapping[TopicPartition, Offset | KafkaError]
        ends = await list_offsets(cluster, dict.fromkeys(late, LATEST))
        offsets |= {tp: unwrap(ends, tp).offset for tp in late}
    return offsets


async def delete_offsets(
    cluster: ClusterClient, group: str, tps: Iterable[TopicPartition]
) -> dict[TopicPartition, KafkaError | None]:
    """Delete a group's committed offsets in partitions that it no longer consumes.

    Raises KafkaError for errors that apply to the whole group.
    """
    topics: defaultdict[str, list[OffsetDeleteRequestPartition]] = defaultdict(list)
    for tp in tps:
        partition = OffsetDeleteRequestPartition(partition_index=tp.partition)
        topics[tp.topic].append(partition)

    async def send(
        node: int, names: list[str]
    ) -> Mapping[str, KafkaError | dict[TopicPartition, KafkaError | None]]:
        request = OffsetDeleteRequest(
            group_id=group,
            topics=[OffsetDeleteRequestTopic(name=t, partitions=p) for t, p in topics.items()],
        )
        response = await cluster.send(request, OffsetDeleteResponse, node)
        if response.error_code:
            return {group: error_for_code(response.error_code)}
        results = {
            TopicPartition(topic.name, each.partition_index): error_or_none(each.error_code)
            for topic in response.topics
            for each in topic.partitions
        }
        return {group: results}

    return unwrap(await send_to_coordinators(cluster, [group], send), group)
