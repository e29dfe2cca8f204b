"""Topic settings: their definitions, validation and fallback to broker settings."""

from collections.abc import Collection, Mapping
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.config.option import (
    AT_LEAST_0,
    AT_LEAST_1,
    CLEANUP_POLICIES,
    COMPRESSION_TYPES,
    GZIP_LEVELS,
    KAFKA_VERSION,
    LONG_MAX,
    LZ4_LEVELS,
    TIMESTAMP_TYPES,
    ZSTD_LEVELS,
    ConfigError,
    ConfigType,
    Dynamic,
    Importance,
    Option,
    Pattern,
    Range,
    UnknownOptionError,
    Validator,
    Value,
    invalid,
    table,
)
from kavka.config.options import BROKER_OPTIONS

type _Row = tuple[str, ConfigType, Value, Validator | None, Importance, str | None, str]

BOOLEAN: Final = ConfigType.BOOLEAN
STRING: Final = ConfigType.STRING
INT: Final = ConfigType.INT
LONG: Final = ConfigType.LONG
DOUBLE: Final = ConfigType.DOUBLE
LIST: Final = ConfigType.LIST
MEDIUM: Final = Importance.MEDIUM
LOW: Final = Importance.LOW

_FUTURE_MS: Final = BROKER_OPTIONS["log.message.timestamp.after.max.ms"].default
_DECOMPRESSED_BYTES: Final = "max.decompressed.message.bytes"
_UNLIMITED_BYTES: Final = 2**31 - 9  # the largest array in Java

DEAD_LETTERS_ENABLE: Final = "errors.deadletterqueue.group.enable"

INTERNAL_SEGMENT_BYTES: Final = "internal.segment.bytes"
"""The name of a topic setting that overrides ``segment.bytes`` in tests.

As in Kafka, DescribeConfigs lists this setting only for a topic that sets it.
"""

THROTTLED_REPLICAS: Final = Pattern(
    r"\*|([0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?",
    "[partitionId]:[brokerId],[partitionId]:[brokerId],...",
    "{name} must be the literal '*' or a list of replicas in the following format: "
    "[partitionId]:[brokerId],[partitionId]:[brokerId],...",
)

# Columns: name, type, fallback default, validator, importance, the broker setting that supplies
# the default, description.
# fmt: off
_ROWS: Final[tuple[_Row, ...]] = (
    ("cleanup.policy", LIST, ("delete",), CLEANUP_POLICIES, MEDIUM, "log.cleanup.policy",
     "Cleanup policy for old segments: delete, compact, or both."),
    ("compression.type", STRING, "producer", COMPRESSION_TYPES, MEDIUM, "compression.type",
     "Compression codec for stored batches; producer keeps the codec that the producer used."),
    ("delete.retention.ms", LONG, 86400000, AT_LEAST_0, MEDIUM, "log.cleaner.delete.retention.ms",
     "Retention time for tombstones in a compacted topic."),
    ("file.delete.delay.ms", LONG, 60000, AT_LEAST_0, MEDIUM, "log.segment.delete.delay.ms",
     "Delay before a deleted segment is removed from disk, so that ongoing reads can finish. "
     "It is skipped while disk space is short."),
    ("flush.messages", LONG, LONG_MAX, AT_LEAST_0, MEDIUM, "log.flush.interval.messages",
     "Flush a partition to disk after this many records. With 1, every write is flushed before it "
     "is acknowledged."),
    ("flush.ms", LONG, LONG_MAX, AT_LEAST_0, MEDIUM, "log.flush.interval.ms",
     "Maximum time before a record is flushed to disk."),
    ("follower.replication.throttled.replicas", LIST, (), THROTTLED_REPLICAS, MEDIUM, None,
     "Replicas that are throttled on the follower side, as comma-separated partition:broker "
     "pairs, or * for all."),
    ("index.interval.bytes", INT, 4096, AT_LEAST_0, MEDIUM, "log.index.interval.bytes",
     "Bytes of log data between two entries of the offset index."),
    ("leader.replication.throttled.replicas", LIST, (), THROTTLED_REPLICAS, MEDIUM, None,
     "Replicas that are throttled on the leader side, as comma-separated partition:broker pairs, "
     "or * for all."),
    ("max.compaction.lag.ms", LONG, LONG_MAX, AT_LEAST_1, MEDIUM,
     "log.cleaner.max.compaction.lag.ms",
     "Maximum time that a record stays ineligible for compaction."),
    ("max.message.bytes", INT, 10485760, AT_LEAST_0, MEDIUM, "message.max.bytes",
     "Maximum size of a record batch."),
    ("message.downconversion.enable", BOOLEAN, True, None, LOW,
     "log.message.downconversion.enable",
     "Down-convert records for consumers that need an older message format."),
    ("message.format.version", STRING, "2.3-IV1", KAFKA_VERSION, MEDIUM,
     "log.message.format.version",
     "Message format that Kafka writes. Kavka always writes v2."),
    ("message.timestamp.difference.max.ms", LONG, LONG_MAX, AT_LEAST_0, MEDIUM,
     "log.message.timestamp.difference.max.ms",
     "Reject records whose timestamp differs from the broker's time by more than this."),
    ("message.timestamp.type", STRING, "CreateTime", TIMESTAMP_TYPES, MEDIUM,
     "log.message.timestamp.type",
     "Source of record timestamps: the producer (CreateTime) or the broker (LogAppendTime)."),
    ("min.cleanable.dirty.ratio", DOUBLE, 0.5, Range(0, 1), MEDIUM,
     "log.cleaner.min.cleanable.ratio",
     "Minimum fraction of a log that must be uncompacted before compaction starts."),
    ("min.compaction.lag.ms", LONG, 0, AT_LEAST_0, MEDIUM, "log.cleaner.min.compaction.lag.ms",
     "Minimum age of a record before compaction can remove it."),
    ("min.insync.replicas", INT, None, AT_LEAST_1, MEDIUM, "min.insync.replicas",
     "Minimum ISR size, including the leader, for a write with acks=all to succeed. If it is set "
     "nowhere, it is 2 for a partition with three or more replicas, and otherwise 1."),
    ("preallocate", BOOLEAN, False, None, MEDIUM, "log.preallocate",
     "Preallocate disk space for each new segment."),
    ("retention.bytes", LONG, -1, None, MEDIUM, "log.retention.bytes",
     "Partition size above which the oldest segments are deleted; -1 means no limit."),
    ("retention.ms", LONG, 259200000, Range(-1), MEDIUM, "log.retention.ms",
     "Retention time for records; -1 keeps them forever."),
    ("segment.bytes", INT, 1073741824, Range(14), MEDIUM, "log.segment.bytes",
     "Segment size at which the log rolls to a new segment."),
    ("segment.index.bytes", INT, 10485760, AT_LEAST_0, MEDIUM, "log.index.size.max.bytes",
     "Maximum size of an index file. The log rolls to a new segment when an index is full."),
    ("segment.jitter.ms", LONG, 0, AT_LEAST_0, MEDIUM, "log.roll.jitter.ms",
     "Maximum random jitter subtracted from segment.ms."),
    ("segment.ms", LONG, 604800000, AT_LEAST_1, MEDIUM, "log.roll.ms",
     "Segment age at which the log rolls to a new segment."),
    ("unclean.leader.election.enable", BOOLEAN, False, None, MEDIUM,
     "unclean.leader.election.enable",
     "Elect a replica outside the ISR as leader when no ISR member is available. This can lose "
     "acknowledged records."),
)

_LATER_ROWS: Final[tuple[_Row, ...]] = (
    ("message.timestamp.before.max.ms", LONG, LONG_MAX, AT_LEAST_0, MEDIUM,
     "log.message.timestamp.before.max.ms",
     "Reject records whose timestamp is further in the past than this (KIP-937)."),
    ("message.timestamp.after.max.ms", LONG, _FUTURE_MS, AT_LEAST_0, MEDIUM,
     "log.message.timestamp.after.max.ms",
     "Reject records whose timestamp is further in the future than this (KIP-937)."),
)

_LEVEL_ROWS: Final[tuple[_Row, ...]] = (
    ("compression.gzip.level", INT, -1, GZIP_LEVELS, MEDIUM, "compression.gzip.level",
     "Compression level if compression.type is gzip; -1 is zlib's default."),
    ("compression.lz4.level", INT, 9, LZ4_LEVELS, MEDIUM, "compression.lz4.level",
     "Compression level if compression.type is lz4."),
    ("compression.zstd.level", INT, 3, ZSTD_LEVELS, MEDIUM, "compression.zstd.level",
     "Compression level if compression.type is zstd."),
)

# Without tiered storage these have no effect in Kafka either. Tools copy them along with topics.
_TIERED_STORAGE_ROWS: Final[tuple[_Row, ...]] = (
    ("local.retention.bytes", LONG, -2, Range(-2), MEDIUM, None,
     "Local retention size with tiered storage. Kavka uses only retention.bytes."),
    ("local.retention.ms", LONG, -2, Range(-2), MEDIUM, None,
     "Local retention time with tiered storage. Kavka uses only retention.ms."),
    ("remote.log.copy.disable", BOOLEAN, False, None, MEDIUM, None,
     "Stop copying segments to tiered storage."),
    ("remote.log.delete.on.disable", BOOLEAN, False, None, MEDIUM, None,
     "Delete remote segments when tiered storage is disabled."),
    ("remote.storage.enable", BOOLEAN, False, None, MEDIUM, None,
     "Enable tiered storage. Only false is accepted."),
)

_DEAD_LETTERS_ROW: Final[_Row] = (
    DEAD_LETTERS_ENABLE, BOOLEAN, False, None, MEDIUM, None,
    "Allow share groups to write their dead letters to this topic (KIP-1191).",
)

_COPY_LAG_ROWS: Final[tuple[_Row, ...]] = (
    ("remote.copy.lag.bytes", LONG, -1, Range(-1), MEDIUM, None,
     "Bytes of newer records after which a segment is copied to tiered storage."),
    ("remote.copy.lag.ms", LONG, 0, Range(-1), MEDIUM, None,
     "Age at which a segment is copied to tiered storage."),
)

_DECOMPRESSED_BYTES_ROW: Final[_Row] = (
    _DECOMPRESSED_BYTES, INT, _UNLIMITED_BYTES, Range(1, _UNLIMITED_BYTES), MEDIUM, None,
    "Maximum size of a decompressed record. Only the default is accepted.",
)

_INTERNAL_SEGMENT_BYTES_ROW: Final[_Row] = (
    INTERNAL_SEGMENT_BYTES, INT, None, None, LOW, None,
    "Overrides segment.bytes. Meant for tests, since Kafka 4 requires segment.bytes >= 1 MiB.",
)

_OWN_ROWS: Final[tuple[_Row, ...]] = (
    ("encryption.enable", BOOLEAN, False, None, MEDIUM, "log.encryption.enable",
     "Encrypt new records on disk."),
    ("validate.all.batches", BOOLEAN, True, None, LOW, "log.validate.all.batches",
     "The broker always parses the records of every produced batch."),
)
# fmt: on


def _option(row: _Row, since: str = "") -> Option:
    name, kind, default, valid, importance, broker_key, doc = row
    effective = broker_key is None or BROKER_OPTIONS[broker_key].effective
    return Option(
        name=name,
        type=kind,
        default=default,
        valid=valid,
        importance=importance,
        dynamic=Dynamic.CLUSTER_WIDE,
        doc=doc,
        broker_key=broker_key,
        since=since,
        effective=effective,
    )


TOPIC_OPTIONS: Final[Mapping[str, Option]] = table(
    (
        *(_option(row) for row in _ROWS),
        *(_option(row, "3.6") for row in _LATER_ROWS),
        *(_option(row, "3.8") for row in _LEVEL_ROWS),
        *(_option(row, "3.9")._replace(effective=False) for row in _TIERED_STORAGE_ROWS),
        _option(_DEAD_LETTERS_ROW, "4.4"),
        *(_option(row, "4.4")._replace(effective=False) for row in _COPY_LAG_ROWS),
        _option(_DECOMPRESSED_BYTES_ROW, "4.4")._replace(effective=False),
        _option(_INTERNAL_SEGMENT_BYTES_ROW, "4.1"),
        *(_option(row, "kavka") for row in _OWN_ROWS),
    )
)
"""Every setting a topic may override."""

BROKER_KEYS: Final[frozenset[str]] = frozenset(
    {option.broker_key for option in TOPIC_OPTIONS.values() if option.broker_key is not None}
    | {"log.roll.hours", "log.roll.jitter.hours", "log.retention.minutes", "log.retention.hours"}
    | {"log.flush.scheduler.interval.ms"}
)
"""The broker settings that supply topic defaults, for use with ``BrokerConfig.on_change``."""


class TopicConfig:
    """A topic's effective settings (Kafka's ``LogConfig``).

    When a setting changes, a new object replaces this one. Each attribute is named like its Kafka
    setting, with underscores instead of dots. The lists of throttled replicas hold unparsed
    strings, such as "0:1" or "*".
    """

    __slots__ = (
        "cleanup_policy",
        "compression_gzip_level",
        "compression_lz4_level",
        "compression_type",
        "compression_zstd_level",
        "delete_retention_ms",
        "encryption_enable",
        "errors_deadletterqueue_group_enable",
        "file_delete_delay_ms",
        "flush_messages",
        "flush_ms",
        "follower_replication_throttled_replicas",
        "index_interval_bytes",
        "internal_segment_bytes",
        "leader_replication_throttled_replicas",
        "local_retention_bytes",
        "local_retention_ms",
        "max_compaction_lag_ms",
        "max_decompressed_message_bytes",
        "max_message_bytes",
        "message_downconversion_enable",
        "message_format_version",
        "message_timestamp_after_max_ms",
        "message_timestamp_before_max_ms",
        "message_timestamp_difference_max_ms",
        "message_timestamp_type",
        "min_cleanable_dirty_ratio",
        "min_compaction_lag_ms",
        "min_insync_replicas",
        "preallocate",
        "remote_copy_lag_bytes",
        "remote_copy_lag_ms",
        "remote_log_copy_disable",
        "remote_log_delete_on_disable",
        "remote_storage_enable",
        "retention_bytes",
        "retention_ms",
        "segment_bytes",
        "segment_index_bytes",
        "segment_jitter_ms",
        "segment_ms",
        "unclean_leader_election_enable",
        "validate_all_batches",
    )

    cleanup_policy: frozenset[str]
    compression_gzip_level: int
    compression_lz4_level: int
    compression_type: str
    compression_zstd_level: int
    delete_retention_ms: int
    encryption_enable: bool
    errors_deadletterqueue_group_enable: bool
    file_delete_delay_ms: int
    flush_messages: int
    flush_ms: int
    follower_replication_throttled_replicas: tuple[str, ...]
    index_interval_bytes: int
    internal_segment_bytes: int | None
    leader_replication_throttled_replicas: tuple[str, ...]
    local_retention_bytes: int
    local_retention_ms: int
    max_compaction_lag_ms: int
    max_decompressed_message_bytes: int
    max_message_bytes: int
    message_downconversion_enable: bool
    message_format_version: str
    message_timestamp_after_max_ms: int
    message_timestamp_before_max_ms: int
    message_timestamp_difference_max_ms: int
    message_timestamp_type: str
    min_cleanable_dirty_ratio: float
    min_compaction_lag_ms: int
    min_insync_replicas: int | None  # None if it follows the number of replicas
    preallocate: bool
    remote_copy_lag_bytes: int
    remote_copy_lag_ms: int
    remote_log_copy_disable: bool
    remote_log_delete_on_disable: bool
    remote_storage_enable: bool
    retention_bytes: int
    retention_ms: int
    segment_bytes: int
    segment_index_bytes: int
    segment_jitter_ms: int
    segment_ms: int
    unclean_leader_election_enable: bool
    validate_all_batches: bool

    def __init__(self, values: Mapping[str, Value]) -> None:
        """Initialize from ``values``, which has a parsed value for every topic setting."""
        for name, value in values.items():
            setattr(self, name.replace(".", "_"), value)
        policies = values["cleanup.policy"]
        assert isinstance(policies, tuple)
        self.cleanup_policy = frozenset(policies)
        if self.internal_segment_bytes is not None:
            self.segment_bytes = self.internal_segment_bytes
        # KIP-937: the older setting is the fallback for the two newer ones.
        if self.message_timestamp_before_max_ms == LONG_MAX:
            self.message_timestamp_before_max_ms = self.message_timestamp_difference_max_ms
        bounded = self.message_timestamp_difference_max_ms != LONG_MAX
        if bounded and self.message_timestamp_after_max_ms in (LONG_MAX, _FUTURE_MS):
            self.message_timestamp_after_max_ms = self.message_timestamp_difference_max_ms

    @property
    def compression_level(self) -> int | None:
        """The level for the codec in ``compression.type``, or None if the codec has no levels."""
        return {
            "gzip": self.compression_gzip_level,
            "lz4": self.compression_lz4_level,
            "zstd": self.compression_zstd_level,
        }.get(self.compression_type)

    @property
    def compact(self) -> bool:
        """Whether the topic is compacted. A compacted topic rejects records without a key."""
        return "compact" in self.cleanup_policy

    @property
    def delete(self) -> bool:
        """Whether old segments are deleted by age and size."""
        return "delete" in self.cleanup_policy

    @property
    def syncs_writes(self) -> bool:
        """Whether every record is flushed before it is acknowledged (synchronous flush)."""
        return self.flush_messages <= 1


def validate(overrides: Mapping[str, str | None]) -> None:
    """Validate a topic's overrides for CreateTopics and AlterConfigs (``LogConfig.validate``).

    Raises UnknownOptionError for an unknown name and ConfigError for an invalid value.
    """
    for name in overrides:
        if name not in TOPIC_OPTIONS:
            raise UnknownOptionError(name, f"Unknown topic config name: {name}")
    values: dict[str, Value] = {}
    for name, text in overrides.items():
        if text is None:
            raise ConfigError(name, f"Null value not supported for topic configs: {name}")
        values[name] = TOPIC_OPTIONS[name].parse(text)
    # Not in the validator, because an existing Kafka topic with this value must still load.
    if values.get("remote.storage.enable"):
        raise invalid(
            "remote.storage.enable",
            "true",
            "Tiered storage is not supported, so all records stay on the brokers' disks. Set it to "
            "false or leave it out",
        )
    if (limit := values.get(_DECOMPRESSED_BYTES, _UNLIMITED_BYTES)) != _UNLIMITED_BYTES:
        raise invalid(_DECOMPRESSED_BYTES, limit, "Kavka cannot enforce this limit. Leave it out")
    if INTERNAL_SEGMENT_BYTES in overrides:
        as_segment_bytes = TOPIC_OPTIONS["segment.bytes"]._replace(name=INTERNAL_SEGMENT_BYTES)
        as_segment_bytes.parse(overrides[INTERNAL_SEGMENT_BYTES])
    low, high = (
        values.get(name, TOPIC_OPTIONS[name].default)
        for name in ("min.compaction.lag.ms", "max.compaction.lag.ms")
    )
    assert isinstance(low, int)
    assert isinstance(high, int)
    if low > high:
        raise ConfigError(
            "min.compaction.lag.ms",
            f"conflict topic config setting min.compaction.lag.ms ({low}) > "
            f"max.compaction.lag.ms ({high})",
        )


def enables_encryption(overrides: Mapping[str, str | None], before: Mapping[str, str]) -> bool:
    """Return whether ``overrides`` sets ``encryption.enable=true`` and ``before`` did not."""
    wanted, was = ((each.get("encryption.enable") or "").lower() for each in (overrides, before))
    return wanted == "true" != was


def effective_values(
    overrides: Mapping[str, str], broker: BrokerConfig, only: Collection[str] = ()
) -> dict[str, Value]:
    """Return the value of every topic setting: the override if any, otherwise the broker's value.

    If ``only`` is not empty, the result has just the settings that it names. Unknown overrides,
    which a newer Kafka can leave in a shared metadata store, are skipped. Raises ConfigError for an
    invalid value.
    """
    return {
        name: option.parse(overrides[name])
        if name in overrides
        else option.default
        if option.broker_key is None
        else broker.effective(option.broker_key)
        for name, option in TOPIC_OPTIONS.items()
        if not only or name in only
    }


def resolve(overrides: Mapping[str, str], broker: BrokerConfig) -> TopicConfig:
    """Return :func:`effective_values` as a ``TopicConfig``."""
    return TopicConfig(effective_values(overrides, broker))
