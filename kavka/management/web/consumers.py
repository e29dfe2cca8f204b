"""Pages of consumer and share groups: lag, members, rebalances and offset resets."""

from collections import defaultdict
from typing import Final, NamedTuple, get_args

from starlette.responses import Response

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.dead_letters import dead_letter_warning
from kavka.client.admin.deleted_lag import deleted_lag
from kavka.client.admin.groups import (
    DEAD,
    STATES,
    TYPES,
    Group,
    GroupLag,
    PartitionLag,
    describe_groups,
    is_share_group,
    lag,
    list_groups,
)
from kavka.client.admin.offset_resets import ResetStrategy, Target
from kavka.client.admin.uncommitted import uncommitted_partitions
from kavka.client.diagnostics.damage import check_unread
from kavka.client.errors import unwrap
from kavka.config.group import DEAD_LETTER_TOPIC
from kavka.management.api.groups import (
    GroupQuery,
    OffsetDeletion,
    OffsetReset,
    delete_one,
    forget,
    group_rows,
    rebalances,
    reset,
)
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import segment
from kavka.management.http.visibility import group_visibility, visibility
from kavka.management.metrics.group_progress import consume_rate
from kavka.management.metrics.health import facts_of
from kavka.management.problems import Problem
from kavka.management.web.edits import deleted
from kavka.management.web.forms import INT64_MAX, chosen_name, integer
from kavka.management.web.messages import parse_time
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.management.web.page_access import read_group_permissions
from kavka.protocol.errors import KafkaError
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

_RESET_STRATEGIES: Final = {
    "earliest": tr("earliest offset"),
    "latest": tr("latest offset"),
    "offset": tr("specific offset"),
    "shift": tr("shift back (-) or forward (+)"),
    "time": tr("point in time"),
    "group": tr("offsets of another group"),
}
assert set(_RESET_STRATEGIES) <= set(get_args(ResetStrategy))


class LagSum(NamedTuple):
    """The total lag of a set of partitions.

    ``total`` is None if no partition's lag is known, and a lower bound if ``partial`` is true.
    """

    partitions: list[PartitionLag]
    total: int | None
    partial: bool


@get("/consumers")
async def consumers(call: Call, query: GroupQuery) -> Response:
    """List the groups that the user may describe."""
    return await _render_list(call, query)


@post("/consumers")
async def preview_copy(call: Call) -> Response:
    """Preview a copy of one group's offsets to another group, which need not exist yet."""
    fields = await call.form() | {"how": "group"}
    try:
        group = await _chosen_group(call, fields.get("destination", ""))
        if not group:
            raise Problem(400, "INVALID_REQUEST", tr("Enter a group"), "destination")
        return await _reset(call, group, fields, confirmed=False)
    except Exception as failure:
        return await _render_list(call, GroupQuery(), form_error(failure))


async def _chosen_group(call: Call, text: str) -> str:
    """Return the group in a field that suggests the existing groups."""
    if text == text.strip():
        return text
    return chosen_name(text, [each.name for each in await list_groups(call.cluster)])


async def _render_list(call: Call, query: GroupQuery, error: str = "") -> Response:
    allowed = await visibility(call, of_groups=True)
    sample = allowed.filter(await call.sample())
    found = await group_rows(call, query, sample)
    names = [each.name for each in found.items]
    described = await describe_groups(call.cluster, names)
    offsets = sample.reading.groups
    return page(
        call,
        "consumers",
        allowed=allowed,
        found=found,
        query=query,
        members={n: len(each.members) for n, each in described.items() if isinstance(each, Group)},
        topics={n: len({tp.topic for tp in offsets[n]}) for n in names if n in offsets},
        states=STATES,
        types=TYPES,
        error=error,
    )


@get("/consumers/{group}")
async def show(call: Call, group: str) -> Response:
    """Show one group, or say why its coordinator cannot be reached."""
    try:
        return await _render(call, group)
    except BrokerUnavailable as error:
        return page(call, "consumer_unavailable", name=group, reason=str(error))


async def _render(call: Call, group: str, error: str = "") -> Response:
    found = unwrap(await lag(call.cluster, [group]), group)
    by_topic: defaultdict[str, list[PartitionLag]] = defaultdict(list)
    by_member: defaultdict[str | None, list[PartitionLag]] = defaultdict(list)
    for each in sorted(found.partitions, key=lambda each: (each.topic or "", each.partition or 0)):
        if each.topic is not None:
            by_topic[each.topic].append(each)
            by_member[each.member].append(each)
    omitted = set(await uncommitted_partitions(call.cluster, found))
    omitted_topics = {each.topic for each in omitted}
    omitted_members = {e.member for e in found.partitions if (e.topic, e.partition) in omitted}
    dead_letter_topic = await _dead_letter_topic(call, found.group)
    sample = await call.sample()
    facts = facts_of(sample.reading)
    await read_group_permissions(call, found.group)
    return page(
        call,
        "consumer",
        allowed=await group_visibility(call, group, by_topic),
        name=group,
        group=found.group,
        damage=list(check_unread(found.partitions, facts.topics, facts.reports)),
        lag=_sum(found.group, found.partitions, bool(omitted)),
        deleted_lags=await deleted_lag(call.cluster, found),
        rate=consume_rate(sample, group, by_topic),
        time_lag=await call.app.metrics.time_lags.measure(found.group.name, found.partitions),
        topics={
            topic: _sum(found.group, rows, topic in omitted_topics)
            for topic, rows in by_topic.items()
        },
        members={
            each.id: _sum(found.group, by_member[each.id], each.id in omitted_members)
            for each in found.group.members
        },
        rebalances=(await rebalances(call, group)).rebalances,
        others=[e.name for e in await list_groups(call.cluster, errors={}) if e.name != group],
        dead_letter_topic=dead_letter_topic,
        dead_letter_warning=dead_letter_topic and await dead_letter_warning(call.cluster, group),
        strategies=list(_RESET_STRATEGIES.items()),
        given=await call.form() if call.request.method == "POST" else {},
        error=error,
    )


async def _dead_letter_topic(call: Call, group: Group) -> str | None:
    """Return a share group's dead-letter topic, if it has one and the user may see its configs."""
    if group.type != "Share":
        return None
    kind, only = ConfigResource.GROUP, [DEAD_LETTER_TOPIC]
    found = (await describe_configs(call.cluster, kind, [group.name], only=only))[group.name]
    return None if isinstance(found, KafkaError) else next((each.value for each in found), None)


def _sum(group: Group, partitions: list[PartitionLag], has_uncommitted: bool) -> LagSum:
    part = GroupLag(group, partitions)
    is_known = any(each.lag is not None for each in partitions)
    return LagSum(partitions, part.total if is_known else None, part.is_partial or has_uncommitted)


@post("/consumers/{group}")
async def submit(call: Call, group: str) -> Response:
    """Preview or apply an offset reset, or delete the group or its offsets in a topic."""
    fields = await call.form()
    try:
        if fields.get("do") == "delete":
            effect = tr(
                "The group's consumers will restart from the position set by auto.offset.reset."
            )
            if await is_share_group(call.cluster, group):
                effect = tr(
                    "The group's consumers will restart from the position set by "
                    "share.auto.offset.reset."
                )
            if confirmation := await confirmation_page(
                call, tr("Delete group and offsets"), [group], effect
            ):
                return confirmation
            await delete_one(call, group)
            return redirect("/consumers", "deleted")
        if fields.get("do") == "forget":
            return await _delete_offsets(call, group, fields.get("topic", "").strip())
        return await _reset(call, group, fields, confirmed=fields.get("do") == "reset")
    except Exception as failure:
        return await _render(call, group, form_error(failure))


async def _reset(call: Call, group: str, fields: dict[str, str], *, confirmed: bool) -> Response:
    if "existed" in fields:  # a reset would create a deleted group again
        described = unwrap(await describe_groups(call.cluster, [group]), group)
        if described.state == DEAD:
            raise deleted()
    topics = _partitions(fields.get("topic", "").strip(), fields.get("partition", "").strip())
    target = _target(fields, await _chosen_group(call, fields.get("source", "")))
    plan = await reset(call, group, OffsetReset(target, topics), dry_run=not confirmed)
    if confirmed:
        return redirect(f"/consumers/{segment(group)}", "reset")
    return page(
        call,
        "consumer_reset",
        name=group,
        plan=plan,
        source=target.group,
        target=target,
        given=fields,
    )


async def _delete_offsets(call: Call, group: str, topic: str) -> Response:
    effect = tr("The group loses its position in this topic. The topic's messages are kept.")
    if confirmation := await confirmation_page(call, tr("Delete offsets"), [topic], effect):
        return confirmation
    for result in (await forget(call, group, OffsetDeletion([topic]))).results:
        if result.error is not None:
            raise Problem(409, result.error.code, result.error.message)
    return redirect(f"/consumers/{segment(group)}", "deleted")


def _partitions(topic: str, partition: str) -> dict[str, list[int] | None] | None:
    """Return the partitions to reset, in the format of :class:`OffsetReset`."""
    if not partition:
        return {topic: None} if topic else None
    if not topic:
        raise Problem(400, "INVALID_REQUEST", tr("Enter the topic of the partition"), "topic")
    return {topic: [integer(partition, "partition")]}


def _target(fields: dict[str, str], source: str) -> Target:
    how, text = fields.get("how", ""), fields.get("value", "").strip()
    match how:
        case "earliest" | "latest":
            return Target(how)
        case "time":
            at = parse_time(fields.get("at", "") or text, "at")
            if at is None:
                raise Problem(400, "INVALID_REQUEST", tr("Enter a time"), "at")
            return Target(how, at)
        case "group":
            if not source:
                raise Problem(400, "INVALID_REQUEST", tr("Enter a group"), "source")
            return Target(how, group=source)
        case "offset" | "shift":
            return Target(how, integer(text, "value", -INT64_MAX, INT64_MAX))
    raise Problem(400, "INVALID_REQUEST", tr("Choose a position to reset to"), "how")
