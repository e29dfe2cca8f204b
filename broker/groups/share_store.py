"""Lookup of share groups, and writing their changes to ``__consumer_offsets``."""

import asyncio
from collections.abc import Callable
from functools import partial

from kavka.broker.coordination.journal import Journal
from kavka.broker.coordination.state_log import write_error
from kavka.broker.groups.rebalance_history import RebalanceEvent
from kavka.broker.groups.registry import GroupRegistry
from kavka.broker.groups.share.group import ShareGroup
from kavka.broker.groups.share.state import Change
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import share_groups as stored


class ShareGroupStore:
    """The component that finds share groups and writes their records to ``__consumer_offsets``."""

    def __init__(self, registry: GroupRegistry, journal: Journal) -> None:
        self._registry = registry
        self._journal = journal

    def find(self, group_id: str, *, create: bool = False) -> ShareGroup:
        """Return a share group. Raises KafkaError if it is unknown or this broker cannot serve it.

        With ``create``, a new group is returned for an unknown id. The new group is added to the
        registry only by the first :meth:`write` for that group.
        """
        error = self._registry.status(group_id)
        if error is not ErrorCode.NONE:
            raise KafkaError(error)
        group = self._registry.find_share(group_id)
        if group is not None:
            return group
        if not create or self._registry.find(group_id) is not None:
            message = self._registry.not_found_message(group_id, "share")
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, message)
        self._registry.check_group_limit(group_id)
        return ShareGroup(group_id)

    def require_current(self, group: ShareGroup) -> None:
        """Raise NOT_COORDINATOR if ``group`` has been unloaded since the caller looked it up."""
        if self._registry.find_share(group.group_id) is not group:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)

    def write(
        self,
        group: ShareGroup,
        change: Change,
        done: Callable[[ErrorCode], None],
        *,
        sync: bool = False,
    ) -> None:
        """Append the records of ``change`` to ``__consumer_offsets`` and apply them to the group.

        ``done`` is called once these records and all earlier records are replicated. If the append
        fails, the group is unchanged and ``done`` gets the error.
        """
        group_id = group.group_id
        partition = self._registry.partition_of(group_id)

        def respond(code: ErrorCode) -> None:
            done(write_error(code))

        def apply(_: int) -> None:
            owned = self._registry.owner_of(group_id)
            owned.share_partitions += change.data.partitions.size - group.data.partitions.size
            group.apply(change)
            if change.removes_group:
                self._registry.forget_share(group_id)
                return
            owned.share_groups[group_id] = group
            if change.reason:
                now_ms, epoch = self._registry.now().wall_ms, group.data.epoch - 1
                event = RebalanceEvent.from_member(now_ms, epoch, change.reason, change.cause)
                self._registry.note_rebalance(group_id, event)

        if change.records:
            batch = [stored.encode(*record) for record in change.records]
            self._journal.write(partition, batch, respond, subject=group_id, apply=apply, sync=sync)
        else:
            self._journal.confirm(partition, done)

    async def commit(self, group: ShareGroup, change: Change) -> None:
        """Write and apply the records of ``change``, and wait until they are flushed.

        A group that lost the list of its initialized partitions would reset their start offsets.
        Raises KafkaError if the write fails or the group is unloaded meanwhile.
        """
        await _completion(partial(self.write, group, change, sync=True))
        if not change.removes_group:
            self.require_current(group)

    async def find_to_change(self, group_id: str, *, create: bool) -> ShareGroup:
        """Work like :meth:`find`, but report a missing group only once the log is replicated.

        The caller may be repeating a deletion that a failover could still undo.
        """
        try:
            return self.find(group_id, create=create)
        except KafkaError as error:
            if error.code is ErrorCode.GROUP_ID_NOT_FOUND:
                partition = self._registry.partition_of(group_id)
                await _completion(partial(self._journal.confirm, partition))
            raise


async def _completion(start: Callable[[Callable[[ErrorCode], None]], None]) -> None:
    """Call ``start`` with a callback, and wait for its call. Raises KafkaError for an error."""
    finished: asyncio.Future[ErrorCode] = asyncio.get_running_loop().create_future()

    def done(code: ErrorCode) -> None:
        if not finished.cancelled():
            finished.set_result(code)

    start(done)
    if (code := await finished) is not ErrorCode.NONE:
        raise KafkaError(code)
