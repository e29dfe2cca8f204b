"""REST endpoints for the partition limits, and for exporting and importing topic definitions."""

import asyncio
from typing import Final

import msgspec
from starlette.responses import Response

from kavka.client.admin.topic_lists import (
    Format,
    TopicDefinition,
    decode_topics,
    encode_topics,
    topic_definitions,
)
from kavka.config.flavours import FLAVOURS, Flavour
from kavka.config.limits import PARTITIONS_PER_TOPIC_MAX
from kavka.management.api.brokers import current_settings
from kavka.management.api.models import Results
from kavka.management.api.topics import TopicCreation, TopicSpec, create, current_profile
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.runtime.texts import tr

_MEDIA_TYPES: Final = {"csv": "text/csv", "json": "application/json", "yaml": "application/yaml"}
_IMPORT_MAX: Final = 10_000
_TOPICS_PER_REQUEST: Final = 500


class PartitionLimits(msgspec.Struct):
    """Limits on partitions. Internal topics and replicas do not count.

    ``max_partitions`` and ``remain_partitions`` apply to the cluster, and are null if it has no
    flavour. The other two apply to one topic, when this API enlarges or creates it.
    """

    max_partitions: int | None
    remain_partitions: int | None
    topic_max_partitions: int
    new_topic_max_partitions: int


@get("/topics:limits")
async def limits(call: Call) -> PartitionLimits:
    """Get the limits on partitions, and how many can still be created."""
    found = PartitionLimits(None, None, PARTITIONS_PER_TOPIC_MAX, PARTITIONS_PER_TOPIC_MAX)
    if caps := (await current_profile(call)).caps:
        found.topic_max_partitions = caps.partitions
        found.new_topic_max_partitions = caps.new_partitions
    if (flavour := await current_flavour(call)) is not None:
        # Topics that the user may not see count too.
        response = await call.app.brokers.send(MetadataRequest(topics=None), MetadataResponse)
        used = sum(len(each.partitions) for each in response.topics if not each.is_internal)
        found.max_partitions = flavour.partitions
        found.remain_partitions = max(flavour.partitions - used, 0)
    return found


async def current_flavour(call: Call) -> Flavour | None:
    """Return the flavour (instance size) of this console's broker, or None if it has none.

    The broker is queried each time, because scaling can change the flavour while the console runs.
    """
    settings = await current_settings(call, "instance.flavour")
    return FLAVOURS.get(settings.get("instance.flavour", ""))


class ExportQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Format of the exported topic list."""

    format: Format = "csv"


@get("/topics:export")
async def export(call: Call, query: ExportQuery) -> Response:
    """Download the topics' names, partition counts, replication factors and settings."""
    data = encode_topics(await topic_definitions(call.cluster), query.format)
    headers = {"content-disposition": f'attachment; filename="topics.{query.format}"'}
    return Response(data, media_type=_MEDIA_TYPES[query.format], headers=headers)


class TopicListUpload(msgspec.Struct):
    """A topic list in CSV, JSON or YAML, as exported. Only ``name`` is required for each topic."""

    file: bytes


class ImportResults(Results):
    """Results for the topics of a list. ``warnings`` names the ignored columns and lines.

    ``done`` is false if any topic was not created, even because it exists already.
    """

    warnings: list[str]
    done: bool


@post("/topics:import")
async def import_(call: Call, files: TopicListUpload, *, dry_run: bool = False) -> ImportResults:
    """Create the topics of a list. Existing topics are left unchanged.

    Upload the file as with ``curl -F``. If any line is invalid, no topic is created.
    """
    warnings: list[str] = []
    try:
        listed = await asyncio.to_thread(decode_topics, files.file, warnings.append)
        specs = [_spec(each) for each in listed]
    except (ValueError, msgspec.DecodeError) as error:
        raise Problem(400, "INVALID_REQUEST", str(error), "file") from None
    if len(specs) > _IMPORT_MAX:
        message = tr("A file may list at most %(count)s topics", count=_IMPORT_MAX)
        raise Problem(400, "INVALID_REQUEST", message, "file")
    results = []
    for start in range(0, len(specs), _TOPICS_PER_REQUEST):
        batch = TopicCreation(specs[start : start + _TOPICS_PER_REQUEST])
        results += (await create(call, batch, dry_run=dry_run)).results
    return ImportResults(results, warnings, done=all(each.done for each in results))


def _spec(topic: TopicDefinition) -> TopicSpec:
    configs = dict(topic.configs or {})
    if topic.retention_ms is not None:
        configs["retention.ms"] = str(topic.retention_ms)
    if topic.synchronous_replication and (topic.replicas or 1) < 2:
        reason = tr("Synchronous replication requires at least 2 replicas")
        raise ValueError(tr("Topic %(name)s: %(reason)s", name=topic.name, reason=reason))
    return TopicSpec(
        topic.name,
        topic.partitions,
        topic.replicas,
        synchronous_replication=bool(topic.synchronous_replication),
        synchronous_flush=bool(topic.synchronous_flush),
        configs=configs,
    )
