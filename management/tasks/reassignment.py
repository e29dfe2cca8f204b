"""The background task that reassigns partitions, waits for them and removes the throttle."""

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.client.admin.reassignment import (
    begin_reassignment,
    cancel_reassignment,
    clear_throttles,
    list_reassignments,
    progress,
)
from kavka.client.admin.waves import next_wave, still_existing
from kavka.client.connection import RETRIABLE_ERRORS
from kavka.management.tasks.job import TaskFailure
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kavka.client.admin.reassignment import Plan, Progress
    from kavka.management.tasks.job import Job, Task

_POLL_SECONDS: Final = 2.0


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
    ``Wave.unknown``.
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
        unknown = job.checkpoint["unknown"] if job.checkpoint else None
        wave, unknown = await next_wave(job.cluster, waiting, unknown, force=moves.force)
        await job.persist()  # raises if the task was cancelled through another console
        results = await begin_reassignment(job.cluster, wave, moves.throttle)
        rejected = {
            str(tp): [error.code.name, str(error)]
            for tp, error in results.items()
            if error is not None
        }
        left: dict[str, list[int]] = {}
        for tp in waiting:
            if tp not in wave:
                left.setdefault(tp.topic, []).append(tp.partition)
        await job.save({"refused": _rejected(job) | rejected, "waiting": left, "unknown": unknown})
        if withdrawn_meanwhile := _partitions(job.task.withdrawn).intersection(wave):
            await cancel_reassignment(job.cluster, withdrawn_meanwhile)

    async def _finish_waves(self, job: "Job") -> "list[Progress]":
        """Run the remaining waves, and return the final progress.

        A cancellation through Kafka's API ends them, as its sender cannot reach the later waves.
        """
        while True:
            rejected = _rejected(job)
            plan = {tp: each for tp, each in _moves(job).plan.items() if str(tp) not in rejected}
            found = await self._follow(job, plan)
            if waiting_moves(job.task):
                await job.persist()  # reads what was withdrawn through another console
            waiting = await still_existing(job.cluster, waiting_moves(job.task))
            unfinished = {
                TopicPartition(each.topic, each.partition)
                for each in found
                if each.replicas and not each.completed
            }
            unfinished -= _partitions(job.task.withdrawn)
            was_cancelled = not unfinished.issubset(waiting)
            if was_cancelled or not waiting:
                return found
            try:
                await self._begin_wave(job, waiting)
            except KafkaError as error:
                if error.code not in RETRIABLE_ERRORS:  # the task ends
                    await _remove_throttles(job)
                raise

    async def undo(self, job: "Job") -> None:
        plan = _moves(job).plan
        moving = [e for e in await progress(job.cluster, plan) if e.moving]
        if moving:
            tps = [TopicPartition(each.topic, each.partition) for each in moving]
            await cancel_reassignment(job.cluster, tps)
        await self._follow(job, plan)
        await _remove_throttles(job)

    async def _follow(
        self, job: "Job", plan: "Mapping[TopicPartition, Sequence[int]]"
    ) -> "list[Progress]":
        while True:
            found = await progress(job.cluster, plan)
            moving = sum(each.moving for each in found)
            job.advance(len(found) - moving - len(waiting_moves(job.task)), len(found))
            if not moving:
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


async def _remove_throttles(job: "Job") -> None:
    """Remove the replication throttles that this background reassignment has set.

    If other reassignments are running, the brokers' throttle rates stay, and only the topics' lists
    of throttled replicas are removed. The remaining rates do not slow down other replication,
    because a rate affects only the replicas in such a list.
    """
    moves = _moves(job)
    if moves.throttle is None:
        return
    found = [each for each in await progress(job.cluster, moves.plan) if each.replicas]
    alive = await job.cluster.brokers()
    brokers = {node for each in found for node in (*each.replicas, *each.target) if node in alive}
    others = await list_reassignments(job.cluster)
    await clear_throttles(job.cluster, {each.topic for each in found}, () if others else brokers)


KIND: Final = _ReassignmentTask()
