"""Reassignments in waves that fit on the disks, for callers that wait for their moves."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, suppress
from typing import Final, NamedTuple

from kavka.client.admin import reassignment
from kavka.client.admin.disk_space import NoRoom
from kavka.client.admin.reassignment import Plan, Progress
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition

_POLL_SECONDS: Final = 0.5
_SHORTAGE_RETRIES: Final = 10


class MoveOptions(NamedTuple):
    """The user's choices for a reassignment."""

    throttle: int | None = None  # bytes per second on each broker
    force: bool = False  # move even if a disk passes its threshold
    keep_factor: bool = False


async def next_wave(cluster: ClusterClient, waiting: Plan, *, force: bool) -> Plan:
    """Measure the disks, and return the part of a plan to start now. Raises KafkaError."""

    async def attempt() -> Plan:
        found = await reassignment.make_room(cluster, waiting, force=force)
        return {tp: waiting[tp] for tp in found.waves[0]}

    # Brokers delete the previous wave's replicas only after it is reported as complete.
    for _ in range(_SHORTAGE_RETRIES):
        with suppress(NoRoom):
            return await attempt()
        await asyncio.sleep(_POLL_SECONDS)
    return await attempt()


async def still_existing(cluster: ClusterClient, plan: Plan) -> Plan:
    """Return a plan without the partitions that have been deleted since it was made."""
    if not plan:
        return plan
    return {
        TopicPartition(each.topic, each.partition): each.target
        for each in await reassignment.progress(cluster, plan)
        if each.replicas
    }


async def move_in_waves(
    cluster: ClusterClient,
    plan: Plan,
    options: MoveOptions,
    on_wave: Callable[[Plan, Plan], Awaitable[None]],
    on_progress: Callable[[list[Progress]], None],
) -> None:
    """Reassign partitions, and wait until their replicas are in sync. Raises KafkaError.

    ``on_wave`` gets each wave when it has started, and the partitions that still wait. On an error
    or a cancellation, the unfinished partitions return to their previous replicas.
    """
    waiting = plan
    while waiting:
        wave = await next_wave(cluster, waiting, force=options.force)
        waiting = {tp: replicas for tp, replicas in waiting.items() if tp not in wave}
        async with AsyncExitStack() as cleanup:
            if options.throttle is not None:
                topics = {tp.topic for tp in wave}
                brokers = list(await cluster.brokers())
                cleanup.push_async_callback(reassignment.clear_throttles, cluster, topics, brokers)
            cleanup.push_async_callback(_cancel_unfinished, cluster, wave)
            results = await reassignment.begin_reassignment(
                cluster, wave, options.throttle, keep_factor=options.keep_factor
            )
            raise_first(results.values())
            await on_wave(wave, waiting)
            await _follow(cluster, wave, on_progress)
        waiting = await still_existing(cluster, waiting)


async def _follow(
    cluster: ClusterClient, wave: Plan, on_progress: Callable[[list[Progress]], None]
) -> None:
    while True:
        await asyncio.sleep(_POLL_SECONDS)
        statuses = await reassignment.progress(cluster, wave)
        if not any(each.moving for each in statuses):
            break
        on_progress(statuses)
    for each in statuses:
        if not set(each.target) <= set(each.replicas):
            raise KafkaError(
                ErrorCode.NO_REASSIGNMENT_IN_PROGRESS,
                f"The reassignment of {each.topic}-{each.partition} was cancelled",
            )


async def _cancel_unfinished(cluster: ClusterClient, plan: Plan) -> None:
    if running := await reassignment.list_reassignments(cluster, plan):
        tps = [TopicPartition(each.topic, each.partition) for each in running]
        await reassignment.cancel_reassignment(cluster, tps)


def raise_first(results: Iterable[KafkaError | None]) -> None:
    """Raise the first error among the results, if there is one."""
    for error in filter(None, results):
        raise error
