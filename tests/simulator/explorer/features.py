"""The shapes of a site, and the settings behind each feature of a site or a topic."""

from kavka.config.topic import TopicConfig
from tests import encryption

HOUR = 3600
DAY = 24 * HOUR
BRIEF_TOMBSTONE_RETENTION = 1

STANDALONE, ONE_HOST, THREE_HOSTS = "standalone", "one-host", "three-hosts"
SHAPES = {
    STANDALONE: {},
    ONE_HOST: {"broker.machine": "host", "broker.rack": "rack"},
    THREE_HOSTS: {},
}

SETTINGS = {
    "min.insync.replicas": "1",
    "auto.create.topics.enable": "false",
    "log.cleaner.enable": "true",
    "log.cleaner.dedupe.buffer.size": "2000000",
    "log.encryption.key.location": encryption.ONE,
    "group.share.min.record.lock.duration.ms": "2000",
    "group.share.record.lock.duration.ms": "2000",
    "group.share.delivery.count.limit": "10",
}

SITE_FEATURES = {
    "two-directories": {"log.dirs": "/data,/more"},
    "min-isr-2": {"min.insync.replicas": "2"},
    # Without this, most log maintenance runs only when time is skipped.
    "eager-maintenance": {
        "log.initial.task.delay.ms": "300",
        "log.retention.check.interval.ms": "1000",
        "log.segment.delete.delay.ms": "200",
        "log.flush.offset.checkpoint.interval.ms": "1700",
        "log.cleaner.backoff.ms": "500",
        "log.cleaner.min.cleanable.ratio": "0.01",
    },
    "small-internal-segments": {
        "offsets.topic.segment.bytes": "1024",
        "transaction.state.log.segment.bytes": "1024",
    },
    "slow": {},  # latency spikes of disks and ZooKeeper
    "busy": {},  # clients are in the middle of their work when a disturbance begins
    "small-fetches": {},  # which end inside transactions, and inside batches
    # A write then times out and is retried before a silent follower leaves the ISR.
    "long-lag": {"replica.lag.time.max.ms": "7000"},
    "transactions-v2": {},
    "few-keys": {},  # compaction leaves almost nothing
}

TOPIC_FEATURES = {
    "synced": {"flush.messages": "1"},
    "compacted": {"cleanup.policy": "compact"},
    "short-retention": {"retention.ms": str(HOUR * 1000)},
    "brief-tombstones": {"delete.retention.ms": str(BRIEF_TOMBSTONE_RETENTION * 1000)},
    "encrypted": {"encryption.enable": "true"},
    "small-segments": {"segment.bytes": "1024"},
    "unclean-elections": {"unclean.leader.election.enable": "true"},
}


def settings_of(table: dict[str, dict[str, str]], features: tuple[str, ...]) -> dict[str, str]:
    return {name: value for each in features for name, value in table[each].items()}


def topic_configs(features: tuple[str, ...], replicas: int) -> dict[str, str]:
    configs = settings_of(TOPIC_FEATURES, features)
    if {"compacted", "short-retention"} <= set(features):
        configs["cleanup.policy"] = "compact,delete"
    if replicas == 1:
        configs["min.insync.replicas"] = "1"
    return configs


def features_in(config: TopicConfig) -> set[str]:
    """Return the topic features that are in effect for a log."""
    in_effect = {
        "synced": config.flush_messages == 1,
        "compacted": config.compact,
        "short-retention": config.retention_ms == HOUR * 1000,
        "brief-tombstones": config.delete_retention_ms == BRIEF_TOMBSTONE_RETENTION * 1000,
        "encrypted": config.encryption_enable,
        "small-segments": config.segment_bytes == 1024,
        "unclean-elections": config.unclean_leader_election_enable,
    }
    return {name for name in TOPIC_FEATURES if in_effect[name]}
