"""The background task that reassigns partitions, waits for them and removes the throttle."""

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.client.admin.log_dirs import TopicPartitionReplica
from kavka.client.admin.reassignment import progress, release_throttles
from kavka.client.admin.waves import MoveOptions, Wave, Waves, try_cancel, without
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
    """The background task that runs a partition reassignment."""

    async def run(self, job: "Job") -> dict[str, Any]:
        moves = _moves(job)
        options = MoveOptions(moves.throttle, moves.force)
        waves = Waves(job.cluster, options, _Checkpoints(job), _POLL_SECONDS)
        try:
            if job.checkpoint is None:
                await waves.run(moves.plan)
            else:
                await waves.resume(_saved_wave(job))
        except KafkaError as error:
            ends_task = error.code not in RETRIABLE_ERRORS
            may_yet_start = error.code is ErrorCode.REQUEST_TIMED_OUT
            if waves.has_begun and ends_task and not may_yet_start:
                await _remove_throttles(job)
            raise
        found = await _settled(job)
        await _remove_throttles(job)
        if rejected := _rejected(job):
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

    async def undo(self, job: "Job") -> None:
        moving = [each for each in await progress(job.cluster, _moves(job).plan) if each.moving]
        tps = [TopicPartition(each.topic, each.partition) for each in moving]
        refusal = await _cancel(job, tps) if tps else None
        await _settled(job)
        await _remove_throttles(job)
        if refusal is not None:
            raise TaskFailure(refusal)


class _Checkpoints:
    """The ``Observer`` that saves a task's checkpoint whenever a wave has started.

    The checkpoint holds the error of each partition that the controller rejected, the partitions
    that wait for a later wave, and the ``Schedule``.
    """

    def __init__(self, job: "Job") -> None:
        self._job = job

    async def starting(self) -> None:
        await self._job.persist()  # raises if the task was cancelled through another console

    async def started(self, wave: Wave, rejected: "Mapping[TopicPartition, KafkaError]") -> None:
        job = self._job
        moves = _moves(job)
        refused = {str(tp): [error.code.name, str(error)] for tp, error in rejected.items()}
        waiting: dict[str, list[int]] = {}
        for tp in wave.waiting:
            waiting.setdefault(tp.topic, []).append(tp.partition)
        checkpoint = {"refused": _rejected(job) | refused, "waiting": waiting}
        schedule = _encode_schedule(wave.schedule, moves.plan)
        if len(msgspec.json.encode([moves, checkpoint, schedule])) > _STORED_BYTES_MAX:
            del schedule["waves"], schedule["directories"]  # a resumed task plans them afresh
        await job.save(checkpoint | schedule)
        if withdrawn_meanwhile := _partitions(job.task.withdrawn).intersection(wave.plan):
            await _cancel(job, withdrawn_meanwhile)

    def progressed(self, statuses: "list[Progress]") -> None:
        _advance(self._job, statuses)

    async def withdrawn(self) -> set[TopicPartition]:
        if waiting_moves(self._job.task):
            await self._job.persist()  # reads what was withdrawn through another console
        return _partitions(self._job.task.withdrawn)

    def warn(self, text: str) -> None:
        log.warning("%s", text)


async def _settled(job: "Job") -> "list[Progress]":
    """Wait until no move of the task needs its throttle, and return where the partitions are."""
    while True:
        found = await progress(job.cluster, _accepted(job))
        _advance(job, found)
        if not any(each.moving for each in found):
            return found
        await asyncio.sleep(_POLL_SECONDS)


def _advance(job: "Job", statuses: "list[Progress]") -> None:
    total = len(_accepted(job))
    left = sum(each.moving for each in statuses) + len(waiting_moves(job.task))
    job.advance(total - left, total)


def planned_moves(task: "Task") -> "Plan":
    """Return a task's plan, without the partitions that were withdrawn from it."""
    plan = msgspec.convert(task.parameters, Moves, strict=False).plan
    return without(plan, _partitions(task.withdrawn))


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


def _accepted(job: "Job") -> "Plan":
    """Return a task's plan, without the partitions that the controller has rejected."""
    rejected = _rejected(job)
    return {tp: replicas for tp, replicas in _moves(job).plan.items() if str(tp) not in rejected}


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
    stored = job.checkpoint or {}  # an earlier release may have stored fewer keys
    tps = sorted(_moves(job).plan)
    waves = tuple([tps[position] for position in wave] for wave in stored.get("waves", ()))
    directories = {
        (broker, tps[position]): path
        for broker, path, held in stored.get("directories", ())
        for position in held
    }
    return Schedule(waves, directories, stored.get("at_threshold"), stored.get("unknown"))


def _saved_wave(job: "Job") -> Wave:
    """Return the wave of the checkpoint, together with the partitions of the earlier waves."""
    schedule = _schedule(job)
    waiting = waiting_moves(job.task)
    last_wave = set(schedule.waves[0]) if schedule.waves else set()
    directories = {
        TopicPartitionReplica(broker, tp): path
        for (broker, tp), path in schedule.directories.items()
        if tp in last_wave
    }
    return Wave(without(_accepted(job), waiting), waiting, directories, schedule)


async def _cancel(job: "Job", tps: "Iterable[TopicPartition]") -> str | None:
    """Cancel moves. Log and return the controller's refusal, if there is one."""
    refusal = await try_cancel(job.cluster, tps)
    if refusal is not None:
        log.warning("%s", refusal)
    return refusal


async def _remove_throttles(job: "Job") -> None:
    """Remove the throttles that this task has set, except those that running moves need."""
    moves = _moves(job)
    if moves.throttle is not None:
        await release_throttles(job.cluster, moves.topics, await job.cluster.brokers())


KIND: Final = _ReassignmentTask()
