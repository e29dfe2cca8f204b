"""Events that a test causes by name, such as a rebalance, and the state of groups.

The events use the coordinators' own operations, so clients get the broker's real responses. The
coroutines that take ``brokers`` run like those of ``operations.py``, and raise KafkaError.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.testing.brokers import operations
from kavka.testing.brokers.expelled import ExpelledMembers
from kavka.testing.brokers.operations import TIMEOUT_MS, find_leader, run_on, wait_until

if TYPE_CHECKING:
    from kavka.broker.context import Broker

REASON: Final = "caused by a test"
STABLE: Final = "Stable"
# The client ids that guest.py uses. They sort first, so "range" gives them a lone partition.
GUEST: Final = "(kavka)"
CHAOS_GUEST: Final = "(kavka-chaos)"

_FENCE_ATTEMPTS: Final = 1_000
_FENCE_RETRY_SECONDS: Final = 0.01


class Member(NamedTuple):
    """A member of a group, and its partitions as ``(topic, partition)``."""

    member_id: str
    client_id: str
    assignment: list[tuple[str, int]]


class GroupStatus(NamedTuple):
    """A group's state under Kafka's name, its subscribed topics and its members."""

    state: str
    topics: list[str]
    members: list[Member]


UNKNOWN_GROUP: Final = GroupStatus("Dead", [], [])


# -- groups -------------------------------------------------------------------------------------


async def group_status(brokers: Sequence["Broker"], group: str) -> GroupStatus:
    """Return a group's state and members, or ``UNKNOWN_GROUP``."""
    if GROUP_METADATA_TOPIC not in brokers[0].metadata.topics:
        return UNKNOWN_GROUP
    coordinator = await operations.group_coordinator(brokers, group)
    return await operations.call_on(coordinator, partial(status_on, coordinator, group))


async def rebalance(brokers: Sequence["Broker"], group: str) -> None:
    """Start a rebalance of a consumer group."""
    await members_of(brokers, group)
    coordinator = await _consumer_group_coordinator(brokers, group)
    start = partial(coordinator.groups.rebalance, group, REASON)
    _check([await operations.call_on(coordinator, start)])


async def expel(
    brokers: Sequence["Broker"], expelled: ExpelledMembers, group: str, member: str | None
) -> None:
    """Remove the members with the member id or client id ``member``, or all members."""
    members = await members_of(brokers, group)
    ids = [each.member_id for each in members if member in (None, each.member_id, each.client_id)]
    if not ids:
        clients = sorted({each.client_id for each in members})
        raise KafkaError(
            ErrorCode.UNKNOWN_MEMBER_ID,
            f"group {group!r} has no member {member!r}; its client ids are {clients}",
        )
    coordinator = await operations.group_coordinator(brokers, group)
    await operations.call_on(
        coordinator, partial(remove_members, coordinator, expelled, group, ids)
    )


async def set_offsets(
    brokers: Sequence["Broker"],
    expelled: ExpelledMembers,
    group: str,
    offsets: Mapping[tuple[str, int], int],
) -> None:
    """Commit offsets for a group, and make its members resume from the committed offsets."""
    from kavka.broker.coordination import internal_topics

    if not offsets:
        raise ValueError("offsets must name at least one partition")
    for (topic, partition), offset in offsets.items():
        if type(offset) is not int or not 0 <= offset < 2**63:
            raise ValueError(f"an offset must be an integer of at least 0, not {offset!r}")
        await find_leader(brokers, topic, partition)
    first = brokers[0]
    await internal_topics.partition_count(
        GROUP_METADATA_TOPIC, first.config, first.metadata, first.controller
    )
    coordinator = await _consumer_group_coordinator(brokers, group)
    await run_on(coordinator, _replace_offsets(coordinator, expelled, group, offsets))


async def redeliver(
    brokers: Sequence["Broker"],
    expelled: ExpelledMembers,
    group: str,
    topic: str | None,
    last: int | None,
) -> None:
    """Rewind a group by ``last`` committed records in each partition, or to the start."""
    if last is not None and (type(last) is not int or last < 1):
        raise ValueError(f"last must be an integer of at least 1, not {last!r}")
    offsets = {}
    if await group_status(brokers, group) != UNKNOWN_GROUP:
        for each in await operations.group_offsets(brokers, group, topic):
            leader = await find_leader(brokers, each.topic, each.partition)
            rewind = partial(_rewound, leader, each, last)
            offsets[each.topic, each.partition] = await operations.call_on(leader, rewind)
    if not offsets:
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"group {group!r} has not read any topic")
    await set_offsets(brokers, expelled, group, offsets)


def remove_members(
    coordinator: "Broker", expelled: ExpelledMembers, group: str, member_ids: Iterable[str]
) -> None:
    """Remove members as a session timeout does. Must run on the coordinator's event loop."""
    from kavka.broker.groups.consumer.member import LEAVE_EPOCH
    from kavka.broker.groups.model import LeavingMember

    groups = coordinator.groups
    if groups.registry.status(group) is not ErrorCode.NONE:
        return
    if topics := status_on(coordinator, group).topics:
        expelled.topics[group] = topics
    if groups.registry.find_share(group) is None:
        leaving = [LeavingMember(each, reason=REASON) for each in member_ids]
        groups.leave(group, leaving, lambda *_: None)
        return
    from kavka.broker.groups.share.group import ShareHeartbeat

    for each in member_ids:
        groups.shares.heartbeat(group, ShareHeartbeat(each, LEAVE_EPOCH), lambda _: None)


def _rewound(leader: "Broker", position: operations.GroupOffset, last: int | None) -> int:
    topic, partition, committed, _ = position
    if last is not None and committed is not None:
        # Offsets have gaps, such as transaction markers, so subtracting would not do.
        records = operations.read(leader, topic, partition, 0)
        if offsets := deque((each.offset for each in records if each.offset < committed), last):
            return offsets[0]
    return leader.replicas.partition(topic, partition).log.log_start_offset


async def _replace_offsets(
    coordinator: "Broker",
    expelled: ExpelledMembers,
    group_id: str,
    offsets: Mapping[tuple[str, int], int],
) -> None:
    """Empty the group and commit without yielding, so that no member can rejoin in between."""
    from kavka.broker.groups.classic.group import ClassicGroup
    from kavka.broker.groups.offset_manager import CommitParams, PartitionErrors
    from kavka.broker.groups.offsets.committed import CommittedOffset

    member_ids = [each.member_id for each in status_on(coordinator, group_id).members]
    group = coordinator.groups.registry.find(group_id)
    if isinstance(group, ClassicGroup):
        member_ids += group.members.pending
    remove_members(coordinator, expelled, group_id, member_ids)
    now_ms = coordinator.clock.wall_ms()
    values = [
        (TopicPartition(*partition), CommittedOffset(offset, commit_timestamp=now_ms))
        for partition, offset in offsets.items()
    ]
    done: asyncio.Future[PartitionErrors] = coordinator.loop.create_future()
    coordinator.groups.offsets.commit(CommitParams(group_id, "", None, -1, values), done.set_result)
    _check((await done).values())


def status_on(coordinator: "Broker", group_id: str) -> GroupStatus:
    """Return a group's state and members. Must run on the coordinator's event loop."""
    from kavka.broker.groups.classic.group import ClassicGroup
    from kavka.broker.groups.model import GroupState

    registry, names = coordinator.groups.registry, coordinator.metadata.topic_name
    group = registry.find(group_id) or registry.find_share(group_id)
    if group is None:
        return UNKNOWN_GROUP
    state, members = group.state, []
    if isinstance(group, ClassicGroup):
        topics = set(group.subscribed_topics() or ())
        for member in group.members:
            members.append(Member(member.member_id, member.client_id, _assigned(member.assignment)))
            if state is GroupState.STABLE and member.owes_sync:
                state = GroupState.COMPLETING
    else:
        topics = set()
        for each in group.data.members.values():
            assigned = sorted((name, index) for t, index in each.assigned if (name := names(t)))
            members.append(Member(each.member_id, each.client_id, assigned))
            topics |= each.topics
    return GroupStatus(str(state), sorted(topics), members)


def _assigned(assignment: bytes) -> list[tuple[str, int]]:
    from kavka.protocol.records.consumer_protocol import read_assignment

    with suppress(KafkaError):  # the members are not consumers
        topics = read_assignment(assignment).assigned_partitions
        return sorted((each.topic, index) for each in topics for index in each.partitions)
    return []


async def members_of(brokers: Sequence["Broker"], group: str) -> list[Member]:
    """Return a group's members. Raises KafkaError if it has none."""
    members = (await group_status(brokers, group)).members
    if not members:
        raise KafkaError(
            ErrorCode.GROUP_ID_NOT_FOUND,
            f"group {group!r} has no members; wait until it has its assignment first",
        )
    return members


async def _consumer_group_coordinator(brokers: Sequence["Broker"], group: str) -> "Broker":
    coordinator = await operations.group_coordinator(brokers, group)
    if coordinator.groups.registry.find_share(group) is not None:
        raise KafkaError(
            ErrorCode.GROUP_ID_NOT_FOUND, f"{group!r} is a share group, not a consumer group"
        )
    return coordinator


def _check(codes: Iterable[ErrorCode]) -> None:
    for code in codes:
        if code is not ErrorCode.NONE:
            raise KafkaError(code)


# -- producers and leaders ----------------------------------------------------------------------


async def fence_producer(brokers: Sequence["Broker"], transactional_id: str) -> None:
    """Fence a transactional producer, and abort its open transaction."""
    code = ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
    if TRANSACTION_STATE_TOPIC in brokers[0].metadata.topics:
        index = brokers[0].transactions.partition_of(transactional_id)
        coordinator = await find_leader(brokers, TRANSACTION_STATE_TOPIC, index)
        code = await run_on(coordinator, bump_epoch(coordinator, transactional_id))
    if code is not ErrorCode.NONE:
        raise KafkaError(code, f"cannot fence the producer {transactional_id!r}: {code.name}")


async def bump_epoch(coordinator: "Broker", transactional_id: str) -> ErrorCode:
    """Initialize a known transactional id as a new instance of its producer does."""
    transactions = coordinator.transactions
    for _ in range(_FENCE_ATTEMPTS):
        code, transaction = transactions.describe(transactional_id)
        if transaction is not None:
            timeout_ms = transaction.current.timeout_ms
            code = (await transactions.init_producer_id(transactional_id, timeout_ms, None)).error
        if code not in (ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS):
            break
        await asyncio.sleep(_FENCE_RETRY_SECONDS)
    return code


async def move_leader(
    brokers: Sequence["Broker"], topic: str, partition: int, to: int | None
) -> int:
    """Make an in-sync follower the preferred replica, elect it, and return its id."""
    from kavka.replication.controller.operations import ElectionType

    old = await find_leader(brokers, topic, partition)
    if to == old.node_id:
        return old.node_id
    wanted = {each.node_id for each in brokers if each is not old and to in (None, each.node_id)}

    def candidates() -> set[int]:
        return wanted.intersection(old.replicas.partition(topic, partition).isr.members)

    state = brokers[0].metadata.partition(topic, partition)
    assert state is not None
    if wanted.intersection(state.replicas):  # a restarted follower may still be catching up
        await run_on(old, wait_until(lambda: bool(candidates())))
    new = min(candidates(), default=None)
    if new is None:
        where = "" if to is None else f" on broker {to}"
        raise KafkaError(
            ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
            f"partition {partition} of {topic!r} has no running in-sync follower{where}",
        )
    controller, moved = brokers[0].controller, TopicPartition(topic, partition)
    replicas = sorted(state.replicas, key=lambda each: each != new)
    outcome = await controller.alter_reassignments({moved: replicas}, timeout_ms=TIMEOUT_MS)
    if outcome[moved] is None:
        preferred = ElectionType.PREFERRED
        outcome = await controller.elect_leaders(preferred, [moved], timeout_ms=TIMEOUT_MS)
    if (error := outcome[moved]) is not None:
        raise error
    return (await find_leader(brokers, topic, partition)).node_id
