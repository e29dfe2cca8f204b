"""``/groups``: consumer and share groups, and their lag, rebalances, offsets and settings."""

from typing import Annotated

import msgspec

from kavka.client.admin import dry_runs
from kavka.client.admin.configs import ConfigResource
from kavka.client.admin.deleted_lag import deleted_lag
from kavka.client.admin.groups import (
    DEAD,
    Group,
    GroupLag,
    PartitionLag,
    delete_groups,
    describe_groups,
    is_share_group,
    lag,
    list_groups,
)
from kavka.client.admin.offset_resets import (
    Move,
    Target,
    delete_offsets,
    partitions_of,
    plan_reset,
    prepare_resets,
    reset_offsets,
)
from kavka.client.admin.share_offsets import delete_share_offsets
from kavka.client.admin.uncommitted import uncommitted_partitions
from kavka.client.errors import raise_on_error, unwrap
from kavka.management.api.brokers import ConfigChanges, Settings, alter_settings, settings_of
from kavka.management.api.models import (
    ListQuery,
    Page,
    Results,
    page_of,
    raise_first_error,
    results_of,
)
from kavka.management.http.routes import Call, delete, get, patch, post
from kavka.management.http.time_parameters import TIME_IN_MS, check_timestamp
from kavka.management.http.visibility import visibility
from kavka.management.metrics.sampler import Sample
from kavka.protocol.messages.k30004_describe_rebalances import (
    DescribeRebalancesRequest,
    DescribeRebalancesResponse,
)
from kavka.protocol.topics import TopicPartition


class GroupQuery(ListQuery, kw_only=True):
    """Group list filter. ``states`` and ``types`` take Kafka's names, like Stable or Share.

    ``lagging=true`` selects the groups that are known to have lag.
    """

    states: list[str] | None = None
    types: list[str] | None = None
    lagging: bool = False


class GroupRow(msgspec.Struct):
    """Summary of a group.

    ``lag`` is null until a few seconds after the group's first commit, and while some of its
    partitions are unavailable. ``lag_at_least`` is set if the sum omits partitions: those that are
    unavailable, or that hold records but have no committed offset. ``lag_deleted`` is the part of
    the lag whose records are already deleted.
    """

    name: str
    state: str
    type: str
    protocol_type: str
    coordinator: int
    lag: float | None
    lag_at_least: float | None = None
    lag_deleted: int = 0


@get("/groups")
async def list_(call: Call, query: GroupQuery) -> Page[GroupRow]:
    """List the consumer groups and share groups that the user is authorized to describe."""
    allowed = await visibility(call, of_groups=True)
    return await group_rows(call, query, allowed.filter(await call.sample()))


async def group_rows(call: Call, query: GroupQuery, sample: Sample) -> Page[GroupRow]:
    """List the groups, with their lags in the part of a sample that the user may see."""
    groups = await list_groups(call.cluster, states=query.states or (), types=query.types or ())
    lags = sample.values.get("consumer_messages_remained", {})
    _, bounds = sample.lags("consumer_messages_remained")
    rows = [
        GroupRow(
            name=g.name,
            state=g.state,
            type=g.type,
            protocol_type=g.protocol_type,
            coordinator=g.coordinator,
            lag=lags.get((g.name,)) if sample.reading.groups.get(g.name) else None,
            lag_at_least=bounds.get((g.name,)),
            lag_deleted=sample.deleted_lags.get((g.name,), 0),
        )
        for g in groups
    ]
    if query.lagging:
        rows = [row for row in rows if row.lag or row.lag_at_least]
    found = page_of(rows, query, lambda row: row.name)
    found.partial = not sample.reading.has_all_groups
    return found


@get("/groups/{group}")
async def describe(call: Call, group: str) -> Group:
    """Describe a group and its members. As in Kafka, an unknown group has the state Dead."""
    return unwrap(await describe_groups(call.cluster, [group]), group)


@delete("/groups/{group}")
async def delete_one(call: Call, group: str, *, dry_run: bool = False) -> None:
    """Delete an empty group and its offsets."""
    if dry_run:
        await dry_runs.delete_group(call.cluster, group)
    else:
        raise_first_error(await delete_groups(call.cluster, [group]))


class GroupLagInfo(msgspec.Struct):
    """Offsets and lag of a group in each partition that it consumes or has consumed.

    If ``partial`` is true, ``total`` is a lower bound: some partitions are unavailable, or hold
    records but have no committed offset. A group that does not exist has no known lag, so its
    result is partial too, and ``exists`` is false. ``deleted`` is the part of ``total`` whose
    records are already deleted.
    """

    total: int
    partitions: list[PartitionLag]
    partial: bool = False
    exists: bool = True
    deleted: int = 0


@get("/groups/{group}/lag")
async def lag_of(call: Call, group: str) -> GroupLagInfo:
    """Get a group's lag per partition, like kafka-consumer-groups.sh or kafka-share-groups.sh."""
    result: GroupLag = unwrap(await lag(call.cluster, [group]), group)
    is_partial = result.is_partial or bool(await uncommitted_partitions(call.cluster, result))
    exists = result.group.state != DEAD
    deleted = sum((await deleted_lag(call.cluster, result)).values())
    return GroupLagInfo(result.total, result.partitions, is_partial or not exists, exists, deleted)


class Rebalance(msgspec.Struct):
    """A recent rebalance of a group.

    ``member``, ``client_id`` and ``host`` identify the member that caused the rebalance. They are
    empty if no member caused it.
    """

    time_ms: int
    generation: int
    reason: str
    member: str
    client_id: str
    host: str


class Rebalances(msgspec.Struct):
    """Last 50 rebalances, newest first."""

    rebalances: list[Rebalance]


@get("/groups/{group}/rebalances")
async def rebalances(call: Call, group: str) -> Rebalances:
    """List a group's recent rebalances and their causes."""
    # Describing the group also checks the user's permission.
    described = unwrap(await describe_groups(call.cluster, [group]), group)
    response = await call.app.brokers.send(
        DescribeRebalancesRequest(group_id=group), DescribeRebalancesResponse, described.coordinator
    )
    raise_on_error(response.error_code)
    return Rebalances(
        [
            Rebalance(
                each.time_ms, each.generation, each.reason, each.member_id, each.client_id,
                each.client_host,
            )
            for each in reversed(response.rebalances)
        ]
    )  # fmt: skip


class OffsetReset(msgspec.Struct, forbid_unknown_fields=True):
    """Request to reset a group's offsets.

    ``topics`` maps each topic to the partitions to reset, or to null for all its partitions.
    Without ``topics``, every partition that the group has offsets for is reset. A copy covers only
    the partitions that the other group has offsets for. If the group does not exist, it is created:
    as a share group if ``share`` is true, and otherwise as a consumer group.
    """

    to: Target
    topics: dict[str, list[int] | None] | None = None
    share: bool = False


class OffsetResetResult(msgspec.Struct):
    """Offsets of each partition before and after the reset."""

    moves: list[Move]
    done: bool


@post("/groups/{group}/offsets:reset")
async def reset(
    call: Call, group: str, body: OffsetReset, *, dry_run: bool = False
) -> OffsetResetResult:
    """Reset a group's offsets. The group must have no active members."""
    if body.to.how == "time":
        check_timestamp(body.to.value, TIME_IN_MS, "to")
    partitions = None if body.topics is None else await partitions_of(call.cluster, body.topics)
    moves = await plan_reset(call.cluster, group, body.to, partitions, share=body.share)
    if not dry_run:
        share = body.share or group in await prepare_resets(call.cluster, [group])
        raise_first_error(await reset_offsets(call.cluster, group, moves, share=share))
    return OffsetResetResult(moves, not dry_run)


class OffsetDeletion(msgspec.Struct, forbid_unknown_fields=True):
    """Topics whose offsets are to be deleted from the group."""

    topics: Annotated[list[str], msgspec.Meta(min_length=1)]


@post("/groups/{group}/offsets:delete")
async def forget(call: Call, group: str, body: OffsetDeletion, *, dry_run: bool = False) -> Results:
    """Delete a group's offsets for topics that the group no longer consumes.

    If the group is a share group, it must have no active members at all.
    """
    partitions = await partitions_of(call.cluster, dict.fromkeys(body.topics))
    if dry_run:
        result = await dry_runs.delete_offsets(call.cluster, group, partitions)
    elif await is_share_group(call.cluster, group):
        errors = await delete_share_offsets(call.cluster, group, body.topics)
        result = {each: errors[each.topic] for each in partitions}
    else:
        result = await delete_offsets(call.cluster, group, partitions)
    return results_of({_name(partition): error for partition, error in result.items()})


def _name(partition: TopicPartition) -> str:
    return f"{partition.topic}-{partition.partition}"


@get("/groups/{group}/configs")
async def configs(call: Call, group: str) -> Settings:
    """List a group's settings. The group does not have to exist."""
    return await settings_of(call, ConfigResource.GROUP, group)


@patch("/groups/{group}/configs")
async def alter(call: Call, group: str, body: ConfigChanges, *, dry_run: bool = False) -> None:
    """Change a group's settings. The group does not have to exist."""
    await alter_settings(call, ConfigResource.GROUP, group, body, dry_run=dry_run)
