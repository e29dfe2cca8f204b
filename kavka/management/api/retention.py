"""The retention time of the topics that have none of their own, for a cluster or an instance."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Final

import msgspec

from kavka.client.admin.topics import list_topics
from kavka.client.connection import ClusterClient
from kavka.client.errors import LossNotAllowed
from kavka.client.retention import (
    BrokerRetention,
    Loss,
    describe_retention,
    find_losses,
    set_retention,
    shortens,
)
from kavka.management.api.instances import in_thread, writable_folder
from kavka.management.http import auditing
from kavka.management.http.routes import Call, get, put
from kavka.management.instances import views
from kavka.management.instances.connection import connect_to_instance
from kavka.management.instances.home import Folder
from kavka.management.instances.states import Operation, check
from kavka.management.problems import Problem
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

_NAMED_MAX: Final = 20


class Retention(msgspec.Struct):
    """Default retention time. ``retention_ms`` is null if the brokers differ; -1 is unlimited."""

    retention_ms: int | None
    brokers: list[BrokerRetention]


class RetentionChange(msgspec.Struct, forbid_unknown_fields=True):
    """New default retention time; -1 is unlimited.

    A lower time needs ``allow_loss`` if records are older than that. A dry run lists their topics.
    """

    retention_ms: Annotated[int, msgspec.Meta(ge=-1, le=2**63 - 1)]
    allow_loss: bool = False


class RetentionEffects(msgspec.Struct):
    """Effects of a new default retention time.

    ``hidden_topics`` counts the topics that the user may not see, which may lose records too.
    ``overrides`` lists the brokers whose own retention time is removed, and ``unavailable`` those
    that are down, which keep one if they have it.
    """

    losses: list[Loss]
    hidden_topics: int
    overrides: list[int]
    unavailable: list[int]


@get("/topics:retention")
async def of_cluster(call: Call) -> Retention:
    """Get the retention time of the topics that have none of their own."""
    return await _describe(call.cluster)


@put("/topics:retention")
async def change_cluster(
    call: Call, body: RetentionChange, *, dry_run: bool = False
) -> RetentionEffects:
    """Set the default retention time of all brokers. Requires ALTER_CONFIGS on the cluster."""
    everything = await call.app.brokers.send(MetadataRequest(topics=None), MetadataResponse)
    visible = {each.name for each in await list_topics(call.cluster)}
    hidden = sum(not (each.is_internal or each.name in visible) for each in everything.topics)
    effects = await _change(call.cluster, body, hidden, dry_run=dry_run)
    if effects.overrides and not dry_run:
        with suppress(KafkaError, BrokerUnavailable):
            await call.app.metrics.sampler.poll()  # the topic list has the brokers' values from it
    return effects


@get("/instances/{instance}/retention")
async def of_instance(call: Call, instance: str) -> Retention:
    """Get the retention time of an instance's topics that have none of their own."""
    folder = await writable_folder(call, instance)
    if _is_own(folder):
        return await of_cluster(call)
    async with _connected(folder) as cluster:
        return await _describe(cluster)


@put("/instances/{instance}/retention")
async def change_instance(
    call: Call, instance: str, body: RetentionChange, *, dry_run: bool = False
) -> RetentionEffects:
    """Set the default retention time of all brokers of a running instance."""
    if not dry_run:
        auditing.set_action("EditInstance", f"Instance:{instance}", settings="retention_ms")
    folder = await writable_folder(call, instance)
    if _is_own(folder):  # with the user's own permissions
        return await change_cluster(call, body, dry_run=dry_run)
    async with _connected(folder) as cluster:
        return await _change(cluster, body, hidden=0, dry_run=dry_run)


def _is_own(folder: Folder) -> bool:
    own = views.own_folder()
    return own is not None and own.path.name == folder.path.name


@asynccontextmanager
async def _connected(folder: Folder) -> AsyncIterator[ClusterClient]:
    instance = await in_thread(folder.read)
    await in_thread(check, Operation.CONFIGURE, instance.name, instance.state)
    async with connect_to_instance(folder.path, instance) as cluster:
        yield cluster


async def _describe(cluster: ClusterClient) -> Retention:
    brokers = await describe_retention(cluster)
    values = {each.retention_ms for each in brokers} - {None}
    return Retention(values.pop() if len(values) == 1 else None, brokers)


async def _change(
    cluster: ClusterClient, body: RetentionChange, hidden: int, *, dry_run: bool
) -> RetentionEffects:
    ms = body.retention_ms
    if ms == 0:
        message = tr("Enter a time above 0, or -1 for no limit")
        raise Problem(400, "INVALID_REQUEST", message, "retention_ms")
    brokers = await describe_retention(cluster)
    await set_retention(cluster, ms, brokers, dry_run=True)
    is_lower = shortens(ms, brokers)
    effects = RetentionEffects(
        losses=await find_losses(cluster, ms) if is_lower else [],
        hidden_topics=hidden if is_lower else 0,
        overrides=[each.broker for each in brokers if each.is_override],
        unavailable=[each.broker for each in brokers if each.retention_ms is None],
    )
    if not dry_run:
        if not body.allow_loss:
            _require_no_loss(effects)
        await set_retention(cluster, ms, brokers)
    return effects


def _require_no_loss(effects: RetentionEffects) -> None:
    count = len(effects.losses) + effects.hidden_topics
    if not count:
        return
    names = [each.topic for each in effects.losses[:_NAMED_MAX]]
    warning = tr(
        "Topics that can lose records: %(count)s (%(names)s)",
        count=count,
        names=", ".join(names if len(names) == count else [*names, "…"]),
    )
    raise LossNotAllowed(
        tr("%(warning)s. Nothing was changed, because this loss was not accepted", warning=warning)
    )
