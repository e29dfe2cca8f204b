"""``/elections`` and ``/reassignments``: leader election and partition reassignment."""

from contextlib import suppress
from typing import Annotated, Literal

import msgspec

from kavka.client.admin import dry_runs
from kavka.client.admin.disk_space import NoRoom
from kavka.client.admin.elections import Election, elect_leaders
from kavka.client.admin.reassignment import (
    Plan,
    Progress,
    Reassignment,
    Review,
    cancel_reassignment,
    generate_plan,
    list_reassignments,
    progress,
    release_throttles,
    review_plan,
)
from kavka.management.api.models import Failure, Result, Results, results_of
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.management.tasks.job import Task
from kavka.management.tasks.kinds import REASSIGNMENT
from kavka.management.tasks.reassignment import moves_of, planned_moves, waiting_moves
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

_PARTITIONS_MAX = 10_000


class PartitionId(msgspec.Struct, forbid_unknown_fields=True):
    """Topic partition."""

    topic: str
    partition: Annotated[int, msgspec.Meta(ge=0)]


class ElectionRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Request for a leader election.

    The type ``preferred`` elects the preferred replica. The type ``unclean`` elects any live
    replica and may lose records. If a preferred election has no ``partitions``, it covers every
    partition whose leader is not the preferred replica.
    """

    type: Literal["preferred", "unclean"] = "preferred"
    partitions: list[PartitionId] | None = None


@post("/elections")
async def elect(call: Call, body: ElectionRequest, *, dry_run: bool = False) -> Results:
    """Elect partition leaders. ELECTION_NOT_NEEDED means that the leader is already correct."""
    partitions = None
    if body.partitions is not None:
        partitions = [TopicPartition(each.topic, each.partition) for each in body.partitions]
    elif body.type == "unclean":
        raise Problem(
            400,
            "INVALID_REQUEST",
            tr("An unclean election requires a list of partitions"),
            "partitions",
        )
    run = dry_runs.elect_leaders if dry_run else elect_leaders
    errors = await run(call.cluster, Election[body.type.upper()], partitions)
    return results_of(_by_name(errors))


def _by_name(errors: dict[TopicPartition, KafkaError | None]) -> dict[str, KafkaError | None]:
    return {
        f"{partition.topic}-{partition.partition}": error for partition, error in errors.items()
    }


class PartitionAssignment(PartitionId):
    """Partition and its replicas, preferred leader first."""

    replicas: Annotated[list[int], msgspec.Meta(min_length=1)]


Assignment = Annotated[
    list[PartitionAssignment], msgspec.Meta(min_length=1, max_length=_PARTITIONS_MAX)
]


class PlanRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Request for a plan that balances ``topics`` across ``brokers``.

    By default, the plan uses all live brokers.
    """

    topics: Annotated[list[str], msgspec.Meta(min_length=1)]
    brokers: list[int] | None = None
    replicas: Annotated[int, msgspec.Meta(ge=1)] | None = None
    throttle: Annotated[int, msgspec.Meta(ge=1)] | None = None


class ReassignmentRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Target replica assignment. ``throttle`` is in bytes per second per broker.

    With ``force``, the partitions move even if a disk passes its capacity threshold.
    """

    partitions: Assignment
    throttle: Annotated[int, msgspec.Meta(ge=1)] | None = None
    force: bool = False


class ReviewedPlan(msgspec.Struct):
    """Reassignment plan and its effects."""

    partitions: list[PartitionAssignment]
    review: Review


@post("/reassignments:plan")
async def plan(call: Call, body: PlanRequest, *, dry_run: bool = False) -> ReviewedPlan:
    """Generate a balanced plan that moves as few replicas as possible, without applying it."""
    del dry_run  # this request never changes anything
    assignment = await generate_plan(
        call.cluster, body.topics, body.brokers, replication_factor=body.replicas
    )
    review = await review_plan(call.cluster, assignment, body.throttle)
    rows = [
        PartitionAssignment(p.topic, p.partition, list(replicas))
        for p, replicas in assignment.items()
    ]
    return ReviewedPlan(rows, review)


class ReassignmentResult(msgspec.Struct):
    """Response to a reassignment request.

    ``review`` describes the effects of the plan. ``results`` says for each partition whether its
    reassignment was accepted. ``task`` is the ID of the background task that tracks the
    reassignment. After a dry run, only ``review`` is set.
    """

    review: Review
    results: Results | None = None
    task: str | None = None


@post("/reassignments")
async def begin(
    call: Call, body: ReassignmentRequest, *, dry_run: bool = False
) -> ReassignmentResult:
    """Start a partition reassignment. With ``dry_run``, only review the plan.

    The partitions move in waves that fit on the disks. A plan whose review has a ``shortage`` fails
    with POLICY_VIOLATION, unless it is forced.
    """
    assignment = _plan(body.partitions)
    review = await review_plan(call.cluster, assignment, body.throttle)
    if dry_run:
        return ReassignmentResult(review)
    if review.shortage is not None and not body.force:
        raise NoRoom(review.shortage)
    moves = moves_of(assignment, body.throttle, body.force)
    name = await call.app.tasks.begin(call.user, REASSIGNMENT, moves)
    task = await call.app.tasks.wait_until_started(name)
    if task.checkpoint is None and task.error is not None:
        raise KafkaError(ErrorCode[task.code or "INVALID_REQUEST"], task.error)
    rejected = (task.checkpoint or {}).get("refused", {})
    results = []
    for partition in map(str, assignment):
        failure = Failure(*rejected[partition]) if partition in rejected else None
        results.append(Result(partition, failure is None, failure))
    return ReassignmentResult(review, Results(results), name)


def _plan(partitions: list[PartitionAssignment]) -> dict[TopicPartition, list[int]]:
    return {TopicPartition(each.topic, each.partition): each.replicas for each in partitions}


async def _tasks_with_later_waves(call: Call) -> dict[str, Task]:
    return {
        name: task
        for name, task in (await call.app.tasks.all()).items()
        if task.kind == REASSIGNMENT and task.executing and not task.cancelled_by
        if waiting_moves(task)
    }


async def _waiting(call: Call) -> Plan:
    """Return the moves that wait for a later wave."""
    tasks = await _tasks_with_later_waves(call)
    return {tp: target for task in tasks.values() for tp, target in waiting_moves(task).items()}


class ActiveReassignments(msgspec.Struct):
    """Reassignments in progress."""

    partitions: list[Reassignment]


@get("/reassignments")
async def list_(call: Call) -> ActiveReassignments:
    """List the reassignments in progress, including those that wait for a later wave."""
    waiting = await _waiting(call)  # first, so that a wave that starts now is not missed
    found = {(each.topic, each.partition): each for each in await list_reassignments(call.cluster)}
    if waiting:
        for each in await progress(call.cluster, waiting):
            if each.replicas:
                found.setdefault((each.topic, each.partition), _as_reassignment(each))
    return ActiveReassignments([found[key] for key in sorted(found)])


def _as_reassignment(move: Progress) -> Reassignment:
    adding = [node for node in move.target if node not in move.replicas]
    removing = [node for node in move.replicas if node not in move.target]
    return Reassignment(move.topic, move.partition, move.target + removing, adding, removing)


class ProgressRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Target assignment of a plan."""

    partitions: Assignment


class PlanProgress(msgspec.Struct):
    """Progress of each partition in a plan."""

    partitions: list[Progress]
    done: bool


@post("/reassignments:progress")
async def how_far(call: Call, body: ProgressRequest, *, dry_run: bool = False) -> PlanProgress:
    """Get the progress of a reassignment plan.

    If the reassignment is complete, this request also removes the replication throttle.
    """
    assignment = _plan(body.partitions)
    has_later_waves = not assignment.keys().isdisjoint(await _waiting(call))
    partitions = await progress(call.cluster, assignment)
    done = not has_later_waves and not any(each.moving for each in partitions)
    if done and not dry_run:
        brokers = {node for each in partitions for node in (*each.replicas, *each.target)}
        await release_throttles(call.cluster, {each.topic for each in partitions}, brokers)
    return PlanProgress(partitions, done)


class CancelRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Request to cancel the reassignment of ``partitions``, or by default all reassignments."""

    partitions: list[PartitionId] | None = None


@post("/reassignments:cancel")
async def cancel(call: Call, body: CancelRequest, *, dry_run: bool = False) -> Results:
    """Cancel reassignments and keep the original replicas."""
    waiting = await _waiting(call)
    if body.partitions is None:
        moving = await list_reassignments(call.cluster)
        partitions = [TopicPartition(each.topic, each.partition) for each in moving]
        partitions = list(dict.fromkeys([*partitions, *waiting]))
    else:
        partitions = [TopicPartition(each.topic, each.partition) for each in body.partitions]
    if not partitions:
        raise KafkaError(
            ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, tr("No reassignments are in progress")
        )
    if waiting and not dry_run:
        await dry_runs.cancel_reassignment(call.cluster, partitions)  # checks the permission
        await _withdraw(call, partitions)
    run = dry_runs.cancel_reassignment if dry_run else cancel_reassignment
    errors = await run(call.cluster, partitions)
    for partition, error in errors.items():
        has_not_started = error is not None and error.code is ErrorCode.NO_REASSIGNMENT_IN_PROGRESS
        if has_not_started and partition in waiting:
            errors[partition] = None
    return results_of(_by_name(errors))


async def _withdraw(call: Call, partitions: list[TopicPartition]) -> None:
    """Take partitions out of the tasks that have waves left."""
    for name, task in (await _tasks_with_later_waves(call)).items():
        if own := planned_moves(task).keys() & partitions:
            with suppress(Problem):  # the task has just ended
                await call.app.tasks.withdraw(name, own)
