"""Topic pages: the list with its bulk actions, and each topic's partitions and consumers."""

import asyncio
import json
import secrets
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from starlette.responses import Response

from kavka.client.admin.groups import list_groups
from kavka.client.admin.offsets import Offset, list_offsets
from kavka.client.admin.topics import Partition, Topic, describe_topics
from kavka.client.errors import unwrap
from kavka.management.api.brokers import current_settings
from kavka.management.api.models import Results
from kavka.management.api.topic_lists import limits
from kavka.management.api.topics import (
    PurgeQuery,
    PurgeResult,
    TopicCreation,
    TopicDeletion,
    TopicQuery,
    TopicSpec,
    TopicUpdate,
    create,
    delete_several,
    list_,
    purge,
    summarize,
    update,
)
from kavka.management.http.routes import Call, get, post
from kavka.management.http.visibility import visibility
from kavka.management.metrics.health import damage_of
from kavka.management.metrics.sampler import Sample
from kavka.management.problems import Problem
from kavka.management.web.edits import SHOWN, outdated
from kavka.management.web.forms import INT64_MAX, integer
from kavka.management.web.messages import parse_time
from kavka.management.web.page import form_error, page, redirect
from kavka.management.web.remarks import uneven_leaders
from kavka.management.web.settings import CLEANUP_POLICIES
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

_MANAGED_FORM: Final = {"partitions": "3", "retention_hours": "72"}  # as in the managed service
# The seconds per unit of each setting, in order of precedence.
_RETENTION: Final = {
    "log.retention.ms": 0.001,
    "log.retention.minutes": 60,
    "log.retention.hours": 3600,
}


@get("/topics")
async def topics(call: Call, query: TopicQuery) -> Response:
    """List the topics that the user may describe."""
    return await _render_list(call, query)


async def _render_list(
    call: Call,
    query: TopicQuery | None = None,
    *,
    results: Results | None = None,
    error: str = "",
    creation: Mapping[str, str] | None = None,
    selected: Collection[str] = (),
) -> Response:
    """Render the topic list.

    If ``creation`` is given, the dialog for a new topic is open and prefilled with those values. If
    ``selected`` names any topics, the dialog for editing them is open.
    """
    query = query or TopicQuery()
    # Blank fields inherit these values, so a topic also follows later changes of the retention.
    defaults = await current_settings(
        call, "num.partitions", "default.replication.factor", "min.insync.replicas", *_RETENTION
    )
    retention = next(int(defaults[n]) * unit for n, unit in _RETENTION.items() if n in defaults)
    is_managed = call.app.config.get_str("profile") != "default"
    return page(
        call,
        "topics",
        status=400 if creation and error else 200,
        found=await list_(call, query),
        query=query,
        results=results,
        error=error,
        creating=creation is not None,
        given=creation or (_MANAGED_FORM if is_managed else {}),
        defaults=defaults,
        retention=retention,
        selected=selected,
        policies=CLEANUP_POLICIES,
        limits=await limits(call),
        # Random, so that the name is free even among topics that the user may not see.
        free_name=f"topic-{secrets.randbelow(10**10):010}",
    )


@post("/topics")
async def submit_list(call: Call) -> Response:
    """Apply an action to the selected topics. Deletion requires confirmation."""
    fields = await call.fields()
    names = fields.get("topic", [])
    if not names:
        return await _render_list(call, error=tr("Select at least one topic."))
    match fields.get("do", [""])[0]:
        case "edit":
            return await _render_list(call, selected=names)
        case "delete":
            return await _confirm_deletion(call, names)
        case "deleted":
            try:
                await _require_same_topics(call, names)
            except Exception as failure:
                return await _render_list(call, error=form_error(failure))
            results = await delete_several(call, TopicDeletion(names))
        case _:
            try:
                results = await _change_several(call, names, fields)
            except Exception as failure:
                return await _render_list(call, error=form_error(failure), selected=names)
    return await _render_list(call, results=results)


async def _change_several(call: Call, names: list[str], fields: dict[str, list[str]]) -> Results:
    hours, partitions = _number(fields, "retention_hours"), _number(fields, "partitions")
    if hours is None and partitions is None:
        raise Problem(400, "INVALID_REQUEST", tr("Enter a retention time or a partition count"))
    change = TopicUpdate(names, retention_hours=hours, partitions=partitions)
    return await update(call, change)


def _number(fields: dict[str, list[str]], name: str) -> int | None:
    text = fields.get(name, [""])[0].strip()
    return integer(text, name, 1) if text else None


async def _confirm_deletion(call: Call, names: list[str]) -> Response:
    """Show the deletion confirmation, with each topic's consumer groups and produce rate."""
    shown = json.dumps(await _topic_ids(call, names))
    polled = await call.app.metrics.sampler.poll()
    sample = (await visibility(call)).filter(polled)
    readers = await _readers(call, sample, names)
    rates = sample.values.get("topic_messages_in_rate", {})
    return page(call, "topics_delete", names=names, readers=readers, rates=rates, shown=shown)


async def _topic_ids(call: Call, names: list[str]) -> dict[str, str]:
    """Return each topic's ID, which is empty if the topic does not exist."""
    described = await describe_topics(call.cluster, names)
    return {n: (each.id or "") if isinstance(each, Topic) else "" for n, each in described.items()}


async def _require_same_topics(call: Call, names: list[str]) -> None:
    """Raise Problem if a name now belongs to another topic than its confirmation page showed."""
    ids = await _topic_ids(call, names)
    for name in outdated(await call.form(), ids):
        if ids[name]:
            message = tr(
                "Topic %(name)s was created again after the page was loaded, so nothing was "
                "deleted",
                name=name,
            )
            raise Problem(409, ErrorCode.INCONSISTENT_TOPIC_ID.name, message)


@get("/topics:create")
async def form(call: Call, query: TopicQuery) -> Response:
    """Show the list with the dialog for a new topic."""
    return await _render_list(call, query, creation={})


@post("/topics:create")
async def create_topic(call: Call) -> Response:
    """Create a topic."""
    fields = await call.form()
    listed = {name: [value] for name, value in fields.items()}
    name = fields.get("name", "").strip()
    configs = {"encryption.enable": "true"} if "encrypted" in fields else {}
    if fields.get("cleanup_policy"):
        configs["cleanup.policy"] = fields["cleanup_policy"]
    try:
        spec = TopicSpec(
            name,
            partitions=_number(listed, "partitions"),
            replicas=_number(listed, "replicas"),
            retention_hours=_number(listed, "retention_hours"),
            synchronous_replication="synchronous_replication" in fields,
            synchronous_flush="synchronous_flush" in fields,
            configs=configs,
        )
        result = (await create(call, TopicCreation([spec]))).results[0]
        error = "" if result.error is None else result.error.message
    except Exception as failure:
        error = form_error(failure)
    if error:
        return await _render_list(call, creation=fields, error=error)
    return redirect(f"/topics/{name}", "created")


class PartitionRow(NamedTuple):
    """A partition with its log start offset, high watermark and size. Unknown values are None."""

    partition: Partition
    start: int | None
    end: int | None
    size: int | None

    @property
    def messages(self) -> int | None:
        """The number of offsets in the log."""
        return None if self.start is None or self.end is None else max(self.end - self.start, 0)


class Reader(NamedTuple):
    """A consumer group that has committed offsets for a topic.

    If ``partial`` is true, ``lag`` is only a lower bound. ``deleted`` is the part of it whose
    records are already deleted.
    """

    name: str
    state: str
    lag: float | None
    partial: bool
    deleted: int


@get("/topics/{topic}")
async def show(call: Call, topic: str) -> Response:
    """Show a topic's partitions, consumer groups and settings."""
    return await _render(call, topic)


@post("/topics/{topic}")
async def add_partitions(call: Call, topic: str) -> Response:
    """Increase a topic's partition count."""
    try:
        partitions = _number(await call.fields(), "partitions")
        (result,) = (await update(call, TopicUpdate([topic], partitions=partitions))).results
    except Exception as failure:
        return await _render(call, topic, form_error(failure))
    if result.error is not None:
        return await _render(call, topic, result.error.message)
    return redirect(f"/topics/{call.path['topic']}", "partitions")


@post("/topics/{topic}/purge")
async def purge_topic(call: Call, topic: str) -> Response:
    """Delete a topic's records, after a confirmation that shows what would be lost."""
    fields = await call.form()
    confirmed = "sure" in fields
    try:
        query = _purge_query(fields)
        await _require_same_topics(call, [topic])
        result = await purge(call, topic, query, dry_run=not confirmed)
    except Exception as failure:
        return await _render(call, topic, form_error(failure))
    if not confirmed:
        unread = await _unread(call, topic, result)
        given = fields | {SHOWN: json.dumps(await _topic_ids(call, [topic]))}
        return page(
            call, "topic_purge", topic=topic, query=query, plan=result, unread=unread, given=given
        )
    failed = [each for each in result.partitions if each.error is not None]
    if failed and failed[0].error is not None:
        message = tr(
            "The purge of these partitions is not complete: %(partitions)s. %(reason)s",
            partitions=", ".join(str(each.partition) for each in failed),
            reason=failed[0].error.message,
        )
        return await _render(call, topic, message)
    return redirect(f"/topics/{topic}", "purged" if query == PurgeQuery() else "deleted")


def _purge_query(fields: Mapping[str, str]) -> PurgeQuery:
    partition = fields.get("partition", "").strip()
    query = PurgeQuery(partition=integer(partition, "partition") if partition else None)
    match fields.get("how", "all"):
        case "offset":
            query.before_offset = integer(fields.get("offset", ""), "offset", 0, INT64_MAX)
        case "time":
            query.before_time = parse_time(fields.get("at", ""), "at")
            if query.before_time is None:
                raise Problem(400, "INVALID_REQUEST", tr("Enter a time"), "at")
        case how if how != "all":
            raise Problem(400, "INVALID_REQUEST", tr("Unknown form action"), "how")
    return query


async def _unread(call: Call, topic: str, plan: PurgeResult) -> dict[str, int]:
    """Return, for each group that reads a topic, how many unread records a purge would delete."""
    sample = await call.app.metrics.sampler.poll()
    unread = {}
    for reader in (await _readers(call, sample, [topic]))[topic]:
        committed = sample.reading.groups[reader.name]
        unread[reader.name] = sum(
            min(each.deleted, max(each.start_offset - offset, 0))
            for each in plan.partitions
            if each.deleted and each.start_offset is not None
            for offset in [committed.get(TopicPartition(topic, each.partition), 0)]
        )
    return unread


async def _render(call: Call, topic: str, error: str = "") -> Response:
    described = unwrap(await describe_topics(call.cluster, [topic]), topic)
    sample = await call.sample()
    rows, summary, readers = await asyncio.gather(
        _partition_rows(call, sample, described),
        summarize(call, described),
        _readers(call, sample, [topic]),
    )
    hosts = _hosts(described)
    return page(
        call,
        "topic",
        topic=topic,
        summary=summary,
        rows=rows,
        messages=_total([row.messages for row in rows]),
        produced=_total([row.end for row in rows]),
        readers=readers[topic],
        hosts=hosts,
        uneven=uneven_leaders({broker: len(leads) for broker, leads, _ in hosts}, sample.reading),
        damage=damage_of(sample.reading),
        limits=await limits(call),
        error=error,
    )


def _hosts(topic: Topic) -> list[tuple[int, list[int], list[int]]]:
    """Return a tuple for each broker that hosts replicas of the topic.

    It holds the broker ID, the partitions that the broker leads, and those that it follows.
    """
    found: dict[int, tuple[list[int], list[int]]] = {}
    for partition in topic.partitions:
        for broker in partition.replicas:
            leads, follows = found.setdefault(broker, ([], []))
            (leads if broker == partition.leader else follows).append(partition.index)
    return [(broker, *found[broker]) for broker in sorted(found)]


def _total(values: list[int | None]) -> int | None:
    """Return the sum, or None if any value is unknown."""
    return None if None in values else sum(each or 0 for each in values)


async def _partition_rows(call: Call, sample: Sample, topic: Topic) -> list[PartitionRow]:
    """Return the rows of a topic's partition table.

    The offsets are fetched from the brokers rather than taken from ``sample``, so that a purge or a
    new message is visible immediately.
    """
    available = [
        TopicPartition(topic.name, each.index)
        for each in topic.partitions
        if each.leader is not None and each.leader not in call.unresponsive
    ]

    async def offsets(position: int) -> dict[int, int]:
        found = await list_offsets(call.cluster, dict.fromkeys(available, position))
        return {tp.partition: at.offset for tp, at in found.items() if isinstance(at, Offset)}

    def size(partition: Partition) -> int | None:
        leader = None if partition.leader is None else sample.reading.brokers.get(partition.leader)
        statistics = leader and leader.partitions.get((topic.name, partition.index))
        return statistics.size if statistics else None

    starts, ends = await asyncio.gather(offsets(EARLIEST), offsets(LATEST))
    return [
        PartitionRow(each, starts.get(each.index), ends.get(each.index), size(each))
        for each in topic.partitions
    ]


async def _readers(
    call: Call, sample: Sample, names: Collection[str]
) -> Mapping[str, list[Reader]]:
    """Return the groups with committed offsets for each topic, if the user may describe them."""
    lags, bounds = sample.lags("topic_messages_remained")
    readers: dict[str, list[Reader]] = {name: [] for name in names}
    for group in await list_groups(call.cluster):
        for topic in {
            tp.topic for tp in sample.reading.groups.get(group.name, ())
        } & readers.keys():
            key = group.name, topic
            lag = lags.get(key, bounds.get(key))
            deleted = sample.deleted_lags.get(key, 0)
            readers[topic].append(Reader(group.name, group.state, lag, key in bounds, deleted))
    return readers
