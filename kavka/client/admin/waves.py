"""Reassignments in waves that fit on the disks, for callers that wait for their moves."""

import asyncio
from collections.abc import Container, Iterable, Mapping
from typing import Final, NamedTuple, Protocol

from kavka.client.admin import reassignment, throttles
from kavka.client.admin.disk_space import NoRoom
from kavka.client.admin.landing import Landing
from kavka.client.admin.reassignment import Directories, Plan, Progress
from kavka.client.connection import ClusterClient
from kavka.placement.move_planner import FIRST_WAVE, Schedule
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

_POLL_SECONDS: Final = 0.5
_SHORTAGE_RETRIES: Final = 10
_OUTAGE_RETRIES: Final = 600  # five minutes, for a broker to restart
_NOT_MOVING: Final = (ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)


class MoveOptions(NamedTuple):
    """The user's choices for a reassignment."""

    throttle: int | None = None  # bytes per second on each broker
    force: bool = False  # move even if a disk passes its threshold
    keep_factor: bool = False
    directories: Directories = frozendict()  # of new replicas


class Wave(NamedTuple):
    """The part of a plan to start now."""

    plan: Plan
    waiting: Plan  # for later waves
    directories: Directories  # of the new replicas
    schedule: Schedule


class Observer(Protocol):
    """The owner of a plan that :class:`Waves` runs. An error that it raises ends the run."""

    async def starting(self) -> None:
        """Handle the last moment before a wave changes anything."""

    async def started(self, wave: Wave, rejected: Mapping[TopicPartition, KafkaError]) -> None:
        """Handle the start of a wave, whose ``rejected`` partitions stay where they are."""

    def progressed(self, statuses: list[Progress]) -> None:
        """Handle the progress of the current wave."""

    async def withdrawn(self) -> set[TopicPartition]:
        """Return the partitions that the owner has taken out of the plan."""

    def warn(self, text: str) -> None:
        """Handle a problem that does not stop the moves."""


class Waves:
    """The loop that moves a plan's partitions, for the commands and the console.

    It cancels nothing and leaves the brokers' rates, because only its owner knows whether an
    interruption is the end.
    """

    def __init__(
        self,
        cluster: ClusterClient,
        options: MoveOptions,
        observer: Observer,
        poll_seconds: float = _POLL_SECONDS,
    ) -> None:
        self.has_begun = False
        """Whether anything may have changed, such as the rates."""
        self.running: Plan = {}
        """The moves that may be in progress."""
        self.throttled_topics: set[str] = set()
        """The topics that may list throttled replicas."""
        self._cluster = cluster
        self._options = options
        self._observer = observer
        self._poll_seconds = poll_seconds
        self._landing = Landing(cluster, {}, observer.warn)

    async def run(self, plan: Plan) -> set[TopicPartition]:
        """Reassign partitions, and wait until their replicas are in sync. Raises KafkaError.

        Return the partitions that another tool has cancelled. That ends the later waves too,
        because the tool cannot see them.
        """
        return await self._finish(await self._start(plan, FIRST_WAVE))

    async def resume(self, wave: Wave) -> set[TopicPartition]:
        """Like :meth:`run`, but go on with a wave that an earlier process has started."""
        self._take_on(wave)
        return await self._finish(wave)

    async def _finish(self, wave: Wave | None) -> set[TopicPartition]:
        while wave is not None:
            statuses = await self._follow()
            withdrawn = await self._observer.withdrawn()
            if cancelled := _unfinished(statuses) - withdrawn:
                return cancelled
            self.running = {}
            if self.throttled_topics:  # in-sync replicas would use up the rate
                kept = await reassignment.release_throttles(
                    self._cluster, self.throttled_topics, ()
                )
                self.throttled_topics = set(kept.topics)
            wave = await self._start(without(wave.waiting, withdrawn), wave.schedule)
        return set()

    async def _start(self, waiting: Plan, earlier: Schedule) -> Wave | None:
        """Start the partitions that fit now. Those that are moving already are unaffected."""
        wave = await _next_wave(self._cluster, waiting, earlier, self._options)
        if wave is None:
            return None
        await self._observer.starting()
        self._take_on(wave)
        if self._options.throttle is not None:
            await _throttle(self._cluster, wave, self._options.throttle, earlier == FIRST_WAVE)
        await self._landing.announce()
        results = await reassignment.submit(self._cluster, wave.plan, self._options.keep_factor)
        rejected = {
            tp: error
            for tp, error in results.items()
            if error is not None and error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        }
        await self._observer.started(wave, rejected)
        self.running = without(wave.plan, rejected)
        return wave

    def _take_on(self, wave: Wave) -> None:
        self.has_begun = True
        self.running = wave.plan
        if self._options.throttle is not None:
            self.throttled_topics |= _topics(wave.plan)
        self._landing = Landing(
            self._cluster, wave.directories, self._observer.warn, self._options.directories
        )

    async def _follow(self) -> list[Progress]:
        """Wait until the running moves have ended, and return where their partitions are."""
        await asyncio.sleep(_POLL_SECONDS)  # no move is over at once
        while True:
            statuses = await reassignment.progress(self._cluster, self.running)
            self._observer.progressed(statuses)
            is_landing = await self._landing.check()
            if not is_landing and not any(each.moving for each in statuses):
                return statuses
            await asyncio.sleep(self._poll_seconds)


def without(plan: Plan, left_out: Container[TopicPartition]) -> Plan:
    """Return a plan without some of its partitions."""
    return {tp: replicas for tp, replicas in plan.items() if tp not in left_out}


async def _next_wave(
    cluster: ClusterClient, waiting: Plan, earlier: Schedule, options: MoveOptions
) -> Wave | None:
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
                waiting = await _still_existing(cluster, waiting)
        attempts += 1
        await asyncio.sleep(_POLL_SECONDS)
        cluster.invalidate_metadata()
    return None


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
        waiting=without(waiting, plan),
        directories={each: path for each, path in directories.items() if each.tp in plan},
        schedule=schedule,
    )


async def _throttle(cluster: ClusterClient, wave: Wave, rate: int, is_first: bool) -> None:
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
    if is_first:
        brokers = [node for each in statuses for node in (*each.replicas, *each.target)]
    else:  # an operator may have changed the rates, or another tool removed them between waves
        alive = throttles.brokers_of(moves).intersection(await cluster.brokers())
        brokers = await throttles.without_rates(cluster, alive)
    await throttles.set_rates(cluster, brokers, rate)


def _topics(plan: Plan) -> set[str]:
    return {tp.topic for tp in plan}


def _unfinished(statuses: Iterable[Progress]) -> set[TopicPartition]:
    """Return the partitions that are not on their target brokers, except deleted ones."""
    return {
        TopicPartition(each.topic, each.partition)
        for each in statuses
        if each.replicas and set(each.replicas) != set(each.target)
    }


async def _still_existing(cluster: ClusterClient, plan: Plan) -> Plan:
    """Return a plan without the partitions that have been deleted since it was made."""
    return {
        TopicPartition(each.topic, each.partition): each.target
        for each in await reassignment.progress(cluster, plan)
        if each.replicas
    }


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
