"""Reassignments in waves that fit on the disks, for callers that wait for their moves."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from typing import Final, NamedTuple

from kavka.client.admin import reassignment
from kavka.client.admin.disk_space import NoRoom
from kavka.client.admin.reassignment import Plan, Progress
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

_POLL_SECONDS: Final = 0.5
_SHORTAGE_RETRIES: Final = 10
_OUTAGE_RETRIES: Final = 600  # five minutes, for a broker to restart


class MoveOptions(NamedTuple):
    """The user's choices for a reassignment."""

    throttle: int | None = None  # bytes per second on each broker
    force: bool = False  # move even if a disk passes its threshold
    keep_factor: bool = False


class Wave(NamedTuple):
    """The part of a plan to start now."""

    plan: Plan
    unknown: list[int]  # the brokers that could not be checked when the plan began


async def next_wave(
    cluster: ClusterClient, waiting: Plan, unknown: list[int] | None, *, force: bool
) -> Wave:
    """Measure the disks, and choose the next wave. Raises KafkaError.

    ``unknown`` is that of the previous wave, or None for the first. Later waves wait for any other
    broker that cannot be checked, because all remaining moves would seem to fit on it.
    """
    attempts = 0
    while True:
        try:
            return await _choose_wave(cluster, waiting, unknown, force)
        except NoRoom:
            # Brokers delete the previous wave's replicas only after it is reported as complete.
            if attempts >= _SHORTAGE_RETRIES:
                raise
        except KafkaError as error:
            may_return = unknown is not None and error.code is ErrorCode.BROKER_NOT_AVAILABLE
            if not may_return or attempts >= _OUTAGE_RETRIES:
                raise
        attempts += 1
        await asyncio.sleep(_POLL_SECONDS)
        cluster.invalidate_metadata()


async def _choose_wave(
    cluster: ClusterClient, waiting: Plan, unknown: list[int] | None, force: bool
) -> Wave:
    found = await reassignment.make_room(cluster, waiting, force=force)
    if unknown is None:
        unknown = found.unknown
    if unchecked := set(found.unknown).difference(unknown):
        raise KafkaError(
            ErrorCode.BROKER_NOT_AVAILABLE,
            tr(
                "Cannot check whether the next moves fit on broker %(broker)s",
                broker=min(unchecked),
            ),
        )
    return Wave({tp: waiting[tp] for tp in found.waves[0]}, unknown)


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
    unknown: list[int] | None = None
    while waiting:
        wave, unknown = await next_wave(cluster, waiting, unknown, force=options.force)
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
