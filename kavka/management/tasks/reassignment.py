"""The background task that reassigns partitions, waits for them and removes the throttle."""

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.client.admin.landing import Landing
from kavka.client.admin.log_dirs import TopicPartitionReplica
from kavka.client.admin.reassignment import progress, release_throttles
from kavka.client.admin.waves import (
    MoveOptions,
    begin_wave,
    next_wave,
    still_existing,
    try_cancel,
    unfinished,
)
from kavka.client.connection import RETRIABLE_ERRORS
from kavka.config.limits import MANAGEMENT_DATA_BYTES_MAX
from kavka.management.tasks.job import TaskFailure
from kavka.placement.move_planner import Schedule
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kavka.client.admin.reassignment import Plan, Progress
    from kavka.management.tasks.job import Job, Task

log = get_logger("kavka.management")

_POLL_SECONDS: Final = 2.0
_STORED_BYTES_MAX: Final = (
    MANAGEMENT_DATA_BYTES_MAX * 9 // 10
)  # the rest is for the task's other fields


class Moves(msgspec.Struct):
    """The parameters of a background reassignment.

    ``topics`` holds the target replicas by topic and partition. ``throttle`` is in bytes per
    second.
    """

    topics: dict[str, dict[int, list[int]]]
    throttle: int | None = None
    force: bool = False  # move even if a disk passes its threshold

    @property
    def plan(self) -> dict[TopicPartition, list[int]]:
        """Target replicas by partition."""
        return {
            TopicPartition(topic, partition): replicas
            for topic, partitions in self.topics.items()
            for partition, replicas in partitions.items()
        }


def moves_of(
    plan: "Mapping[TopicPartition, Sequence[int]]", throttle: int | None, force: bool = False
) -> Moves:
    """Convert a reassignment plan to the parameters of the background task that executes the
    plan.
    """
    moves = Moves({}, throttle, force)
    for tp, replicas in plan.items():
        moves.topics.setdefault(tp.topic, {})[tp.partition] = list(replicas)
    return moves


class _ReassignmentTask:
    """The background task that runs a partition reassignment.

    The task saves a checkpoint whenever it has submitted a wave. The checkpoint holds the error of
    each partition that the controller rejected, the partitions that wait for a later wave, and
    the ``Schedule``.
    """

    async def run(self, job: "Job") -> dict[str, Any]:
        moves = _moves(job)
        if job.checkpoint is None:
            await self._begin_wave(job, moves.plan)
        found = await self._finish_waves(job)
        rejected = _rejected(job)
        await _remove_throttles(job)
        if rejected:
            raise TaskFailure(
                tr(
                    "%(failed)s of %(total)s partitions could not be reassigned",
                    failed=len(rejected),
                    total=len(moves.plan),
                )
            )
        if incomplete := [each for each in found if not each.completed]:
            first = f"{incomplete[0].topic}-{incomplete[0].partition}"
            raise TaskFailure(
                tr(
                    "%(count)s partitions did not reach their target replicas, such as "
                    "%(partition)s",
                    count=len(incomplete),
                    partition=first,
                )
            )
        return {"partitions": len(found)}

    async def _begin_wave(self, job: "Job", waiting: "Plan") -> None:
        """Submit the partitions that fit now, and save the checkpoint.

        This is safe to repeat after an interruption: partitions that are moving are unaffected.
        """
        moves = _moves(job)
        options = MoveOptions(moves.throttle, moves.force)
        wave = await next_wave(job.cluster, waiting, _schedule(job), options)
        await job.persist()  # raises if the task was cancelled through another console
        landing = Landing(job.cluster, wave.directories, _warn)
        errors = await begin_wave(job.cluster, wave, options, landing)
        rejected = {str(tp): [error.code.name, str(error)] for tp, error in errors.items()}
        left: dict[str, list[int]] = {}
        for tp in wave.waiting:
            left.setdefault(tp.topic, []).append(tp.partition)
        checkpoint = {"refused": _rejected(job) | rejected, "waiting": left}
        schedule = _encode_schedule(wave.schedule, moves.plan)
        if len(msgspec.json.encode([moves, checkpoint, schedule])) > _STORED_BYTES_MAX:
            del schedule["waves"], schedule["directories"]  # the next wave is planned afresh
        await job.save(checkpoint | schedule)
        if withdrawn_meanwhile := _partitions(job.task.withdrawn).intersection(wave.plan):
            await _cancel(job, withdrawn_meanwhile)

    async def _finish_waves(self, job: "Job") -> "list[Progress]":
        """Run the remaining waves, and return the final progress.

        A cancellation through Kafka's API ends them, as its sender cannot reach the later waves.
        """
        while True:
            rejected = _rejected(job)
            plan = {tp: each for tp, each in _moves(job).plan.items() if str(tp) not in rejected}
            found = await self._follow(job, plan, _landing(job))
            if waiting_moves(job.task):
                await job.persist()  # reads what was withdrawn through another console
            waiting = await still_existing(job.cluster, waiting_moves(job.task))
            was_cancelled = bool(
                unfinished(found) - _partitions(job.task.withdrawn) - waiting.keys()
            )
            if was_cancelled or not waiting:
                return found
            if _moves(job).throttle is not None:  # in-sync replicas would use up the rate
                await release_throttles(job.cluster, {tp.topic for tp in _last_wave(job)}, ())
            try:
                await self._begin_wave(job, waiting)
            except KafkaError as error:
                ends_task = error.code not in RETRIABLE_ERRORS
                may_yet_start = error.code is ErrorCode.REQUEST_TIMED_OUT
                if ends_task and not may_yet_start:
                    await _remove_throttles(job)
                raise

    async def undo(self, job: "Job") -> None:
        plan = _moves(job).plan
        moving = [e for e in await progress(job.cluster, plan) if e.moving]
        tps = [TopicPartition(each.topic, each.partition) for each in moving]
        refusal = await _cancel(job, tps) if tps else None
        await self._follow(job, plan)  # a move that continues still needs its throttle
        await _remove_throttles(job)
        if refusal is not None:
            raise TaskFailure(refusal)

    async def _follow(
        self, job: "Job", plan: "Plan", landing: Landing | None = None
    ) -> "list[Progress]":
        while True:
            found = await progress(job.cluster, plan)
            moving = sum(each.moving for each in found)
            job.advance(len(found) - moving - len(waiting_moves(job.task)), len(found))
            is_landing = landing is not None and await landing.check()
            if not (moving or is_landing):
                return found
            await asyncio.sleep(_POLL_SECONDS)


def planned_moves(task: "Task") -> "Plan":
    """Return a task's plan, without the partitions that were withdrawn from it."""
    plan = msgspec.convert(task.parameters, Moves, strict=False).plan
    withdrawn = _partitions(task.withdrawn)
    return {tp: replicas for tp, replicas in plan.items() if tp not in withdrawn}


def waiting_moves(task: "Task") -> "Plan":
    """Return the part of a task's plan that waits for a later wave."""
    plan = planned_moves(task)
    if task.checkpoint is None:
        return plan
    waiting = _partitions(task.checkpoint.get("waiting", {}))
    return {tp: replicas for tp, replicas in plan.items() if tp in waiting}


def _partitions(topics: "Mapping[str, Sequence[int]]") -> set[TopicPartition]:
    return {TopicPartition(topic, index) for topic in topics for index in topics[topic]}


def _rejected(job: "Job") -> dict[str, list[str]]:
    return dict(job.checkpoint["refused"]) if job.checkpoint else {}


def _moves(job: "Job") -> Moves:
    return msgspec.convert(job.task.parameters, Moves, strict=False)


def _encode_schedule(schedule: Schedule, plan: "Plan") -> dict[str, Any]:
    """Return a schedule's part of the checkpoint, which must stay small.

    A partition is therefore its position in the sorted plan.
    """
    positions = {tp: position for position, tp in enumerate(sorted(plan))}
    directories: dict[tuple[int, str], list[int]] = {}
    for (broker, tp), path in schedule.directories.items():
        directories.setdefault((broker, path), []).append(positions[tp])
    return {
        "waves": [[positions[tp] for tp in wave] for wave in schedule.waves],
        "directories": [[broker, path, held] for (broker, path), held in directories.items()],
        "at_threshold": schedule.at_threshold,
        "unknown": schedule.unknown,
    }


def _schedule(job: "Job") -> Schedule:
    stored = job.checkpoint or {}  # that of an older release lacks keys
    tps = sorted(_moves(job).plan)
    waves = tuple([tps[position] for position in wave] for wave in stored.get("waves", ()))
    directories = {
        (broker, tps[position]): path
        for broker, path, held in stored.get("directories", ())
        for position in held
    }
    return Schedule(waves, directories, stored.get("at_threshold"), stored.get("unknown"))


def _last_wave(job: "Job") -> set[TopicPartition]:
    """Return the partitions of the wave that was submitted last."""
    waves = _schedule(job).waves
    return set(waves[0]) if waves else set()


def _landing(job: "Job") -> Landing:
    started = _last_wave(job)
    directories = {
        TopicPartitionReplica(broker, tp): path
        for (broker, tp), path in _schedule(job).directories.items()
        if tp in started
    }
    return Landing(job.cluster, directories, _warn)


async def _cancel(job: "Job", tps: "Iterable[TopicPartition]") -> str | None:
    """Cancel moves. Log and return the controller's refusal, if there is one."""
    refusal = await try_cancel(job.cluster, tps)
    if refusal is not None:
        _warn(refusal)
    return refusal


def _warn(text: str) -> None:
    log.warning("%s", text)


async def _remove_throttles(job: "Job") -> None:
    """Remove the throttles that this task has set, except those that running moves need."""
    moves = _moves(job)
    if moves.throttle is not None:
        await release_throttles(job.cluster, moves.topics, await job.cluster.brokers())


KIND: Final = _ReassignmentTask()
