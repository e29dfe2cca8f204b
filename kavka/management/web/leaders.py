"""Pages for leader election and partition reassignment."""

import json
from collections.abc import Sequence

import msgspec
from starlette.responses import Response

from kavka.client.admin.brokers import describe_with_topics
from kavka.client.admin.reassignment import current_replicas
from kavka.client.admin.topics import list_topics
from kavka.client.connection import BrokerUnresponsive
from kavka.management.api.leaders import (
    Assignment,
    CancelRequest,
    ElectionRequest,
    PartitionId,
    PlanRequest,
    ReassignmentRequest,
    ReassignmentResult,
    ReviewedPlan,
    begin,
    cancel,
    elect,
    list_,
    plan,
)
from kavka.management.api.models import Result
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.management.web.edits import outdated
from kavka.management.web.forms import integer, ungrouped
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.protocol.errors import ErrorCode
from kavka.runtime.texts import tr

_MIB = 1 << 20
_REPLICAS_MAX = 2**15 - 1


@get("/elections")
async def elections(call: Call) -> Response:
    """List the partitions whose leader is not the preferred replica."""
    return await _render_elections(call)


async def _render_elections(call: Call, results: Sequence[Result] = ()) -> Response:
    return page(call, "elections", not_preferred=await _not_preferred(call), results=results)


async def _not_preferred(call: Call) -> list[tuple[str, int, int | None, int]]:
    return [
        (topic.name, each.index, each.leader, each.replicas[0])
        for topic in await list_topics(call.cluster)
        for each in topic.partitions
        if each.replicas and each.leader != each.replicas[0]
    ]


@post("/elections")
async def run_election(call: Call) -> Response:
    """Run a preferred replica election, or an unclean election for one partition."""
    fields = await call.form()
    if fields.get("do") == "unclean":
        chosen = PartitionId(
            fields.get("topic", ""), integer(fields.get("partition", ""), "partition")
        )
        effect = tr(
            "A replica that is not in sync becomes the leader. The messages that it lacks are lost "
            "for good, even acknowledged ones. If you can, restart an in-sync replica instead."
        )
        name = f"{chosen.topic}-{chosen.partition}"
        if confirmation := await confirmation_page(call, tr("Unclean election"), [name], effect):
            return confirmation
        request = ElectionRequest("unclean", [chosen])
    else:
        partitions = [PartitionId(t, index) for t, index, _, _ in await _not_preferred(call)]
        request = ElectionRequest("preferred", partitions)
    results = (await elect(call, request)).results if request.partitions else []
    if all(each.done for each in results):
        return redirect("/elections", "elected")
    return await _render_elections(call, results)


@get("/reassignments")
async def reassignments(call: Call) -> Response:
    """Show the reassignments in progress and the form for a new plan."""
    return await _render(call)


async def _render(
    call: Call,
    error: str = "",
    planned: ReviewedPlan | None = None,
    started: ReassignmentResult | None = None,
) -> Response:
    cluster, topics = await describe_with_topics(call.cluster)
    fields = {name: [value] for name, value in call.query.items()}
    if call.request.method == "POST":
        fields = await call.fields()
    try:
        moving = (await list_(call)).partitions
    except BrokerUnresponsive:
        moving = None
    moving_ids = [PartitionId(each.topic, each.partition) for each in moving or ()]
    return page(
        call,
        "reassignments",
        moving=moving,
        cancellation=msgspec.json.encode(CancelRequest(moving_ids)).decode(),
        topics=[each.name for each in topics],
        brokers=cluster.brokers,
        fields=fields,
        planned=planned,
        plan_text="" if planned is None else msgspec.json.encode(planned.partitions).decode(),
        shown="" if planned is None else json.dumps(_replicas_before(planned)),
        started=started,
        error=error,
    )


@post("/reassignments")
async def submit(call: Call) -> Response:
    """Generate a plan, execute a plan, or cancel all reassignments."""
    fields = await call.fields()
    action = fields.get("do", [""])[0]
    try:
        if action == "cancel":
            await _cancel(call, fields.get("moving", ["{}"])[0])
            return redirect("/reassignments", "cancelled")
        throttle = _throttle(fields.get("throttle", [""])[0])
        if action == "plan":
            names = [each.strip() for each in fields.get("topics", [""])[0].split(",")]
            brokers = [integer(each, "broker") for each in fields.get("broker", [])]
            count = fields.get("replicas", [""])[0].strip()
            replicas = integer(count, "replicas", 1, _REPLICAS_MAX) if count else None
            request = PlanRequest(
                [each for each in names if each], brokers or None, replicas, throttle
            )
            if not request.topics:
                raise Problem(400, "INVALID_REQUEST", tr("Enter a topic"), "topics")
            return await _render(call, planned=await plan(call, request))
        partitions = _parse_plan(fields.get("plan", [""])[0])
        await _require_same_replicas(call, partitions)
        started = await begin(call, ReassignmentRequest(partitions, throttle, "force" in fields))
    except Exception as failure:
        return await _render(call, form_error(failure))
    if started.results is not None and all(each.done for each in started.results.results):
        return redirect("/reassignments", "moving")
    return await _render(call, started=started)


def _replicas_before(planned: ReviewedPlan) -> dict[str, str]:
    """Return the replicas that each partition had when the plan was made."""
    staying = {f"{e.topic}-{e.partition}": str(e.replicas) for e in planned.partitions}
    return staying | {f"{e.topic}-{e.partition}": str(e.before) for e in planned.review.moves}


async def _require_same_replicas(call: Call, partitions: Assignment) -> None:
    """Raise Problem if the plan would undo a reassignment that is newer than its page."""
    replicas = await current_replicas(call.cluster, {each.topic for each in partitions})
    current = {f"{tp.topic}-{tp.partition}": str(each) for tp, each in replicas.items()}
    if changed := outdated(await call.form(), current):
        message = tr(
            "The replicas of %(partition)s changed after the plan was made, so nothing was moved. "
            "Generate the plan again",
            partition=changed[0],
        )
        raise Problem(409, ErrorCode.INVALID_UPDATE_VERSION.name, message)


async def _cancel(call: Call, listed: str) -> None:
    """Cancel the reassignments that the page listed, and none that has begun since."""
    results = (await cancel(call, msgspec.json.decode(listed, type=CancelRequest))).results
    errors = [each.error for each in results if each.error is not None]
    if len(errors) == len(results):
        raise Problem(409, errors[0].code, errors[0].message)


def _parse_plan(text: str) -> Assignment:
    try:
        plan: Assignment = msgspec.json.decode(text, type=Assignment)
    except msgspec.DecodeError:
        example = '[{"topic": "orders", "partition": 0, "replicas": [1, 2]}]'
        message = tr("Enter JSON such as %(example)s", example=example)
        raise Problem(400, "INVALID_BODY", message, "plan") from None
    return plan


def _throttle(text: str) -> int | None:
    """Parse a throttle in MiB/s and return bytes per second, or None if the field is empty."""
    if not text.strip():
        return None
    try:
        rate = int(float(ungrouped(text)) * _MIB)
    except ValueError, OverflowError:
        rate = 0
    if rate < 1:
        raise Problem(
            400,
            "INVALID_REQUEST",
            tr("%(value)s is not a valid rate in MiB/s", value=repr(text)),
            "throttle",
        )
    return rate
