"""``/topics``: list, create, alter, purge and delete topics."""

import math
from collections.abc import Container, Iterable, Mapping
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from kavka.client.admin import dry_runs
from kavka.client.admin.capacity import rejecting_brokers
from kavka.client.admin.configs import ConfigResource, Setting, alter_configs, describe_configs
from kavka.client.admin.dead_letters import dead_letter_prefix
from kavka.client.admin.min_isr import configured_min_isr
from kavka.client.admin.topic_lists import replicates_synchronously
from kavka.client.admin.topics import (
    NewTopic,
    Topic,
    add_partitions,
    create_topics,
    delete_topics,
    describe_topics,
    list_topics,
)
from kavka.client.diagnostics.health_checks import IsrTargets
from kavka.client.errors import unwrap
from kavka.client.internal_topics import Action, internal_topic_errors
from kavka.client.purge import offsets_to_free_space, purge_topic
from kavka.client.retention import inherited_limits, magnitude, uneven_retention
from kavka.config.dead_letters import PREFIX
from kavka.config.flavours import FLAVOURS
from kavka.config.min_isr import MIN_ISR
from kavka.config.option import ConfigError
from kavka.config.profiles import Profile, check_topic, profile_of, with_flavour
from kavka.management.api.brokers import (
    ConfigChanges,
    Settings,
    alter_settings,
    changes_of,
    current_settings,
    settings_of,
)
from kavka.management.api.models import (
    Failure,
    ListQuery,
    Page,
    Results,
    failure_of,
    page_of,
    raise_first_error,
    results_of,
)
from kavka.management.http import auditing
from kavka.management.http.routes import Call, delete, get, patch, post
from kavka.management.http.time_parameters import TIME_OF_DELETION
from kavka.management.metrics.health import damage_of, isr_targets
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import INTERNAL_TOPICS
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.management.metrics.sampler import Sample

_HOUR_MS: Final = 3_600_000
_BATCH_MAX: Final = 1_000
_FLUSH: Final = "flush.messages"
_SETTING_FIELDS: Final = {
    "cleanup_policy": "cleanup.policy",
    "retention_ms": "retention.ms",
    "retention_bytes": "retention.bytes",
    "synchronous_replication": MIN_ISR,
    "synchronous_flush": _FLUSH,
}
"""The name of the topic config from which each of these :class:`TopicRow` fields is derived."""

Names = Annotated[list[str], msgspec.Meta(min_length=1, max_length=_BATCH_MAX)]
_Partitions = Annotated[int, msgspec.Meta(ge=1, lt=2**31)]
_Hours = Annotated[int, msgspec.Meta(ge=1, lt=2**31)]


class TopicQuery(ListQuery, kw_only=True):
    """Topic list filter. ``internal=true`` includes internal topics."""

    internal: bool = False


class TopicRow(msgspec.Struct):
    """Summary of a topic.

    Size, message count and rates are null for a few seconds after creation, and while a partition
    is unavailable. The fields that come from settings are null if the user may not read the
    topic's settings. A retention of -1 is unlimited. If the topic inherits different retentions
    from its brokers, the lowest is given, and ``retention_varies`` is true. ``on_full_brokers``
    counts the partitions whose leader rejects records at the capacity threshold, and ``damaged``
    those in which a replica has damaged records.
    """

    name: str
    partitions: int
    replicas: int
    internal: bool
    under_replicated: int
    without_leader: int
    size: float | None
    messages: float | None
    messages_in_rate: float | None
    bytes_in_rate: float | None = None
    bytes_out_rate: float | None = None
    cleanup_policy: str | None = None
    retention_ms: int | None = None
    retention_bytes: int | None = None
    synchronous_replication: bool | None = None
    synchronous_flush: bool | None = None
    on_full_brokers: int = 0
    damaged: int = 0
    retention_varies: bool = False


@get("/topics")
async def list_(call: Call, query: TopicQuery) -> Page[TopicRow]:
    """List the topics that the user is authorized to describe."""
    topics = await list_topics(call.cluster)
    sample = await call.sample()
    damage = damage_of(sample.reading)
    targets = isr_targets(sample.reading)
    rows = [
        _row(each, sample, damage, targets)
        for each in topics
        if query.internal or not each.internal
    ]
    by_name = {each.name: each for each in topics}
    field = query.sort.removeprefix("-")
    if field in _SETTING_FIELDS:
        await _add_settings(call, rows, by_name, (field,))
        rows = _sorted_by_setting(rows, field, descending=query.sort != field)
        query = msgspec.structs.replace(query, sort="")
    # Settings are costly to fetch for thousands of topics, so get them only for this page.
    found = page_of(rows, query, lambda row: row.name)
    await _add_settings(call, found.items, by_name, _SETTING_FIELDS)
    return found


async def summarize(call: Call, topic: Topic) -> TopicRow:
    """Return the summary of one topic."""
    sample = await call.sample()
    row = _row(topic, sample, damage_of(sample.reading), isr_targets(sample.reading))
    await _add_settings(call, [row], {topic.name: topic}, _SETTING_FIELDS)
    return row


async def _add_settings(
    call: Call, rows: list[TopicRow], topics: Mapping[str, Topic], fields: Iterable[str]
) -> None:
    """Fetch the topics' configs, and use them to set the named ``fields`` of each row."""
    names = {_SETTING_FIELDS[field]: field for field in fields}
    described = await describe_configs(
        call.cluster, ConfigResource.TOPIC, (row.name for row in rows), only=list(names)
    )
    uneven = uneven_retention((await call.sample()).reading)
    for row in rows:
        settings = described[row.name]
        for each in () if isinstance(settings, KafkaError) else settings:
            if each.value is None:
                continue
            value = _field_value(row, each, each.value)
            # The described value of an inherited setting is that of the broker that responded.
            if limits := inherited_limits(topics[row.name], each, uneven):
                value = min(limits, key=magnitude)
                row.retention_varies |= len(limits) > 1
            setattr(row, names[each.name], value)


def _field_value(row: TopicRow, setting: Setting, value: str) -> str | int | bool:
    if setting.name == MIN_ISR:
        return replicates_synchronously(row.replicas, configured_min_isr(setting))
    if setting.name == _FLUSH:
        return value == "1"
    return int(value) if setting.name.startswith("retention.") else value


def _sorted_by_setting(rows: list[TopicRow], field: str, *, descending: bool) -> list[TopicRow]:
    """Return the topic rows sorted by ``field``, whose value comes from a topic config.

    Unlimited retention sorts as the longest retention. Rows whose value is unknown come last.
    """
    known = [row for row in rows if getattr(row, field) is not None]
    known.sort(
        key=lambda row: math.inf if getattr(row, field) == -1 else getattr(row, field),
        reverse=descending,
    )
    return known + [row for row in rows if getattr(row, field) is None]


def _row(
    topic: Topic, sample: "Sample", damage: Container[tuple[str, int]], targets: IsrTargets
) -> TopicRow:
    key, values = (topic.name,), sample.values
    full = () if topic.name in INTERNAL_TOPICS else rejecting_brokers(sample.reading)
    return TopicRow(
        name=topic.name,
        partitions=len(topic.partitions),
        replicas=topic.replication_factor,
        internal=topic.internal,
        under_replicated=sum(
            targets.is_under_replicated(topic.name, each) for each in topic.partitions
        ),
        without_leader=sum(each.leader is None for each in topic.partitions),
        size=values.get("topic_data_size", {}).get(key),
        messages=values.get("topic_messages", {}).get(key),
        messages_in_rate=values.get("topic_messages_in_rate", {}).get(key),
        bytes_in_rate=values.get("topic_bytes_in_rate", {}).get(key),
        bytes_out_rate=values.get("topic_bytes_out_rate", {}).get(key),
        on_full_brokers=sum(each.leader in full for each in topic.partitions),
        damaged=sum((topic.name, each.index) in damage for each in topic.partitions),
    )


class TopicSpec(msgspec.Struct, forbid_unknown_fields=True):
    """Topic to create.

    With ``synchronous_replication``, all replicas must acknowledge each ``acks=all`` write, so such
    writes fail while one broker is down. With ``synchronous_flush``, each message is flushed to
    disk before it is acknowledged.
    """

    name: str
    partitions: _Partitions | None = None
    replicas: Annotated[int, msgspec.Meta(ge=1, lt=2**15)] | None = None
    retention_hours: _Hours | None = None
    synchronous_replication: bool = False
    synchronous_flush: bool = False
    configs: dict[str, str] = {}

    def topic(self, default_replicas: int) -> NewTopic:
        """Convert the options to a NewTopic with Kafka topic configs. Raises Problem."""
        configs, replicas = dict(self.configs), self.replicas
        if self.retention_hours is not None:
            configs["retention.ms"] = str(self.retention_hours * _HOUR_MS)
        if self.synchronous_flush:
            configs[_FLUSH] = "1"
        if self.synchronous_replication:
            replicas = replicas or default_replicas
            if replicas < 2:
                raise Problem(
                    400,
                    "INVALID_REPLICATION_FACTOR",
                    tr("Synchronous replication requires at least 2 replicas"),
                    "replicas",
                )
            configs[MIN_ISR] = str(replicas)
        return NewTopic(self.name, self.partitions, replicas, configs)


class TopicCreation(msgspec.Struct, forbid_unknown_fields=True):
    """Topics to create. Omitted values use the cluster defaults."""

    topics: Annotated[list[TopicSpec], msgspec.Meta(min_length=1, max_length=_BATCH_MAX)]


@post("/topics")
async def create(call: Call, body: TopicCreation, *, dry_run: bool = False) -> Results:
    """Create topics."""
    profile = await current_profile(call)
    prefix = ""
    has_dots = any("." in each.name for each in body.topics)
    if has_dots and not profile.dots_in_topic_names:
        # The setting is dynamic, but the user may be unable to describe it.
        prefix = await dead_letter_prefix(call.cluster) or call.app.config.get_str(PREFIX)
    rejected: dict[str, KafkaError | None] = {}
    for each in body.topics:
        rejected[each.name] = _policy_error(
            profile, each.name, each.partitions, each.replicas, each.retention_hours, prefix=prefix
        )
    default = call.app.config.get_int("default.replication.factor")
    new_topics = [each.topic(default) for each in body.topics if rejected[each.name] is None]
    errors = await create_topics(call.cluster, new_topics, dry_run=dry_run) if new_topics else {}
    return results_of(rejected | errors)


async def current_profile(call: Call) -> Profile:
    """Return the limits that the broker's profile and its present flavour set."""
    profile = profile_of(call.app.config)
    flavour = (await current_settings(call, "instance.flavour")).get("instance.flavour")
    return with_flavour(profile) if flavour in FLAVOURS else profile


def _policy_error(
    profile: Profile,
    name: str,
    partitions: int | None,
    replicas: int | None = None,
    retention_hours: int | None = None,
    *,
    grown: bool = False,
    prefix: str = "",
) -> KafkaError | None:
    """Return an error if ``profile`` forbids these topic parameters, or None.

    Set ``grown`` when adding partitions to an existing topic. The profile limits only the values
    passed to this function, which come from console requests. It does not limit Kafka clients, or
    raw topic configs such as ``retention.ms``. ``prefix`` is that of dead-letter topics.
    """
    try:
        check_topic(
            profile,
            name="" if grown else name,
            partitions=partitions or 1,
            replicas=replicas or 1,
            retention_hours=retention_hours,
            grown=grown,
            dead_letter_prefix=prefix,
        )
    except ConfigError as error:
        return KafkaError(ErrorCode.POLICY_VIOLATION, error.message)
    return None


class TopicUpdate(msgspec.Struct, forbid_unknown_fields=True):
    """Change to apply to several topics. A null setting is restored to its default."""

    topics: Names
    configs: dict[str, str | None] = {}
    retention_hours: _Hours | None = None
    partitions: _Partitions | None = None


@patch("/topics")
async def update(call: Call, body: TopicUpdate, *, dry_run: bool = False) -> Results:
    """Change the settings or partition count of several topics."""
    configs = dict(body.configs)
    if body.retention_hours is not None:
        configs["retention.ms"] = str(body.retention_hours * _HOUR_MS)
    profile = await current_profile(call)
    policy_error = _policy_error(
        profile, "", body.partitions, retention_hours=body.retention_hours, grown=True
    )
    errors: dict[str, KafkaError | None] = dict.fromkeys(body.topics, policy_error)
    # Check before altering the configs, so that a rejected topic stays unchanged.
    if body.partitions is not None:
        errors |= await internal_topic_errors(call.cluster, body.topics, Action.ADD_PARTITIONS)
        if configs and policy_error is None:
            counts = dict.fromkeys(body.topics, body.partitions)
            errors |= await add_partitions(call.cluster, counts, dry_run=True)
    if configs:
        changes = {name: changes_of(configs) for name, error in errors.items() if error is None}
        errors |= await alter_configs(call.cluster, ConfigResource.TOPIC, changes, dry_run=dry_run)
    remaining = [name for name, error in errors.items() if error is None]
    if body.partitions is not None and remaining:
        counts = dict.fromkeys(remaining, body.partitions)
        errors |= await add_partitions(call.cluster, counts, dry_run=dry_run)
    return results_of(errors)


class TopicDeletion(msgspec.Struct, forbid_unknown_fields=True):
    """Topics to delete."""

    topics: Names


@post("/topics:delete")
async def delete_several(call: Call, body: TopicDeletion, *, dry_run: bool = False) -> Results:
    """Delete topics and all their records."""
    return results_of(await _delete(call, body.topics, dry_run=dry_run))


async def _delete(call: Call, names: list[str], *, dry_run: bool) -> dict[str, KafkaError | None]:
    if dry_run:
        enabled = call.app.config.get_bool("delete.topic.enable")
        return await dry_runs.delete_topics(call.cluster, names, enabled=enabled)
    return await delete_topics(call.cluster, names)


@get("/topics/{topic}")
async def describe(call: Call, topic: str) -> Topic:
    """Describe a topic and its partitions."""
    return unwrap(await describe_topics(call.cluster, [topic]), topic)


@delete("/topics/{topic}")
async def delete_one(call: Call, topic: str, *, dry_run: bool = False) -> None:
    """Delete a topic and all its records."""
    raise_first_error(await _delete(call, [topic], dry_run=dry_run))


class PurgeQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Purge options. Without any, all records are deleted.

    ``partition`` limits the purge to one partition. ``before_offset`` keeps the records from that
    offset on, and requires ``partition`` if the topic has several. ``before_time`` is a Unix
    timestamp in ms. It keeps each partition from its first record at or after that time.
    It may also be in ISO 8601, ``now``, or an age such as ``1h30m``.
    """

    partition: Annotated[int, msgspec.Meta(ge=0)] | None = None
    before_offset: Annotated[int, msgspec.Meta(ge=0)] | None = None
    before_time: Annotated[int, msgspec.Meta(ge=0), TIME_OF_DELETION] | None = None


class PurgedPartition(msgspec.Struct):
    """Result for one partition: its new log start offset and how far that moved, or an error."""

    partition: int
    start_offset: int | None
    deleted: int | None
    error: Failure | None = None


class PurgeResult(msgspec.Struct):
    """Result of a purge. ``done`` is false after a dry run, and if any partition failed.

    Disk space is freed in whole segments. If a purge would delete records but no segment, its dry
    run has ``frees_no_bytes_before``: by partition, the lowest ``before_offset`` that frees space.
    """

    partitions: list[PurgedPartition]
    done: bool
    frees_no_bytes_before: dict[int, int] | msgspec.UnsetType = msgspec.UNSET


@post("/topics/{topic}/records:purge")
async def purge(call: Call, topic: str, query: PurgeQuery, *, dry_run: bool = False) -> PurgeResult:
    """Delete a topic's records, and keep the topic, its settings and the groups' offsets.

    Internal topics and topics with ``cleanup.policy=compact`` cannot be purged.
    """
    resource = f"Topic:{topic}"
    if not dry_run:
        auditing.set_action("PurgeTopic", resource)
    results = await purge_topic(
        call.cluster,
        topic,
        query.partition,
        before_offset=query.before_offset,
        before_time=query.before_time,
        dry_run=dry_run,
    )
    errors = [each for each in results.values() if isinstance(each, KafkaError)]
    if len(errors) == len(results):
        raise errors[0]
    if errors and not dry_run:
        auditing.log("PurgeTopic", resource, errors[0].code)
    partitions = [
        PurgedPartition(index, None, None, failure_of(each))
        if isinstance(each, KafkaError)
        else PurgedPartition(index, each.stop, len(each))
        for index, each in results.items()
    ]
    result = PurgeResult(partitions, done=not errors and not dry_run)
    if dry_run and (offsets := await offsets_to_free_space(call.cluster, topic, results)):
        result.frees_no_bytes_before = offsets
    return result


class PartitionCount(msgspec.Struct, forbid_unknown_fields=True):
    """New partition count."""

    partitions: _Partitions


@post("/topics/{topic}/partitions")
async def add(call: Call, topic: str, body: PartitionCount, *, dry_run: bool = False) -> None:
    """Increase a topic's partition count. The count cannot be reduced."""
    profile = await current_profile(call)
    raise_first_error({topic: _policy_error(profile, topic, body.partitions, grown=True)})
    raise_first_error(await add_partitions(call.cluster, {topic: body.partitions}, dry_run=dry_run))


@get("/topics/{topic}/configs")
async def configs(call: Call, topic: str) -> Settings:
    """List a topic's settings."""
    return await settings_of(call, ConfigResource.TOPIC, topic)


@patch("/topics/{topic}/configs")
async def alter(call: Call, topic: str, body: ConfigChanges, *, dry_run: bool = False) -> None:
    """Change a topic's settings."""
    await alter_settings(call, ConfigResource.TOPIC, topic, body, dry_run=dry_run)
