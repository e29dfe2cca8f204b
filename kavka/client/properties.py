"""The properties of Java's consumer and producer that change what is read or written.

Each is honoured or refused. :mod:`kavka.client.settings` reads those for connecting. The remaining
ones tune buffers, backoff and metrics, and are ignored.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple, cast

from kavka.config.group import OFFSET_RESETS
from kavka.config.option import (
    INT_MAX,
    ConfigError,
    ConfigType,
    Dynamic,
    Importance,
    OneOf,
    Option,
    Range,
    Validator,
    invalid,
)

CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")
_LEVELS: Final = {"gzip": Range(-1, 9), "lz4": Range(1, 17), "zstd": Range(-131_072, 22)}
_ASSIGNORS: Final = {
    "RangeAssignor": "range",
    "RoundRobinAssignor": "roundrobin",
    "CooperativeStickyAssignor": "cooperative-sticky",
    "StickyAssignor": "sticky",
}
_RESET_SYNONYMS: Final = {
    "smallest": "earliest",
    "beginning": "earliest",
    "largest": "latest",
    "end": "latest",
    "error": "none",
}
_PARTITIONERS: Final = ("DefaultPartitioner", "RoundRobinPartitioner", "UniformStickyPartitioner")
_TYPES: Final = {bool: ConfigType.BOOLEAN, int: ConfigType.LONG, str: ConfigType.STRING}
_INT32: Final = Range(0, INT_MAX)
_NEEDS_JVM: Final = "Custom classes are not supported because they require a JVM"


class ConsumerProperties(NamedTuple):
    """A consumer's configuration. Times are in seconds unless the name says otherwise."""

    offset_reset: str
    committed: bool
    check_crcs: bool
    fetch_bytes: int
    partition_fetch_bytes: int
    create_topics: bool
    internal_topics: bool
    metadata_max_age: float
    auto_commit: bool
    commit_interval: float
    protocol: str
    instance_id: str | None
    assignors: tuple[str, ...]
    remote_assignor: str | None
    session_timeout_ms: int
    rebalance_timeout_ms: int
    heartbeat_interval: float


class ProducerProperties(NamedTuple):
    """A producer's configuration. Times are in seconds."""

    acks: int
    idempotent: bool
    retries: int
    codec: int
    level: int | None
    batch_bytes: int
    grows_batches: bool  # whether batches may exceed batch_bytes, which is then only a default
    max_request_bytes: int
    round_robin: bool
    ignore_keys: bool
    max_block: float
    delivery_timeout: float
    metadata_max_age: float
    key_hash: str = "murmur2"


def offset_reset(text: str) -> str:
    """Return Java's spelling of an ``auto.offset.reset`` value, which may be librdkafka's."""
    return _RESET_SYNONYMS.get(text.lower(), text.lower() if text.isalpha() else text)


def consumer_properties(values: Mapping[str, str]) -> ConsumerProperties:
    """Parse the properties of a consumer. Raises ConfigError."""
    _refuse_plugins(values)
    reset = offset_reset(values.get("auto.offset.reset", "latest"))
    if reset != "none":
        OFFSET_RESETS.check("auto.offset.reset", reset)
    protocol = values.get("group.protocol", "classic").lower()
    OneOf("classic", "consumer").check("group.protocol", protocol)
    isolation = values.get("isolation.level", "read_uncommitted").lower()
    OneOf("read_committed", "read_uncommitted").check("isolation.level", isolation)
    session_ms = _get(values, "session.timeout.ms", 45_000, _INT32)
    heartbeat_ms = _get(values, "heartbeat.interval.ms", 3_000, _INT32)
    return ConsumerProperties(
        offset_reset=reset,
        committed=isolation == "read_committed",
        check_crcs=_get(values, "check.crcs", True),
        fetch_bytes=_get(values, "fetch.max.bytes", 50 << 20, _INT32),
        partition_fetch_bytes=_get(values, "max.partition.fetch.bytes", 1 << 20, _INT32),
        create_topics=_get(values, "allow.auto.create.topics", False),
        internal_topics=not _get(values, "exclude.internal.topics", True),
        metadata_max_age=_seconds(values, "metadata.max.age.ms", 300_000),
        auto_commit=_get(values, "enable.auto.commit", True),
        commit_interval=_seconds(values, "auto.commit.interval.ms", 5_000),
        protocol=protocol,
        instance_id=values.get("group.instance.id") or None,
        assignors=_assignors(values),
        remote_assignor=values.get("group.remote.assignor") or None,
        session_timeout_ms=session_ms,
        rebalance_timeout_ms=_get(values, "max.poll.interval.ms", 300_000, _INT32),
        heartbeat_interval=min(heartbeat_ms, session_ms / 3) / 1000,
    )


def partitioner_class(values: Mapping[str, str]) -> str:
    """Return ``partitioner.class`` without its package. Raises ConfigError for a custom class."""
    name = values.get("partitioner.class", "").rpartition(".")[2]
    if name and name not in _PARTITIONERS:
        raise invalid("partitioner.class", values["partitioner.class"], _NEEDS_JVM)
    return name


def producer_properties(values: Mapping[str, str]) -> ProducerProperties:
    """Parse the properties of a producer. Raises ConfigError."""
    _refuse_plugins(values)
    if name := values.get("transactional.id"):
        raise invalid("transactional.id", name, "The console producer does not use transactions")
    partitioner = partitioner_class(values)
    acks = values.get("acks", "all").lower()
    OneOf("all", "-1", "0", "1").check("acks", acks)
    retries = _get(values, "retries", 3, _INT32)  # the default of Kafka's console producer
    # Unlike in Java, also with retries=0, so that a lost response does not fail a batch.
    can_be_idempotent = acks in ("all", "-1")
    idempotent = _get(values, "enable.idempotence", can_be_idempotent)
    if idempotent and not can_be_idempotent:
        raise invalid("enable.idempotence", "true", "It requires acks=all")
    codec = _get(values, "compression.type", "none", OneOf(*CODECS))
    level = f"compression.{codec}.level"
    return ProducerProperties(
        acks=-1 if acks == "all" else int(acks),
        idempotent=idempotent,
        retries=retries,
        codec=CODECS.index(codec),
        level=_get(values, level, 0, _LEVELS.get(codec)) if level in values else None,
        batch_bytes=_get(values, "batch.size", 128 << 10, Range(0)),
        grows_batches="batch.size" not in values,
        max_request_bytes=_get(values, "max.request.size", INT_MAX, _INT32),
        round_robin=partitioner == "RoundRobinPartitioner",
        ignore_keys=partitioner == "UniformStickyPartitioner"
        or (not partitioner and _get(values, "partitioner.ignore.keys", False)),
        max_block=_seconds(values, "max.block.ms", 60_000),
        # Java rejects 0, and for librdkafka it means no limit.
        delivery_timeout=_seconds(values, "delivery.timeout.ms", 120_000) or math.inf,
        metadata_max_age=_seconds(values, "metadata.max.age.ms", 300_000),
    )


def _get[T: (bool, int, str)](
    values: Mapping[str, str], name: str, default: T, valid: Validator | None = None
) -> T:
    if name not in values:
        return default
    option = Option(name, _TYPES[type(default)], None, valid, Importance.LOW, Dynamic.READ_ONLY, "")
    return cast("T", option.parse(values[name]))


def _seconds(values: Mapping[str, str], name: str, default_ms: int) -> float:
    return _get(values, name, default_ms, Range(0)) / 1000


def _class_names(text: str) -> list[str]:
    return [each.strip().rpartition(".")[2] for each in text.split(",") if each.strip()]


def _assignors(values: Mapping[str, str]) -> tuple[str, ...]:
    """Return the assignors to offer: by default all, so that the other members' is among them."""
    name = "partition.assignment.strategy"
    chosen = [_ASSIGNORS.get(each, each) for each in _class_names(values.get(name, ""))]
    if not set(chosen) <= set(_ASSIGNORS.values()):
        raise invalid(name, values[name], _NEEDS_JVM)
    return tuple(dict.fromkeys(chosen or _ASSIGNORS.values()))


def _refuse_plugins(values: Mapping[str, str]) -> None:
    for each in _class_names(values.get("interceptor.classes", "")):
        # Confluent's monitoring interceptors only report metrics.
        if each not in ("MonitoringConsumerInterceptor", "MonitoringProducerInterceptor"):
            raise invalid("interceptor.classes", values["interceptor.classes"], _NEEDS_JVM)
    for provider in _class_names(values.get("config.providers", "")):
        for name, value in values.items():
            if f"${{{provider}:" in value:
                raise ConfigError(name, f"config.providers is not supported. Set {name} directly")
