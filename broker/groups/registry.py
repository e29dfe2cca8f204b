"""Lookup, creation and removal of the groups that this broker coordinates."""

import math
from collections.abc import Callable, Iterator
from itertools import chain
from typing import TYPE_CHECKING

from kavka.broker.coordination.ownership import PartitionOwnership, partition_for
from kavka.broker.coordination.timers import DeadlineTimer
from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.loading import AnyGroup, GroupPartition, GroupReplay
from kavka.broker.groups.model import GroupImage, GroupState, Moment
from kavka.broker.groups.rebalance_history import RebalanceEvent, RebalanceHistory
from kavka.broker.groups.settings import GroupSettings
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.groups.share.group import ShareGroup

log = get_logger("kavka.groups")


class GroupRegistry:
    """The groups in the ``__consumer_offsets`` partitions that this broker leads.

    ``partition_count`` returns the topic's total number of partitions. ``random_id`` generates the
    random part of a member id.
    """

    def __init__(
        self,
        settings: GroupSettings,
        clock: Clock,
        owned: PartitionOwnership[GroupPartition, GroupReplay],
        deadlines: DeadlineTimer,
        partition_count: Callable[[], int],
        random_id: Callable[[], str],
    ) -> None:
        self.settings = settings
        self.active = False  # true while the coordinator is started
        self.history = RebalanceHistory()
        self._clock = clock
        self._owned = owned
        self._deadlines = deadlines
        self._partition_count = partition_count
        self._random_id = random_id

    def partition_of(self, group_id: str) -> int:
        """Return the ``__consumer_offsets`` partition that stores this group."""
        return partition_for(group_id, self._partition_count())

    def status(self, group_id: str, *, may_be_empty: bool = False) -> ErrorCode:
        """Return NONE if this broker can serve the group now, otherwise the error to send.

        ``may_be_empty`` allows an empty group id, which clients without a ``group.id`` use to store
        offsets.
        """
        if not group_id and not may_be_empty:
            return ErrorCode.INVALID_GROUP_ID
        if len(group_id) > limits.GROUP_TEXT_CHARACTERS_MAX:
            return ErrorCode.INVALID_GROUP_ID
        if not self.active:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        owned = self._owned.get(self.partition_of(group_id))
        if owned is None:
            return ErrorCode.NOT_COORDINATOR
        if owned.loading:
            return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        if owned.failed:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        return ErrorCode.NONE

    def owner_of(self, group_id: str) -> GroupPartition:
        """Return the ``__consumer_offsets`` partition that holds the group.

        Call this only after :meth:`status` has returned NONE for the group.
        """
        owned = self._owned.get(self.partition_of(group_id))
        assert owned is not None
        return owned

    def put(self, group: AnyGroup) -> None:
        """Register a group, replacing any group with the same id."""
        self.owner_of(group.group_id).groups[group.group_id] = group

    def find(self, group_id: str) -> AnyGroup | None:
        """Return the classic or consumer group, or None if this broker does not have it."""
        owned = self._owned.get(self.partition_of(group_id))
        return None if owned is None else owned.groups.get(group_id)

    def find_share(self, group_id: str) -> "ShareGroup | None":
        """Return the share group with this id, or None if this broker has no such group.

        A Kavka release without share groups may have created a classic or consumer group with the
        same id. The share group is then hidden until that other group is deleted.
        """
        owned = self._owned.get(self.partition_of(group_id))
        if owned is None or group_id in owned.groups:
            return None
        return owned.share_groups.get(group_id)

    def not_found_message(self, group_id: str, group_type: str) -> str:
        """Return the message of GROUP_ID_NOT_FOUND for a request that needs ``group_type``."""
        if self.find(group_id) is None and self.find_share(group_id) is None:
            return f"Group {group_id} not found."
        return f"Group {group_id} is not a {group_type} group."

    def share_groups(self) -> Iterator["ShareGroup"]:
        """Iterate over the share groups, except those hidden by another group with the same id."""
        for owned in self._owned:
            yield from [g for name, g in owned.share_groups.items() if name not in owned.groups]

    def with_deadlines(self) -> Iterator["AnyGroup | ShareGroup"]:
        """Iterate over the groups that wait for a timeout, as those with members do."""
        group_ids = self._deadlines.keys()
        for owned in self._owned:
            for group_id in owned.groups.keys() & group_ids:
                yield owned.groups[group_id]
            for group_id in owned.share_groups.keys() & group_ids:
                if group_id not in owned.groups:
                    yield owned.share_groups[group_id]

    def forget_share(self, group_id: str) -> None:
        """Remove a deleted share group from the registry."""
        del self.owner_of(group_id).share_groups[group_id]
        self._deadlines.forget(group_id)
        self.history.forget(group_id)

    @property
    def is_full(self) -> bool:
        """Whether the number of groups has reached ``group.max.count``."""
        count = sum(len(owned.groups) + len(owned.share_groups) for owned in self._owned)
        return count >= self.settings.max_count

    def check_group_limit(self, group_id: str) -> None:
        """Raise POLICY_VIOLATION if creating ``group_id`` would exceed ``group.max.count``."""
        if self.is_full:
            log.warning(
                "Group rejected: limit reached group.max.count=%d group=%.128s",
                self.settings.max_count,
                group_id,
            )
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION,
                f"The limit of group.max.count={self.settings.max_count} groups is reached",
            )

    def find_or_create(self, group_id: str) -> AnyGroup:
        """Return the group, creating it if needed.

        Raises POLICY_VIOLATION at the group limit, and GROUP_ID_NOT_FOUND for a share group.
        """
        owned = self.owner_of(group_id)
        group = owned.groups.get(group_id)
        if group is None:
            if group_id in owned.share_groups:
                raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
            self.check_group_limit(group_id)
            group = owned.groups[group_id] = self.new(group_id)
        return group

    def discard_if_unused(self, group: AnyGroup) -> None:
        """Remove a group that was created for a request, if the request left the group unused."""
        if group.is_deletable and group.generation == 0:
            group.mark_dead()
            self.forget(group)

    def forget(self, group: AnyGroup) -> None:
        """Remove a Dead group from the registry."""
        assert group.state is GroupState.DEAD
        owned = self._owned.get(self.partition_of(group.group_id))
        if owned is not None and owned.groups.get(group.group_id) is group:
            del owned.groups[group.group_id]
            self._deadlines.forget(group.group_id)
            self.history.forget(group.group_id)

    def unload(self, partition: int) -> list[AnyGroup]:
        """Remove and return the groups of a partition that this broker no longer leads."""
        owned = self._owned.resigned(partition)
        if owned is None:
            return []
        for group_id in (*owned.groups, *owned.share_groups):
            self._deadlines.forget(group_id)
            self.history.forget(group_id)
        groups = list(owned.groups.values())
        owned.groups.clear()
        owned.share_groups.clear()
        return groups

    def partition(self, index: int) -> GroupPartition | None:
        """Return a ``__consumer_offsets`` partition, or None if this broker does not lead it.

        The partition may still be loading.
        """
        return self._owned.get(index)

    def partitions(self) -> Iterator[GroupPartition]:
        """Iterate over the ``__consumer_offsets`` partitions led here, including loading ones."""
        return iter(self._owned)

    def __iter__(self) -> Iterator[AnyGroup]:
        """Iterate over all classic and consumer groups that this broker coordinates now."""
        return chain.from_iterable([list(owned.groups.values()) for owned in self._owned])

    def restore(self, group_id: str, image: GroupImage) -> ClassicGroup:
        """Rebuild a classic group from its stored image."""
        return ClassicGroup.restore(group_id, image, self.settings, self._new_member_id, self.now())

    def new(self, group_id: str) -> ClassicGroup:
        """Create a classic group without registering it; see :meth:`put`."""
        return ClassicGroup(group_id, self.settings, self._new_member_id, self.now())

    def _new_member_id(self, prefix: str) -> str:
        return f"{prefix}-{self._random_id()}"

    def note_rebalance(self, group_id: str, rebalance: RebalanceEvent) -> None:
        """Log the start of a rebalance and add it to the history."""
        self.history.add(group_id, rebalance)
        log.info(
            "Rebalance started group=%.128s generation=%d reason=%.256r member=%.128s "
            "client=%.128s host=%s",
            group_id,
            rebalance.generation,
            rebalance.reason,
            rebalance.member_id,
            rebalance.client_id,
            rebalance.client_host,
        )

    def now(self) -> Moment:
        return Moment(self._clock.monotonic(), self._clock.wall_ms())

    def oldest_retained_ms(self) -> int:
        """Return the commit time before which offsets are older than their retention."""
        return expiry_time_ms(self._clock) - self.settings.offsets_retention_minutes * 60_000

    def watch(self, group: "AnyGroup | ShareGroup", earliest: float = 0.0) -> None:
        """Schedule the group's next deadline, but not before ``earliest`` (monotonic seconds)."""
        deadline = group.next_deadline()
        if deadline != math.inf:
            self._deadlines.set(group.group_id, max(deadline, earliest))
