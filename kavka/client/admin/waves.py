"""Reassignments in waves that fit on the disks, for callers that wait for their moves."""

import asyncio
from collections.abc import Iterable
from types import MappingProxyType
from typing import Final, NamedTuple, Protocol

from kavka.client.admin import reassignment, throttles
from kavka.client.admin.disk_space import NoRoom
from kavka.client.admin.landing import Landing
from kavka.client.admin.reassignment import Directories, Plan, Progress, Throttled
from kavka.client.connection import ClusterClient
from kavka.placement.move_planner import FIRST_WAVE, Schedule
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

_POLL_SECONDS: Final = 0.5
_SHORTAGE_RETRIES: Final = 10
_OUTAGE_RETRIES: Final = 600  # five minutes, for a broker to restart
_NOT_MOVING: Final = (ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)


class MoveOptions(NamedTuple):
    """The user's choices for a reassignment."""

    throttle: int | None = None  # bytes per second on each broker
    force: bool = False  # move even if a disk passes its threshold
    keep_factor: bool = False
    directories: Directories = MappingProxyType({})  # of new replicas


class Wave(NamedTuple):
    """The part of a plan to start now."""

    plan: Plan
    waiting: Plan  # for later waves
    directories: Directories  # of the new replicas
    schedule: Schedule
    is_first: bool


class Observer(Protocol):
    """The receiver of the events of :func:`move_in_waves`."""

    async def started(self, wave: Wave) -> None:
        """Handle the start of a wave."""

    def progressed(self, statuses: list[Progress]) -> None:
        """Handle the progress of the current wave."""

    def warn(self, text: str) -> None:
        """Handle a problem that does not stop the moves."""

    def left_throttled(self, throttled: Throttled) -> None:
        """Handle throttles that stay because moves may still be running."""

    def left_rates(self, broker: int) -> None:
        """Handle a broker whose rates stay because it is down or unreachable."""


async def next_wave(
    cluster: ClusterClient, waiting: Plan, earlier: Schedule, options: MoveOptions
) -> Wave:
    """Measure the disks, and choose the next wave, without deleted topics. Raises KafkaError.

    ``earlier`` is the previous wave's schedule. Later waves wait for a broker that can no longer
    be checked, because all remaining moves would seem to fit on it.
    """
    attempts = 0
    while waiting:
        try:
            return await _choose_wave(cluster, waiting, earlier, options)
        except KafkaError as error:
            if attempts >= _retries(error, earlier):
                raise
            if error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                waiting = await still_existing(cluster, waiting)
        attempts += 1
        await asyncio.sleep(_POLL_SECONDS)
        cluster.invalidate_metadata()
    return Wave({}, {}, {}, earlier, is_first=False)


def _retries(error: KafkaError, earlier: Schedule) -> int:
    if isinstance(error, NoRoom):
        # Brokers delete the previous wave's replicas only after it is reported as complete.
        return _SHORTAGE_RETRIES
    is_deleted = error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    may_return = error.code is ErrorCode.BROKER_NOT_AVAILABLE and earlier != FIRST_WAVE
    return _OUTAGE_RETRIES if is_deleted or may_return else 0


async def _choose_wave(
    cluster: ClusterClient, waiting: Plan, earlier: Schedule, options: MoveOptions
) -> Wave:
    found, directories = await reassignment.make_room(
        cluster, waiting, force=options.force, directories=options.directories, earlier=earlier
    )
    schedule = found.schedule(earlier)
    if unchecked := set(found.unknown).difference(schedule.unknown or ()):
        raise KafkaError(
            ErrorCode.BROKER_NOT_AVAILABLE,
            tr(
                "Cannot check whether the next moves fit on broker %(broker)s",
                broker=min(unchecked),
            ),
        )
    plan = {tp: waiting[tp] for tp in found.waves[0]}
    return Wave(
        plan=plan,
        waiting={tp: replicas for tp, replicas in waiting.items() if tp not in plan},
        directories={each: path for each, path in directories.items() if each.tp in plan},
        schedule=schedule,
        is_first=earlier == FIRST_WAVE,
    )


async def begin_wave(
    cluster: ClusterClient, wave: Wave, options: MoveOptions, landing: Landing
) -> dict[TopicPartition, KafkaError]:
    """Start a wave, and return the errors of the rejected partitions. Raises KafkaError."""
    if options.throttle is not None:
        await _throttle(cluster, wave, options.throttle)
    await landing.announce()
    results = await reassignment.submit(cluster, wave.plan, options.keep_factor)
    return {
        tp: error
        for tp, error in results.items()
        if error is not None and error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    }


async def _throttle(cluster: ClusterClient, wave: Wave, rate: int) -> None:
    """Throttle a wave's replicas. The first wave sets the rates for the whole plan."""
    remaining = {**wave.plan, **wave.waiting}
    statuses, running = await asyncio.gather(
        reassignment.progress(cluster, remaining), reassignment.list_reassignments(cluster)
    )
    current = {TopicPartition(each.topic, each.partition): each.replicas for each in statuses}
    topics = _topics(wave.plan)
    of_same_topics = [each for each in running if each.topic in topics]
    moves = reassignment.copies_of(wave.plan, current, of_same_topics)
    await throttles.throttle_replicas(cluster, moves)
    if wave.is_first:
        brokers = [node for each in statuses for node in (*each.replicas, *each.target)]
    else:  # an operator may have changed the rates, or another tool removed them between waves
        alive = throttles.brokers_of(moves).intersection(await cluster.brokers())
        brokers = await throttles.without_rates(cluster, alive)
    await throttles.set_rates(cluster, brokers, rate)


def _topics(plan: Plan) -> set[str]:
    return {tp.topic for tp in plan}


def unfinished(statuses: Iterable[Progress]) -> set[TopicPartition]:
    """Return the partitions that are not on their target brokers, except deleted ones."""
    return {
        TopicPartition(each.topic, each.partition)
        for each in statuses
        if each.replicas and set(each.replicas) != set(each.target)
    }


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
    cluster: ClusterClient, plan: Plan, options: MoveOptions, observer: Observer
) -> None:
    """Reassign partitions, and wait until their replicas are in sync. Raises KafkaError.

    On an error or a cancellation, the unfinished partitions return to their previous replicas.
    The observer is warned of those that cannot.
    """
    wave = await next_wave(cluster, plan, FIRST_WAVE, options)
    brokers = sorted(await cluster.brokers())
    topics: set[str] = set()  # that may list throttled replicas
    running: Plan = {}
    try:
        while wave.plan:
            running = wave.plan
            topics |= _topics(running)
            await _run_wave(cluster, wave, options, observer)
            running = {}
            if options.throttle is not None:  # in-sync replicas would use up the rate
                topics = set((await reassignment.release_throttles(cluster, topics, ())).topics)
            wave = await next_wave(cluster, wave.waiting, wave.schedule, options)
    finally:
        throttled = None if options.throttle is None else Throttled(sorted(topics), brokers)
        await _clean_up(cluster, running, throttled, observer)


async def _run_wave(
    cluster: ClusterClient, wave: Wave, options: MoveOptions, observer: Observer
) -> None:
    landing = Landing(cluster, wave.directories, observer.warn, options.directories)
    raise_first((await begin_wave(cluster, wave, options, landing)).values())
    await observer.started(wave)
    while True:
        await asyncio.sleep(_POLL_SECONDS)
        statuses = await reassignment.progress(cluster, wave.plan)
        is_landing = await landing.check()
        if not is_landing and not any(each.moving for each in statuses):
            break
        observer.progressed(statuses)
    if cancelled := unfinished(statuses):
        raise KafkaError(
            ErrorCode.NO_REASSIGNMENT_IN_PROGRESS,
            f"The reassignment of {min(cancelled)} was cancelled",
        )


async def _clean_up(
    cluster: ClusterClient, running: Plan, throttled: Throttled | None, observer: Observer
) -> None:
    """Cancel the ``running`` moves, and only then remove their throttles."""
    try:
        if running and not await _cancel(cluster, running, observer):
            observer.warn("Failed to cancel the moves. See kavka reassign --list")
        elif throttled is not None:
            throttled = await reassignment.release_throttles(
                cluster, *throttled, observer.left_rates
            )
    finally:
        if throttled is not None and throttled.brokers:
            observer.left_throttled(throttled)


async def _cancel(cluster: ClusterClient, plan: Plan, observer: Observer) -> bool:
    """Cancel moves, and return whether the controller has decided on them."""
    try:
        # Also those that are not listed: a request that timed out may be waiting to start them.
        refusal = await try_cancel(cluster, plan)
    except KafkaError as error:
        return error.code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED  # as was their start
    except BrokerUnavailable:
        return False
    if refusal is not None:
        observer.warn(refusal)
    return True


async def try_cancel(cluster: ClusterClient, tps: Iterable[TopicPartition]) -> str | None:
    """Cancel moves, and explain why some continue, if any do. Raises KafkaError."""
    refused = {
        tp: error
        for tp, error in (await reassignment.cancel_reassignment(cluster, tps)).items()
        if error is not None and error.code not in _NOT_MOVING
    }
    if not refused:
        return None
    first = min(refused)
    return tr(
        "Moves that could not be cancelled: %(count)s, such as %(partition)s. %(reason)s",
        count=len(refused),
        partition=first,
        reason=refused[first],
    )


def raise_first(results: Iterable[KafkaError | None]) -> None:
    """Raise the first error among the results, if there is one."""
    for error in filter(None, results):
        raise error
