"""The subjects under which the reference lists the broker settings."""

from fnmatch import fnmatchcase

# The names or patterns of each subject. If several match a setting, the longest decides.
SUBJECTS = {
    "Identity and machines": "broker.* brokers.per.machine* cluster.id reserved.broker.max.id",
    "Profiles and compatibility": """
        compatibility instance.flavour inter.broker.protocol.version kafka.* profile
    """,
    "Listeners": """
        advertised.* control.plane.listener.name host.name inter.broker.listener.name
        listener.security.protocol.map listeners port security.inter.broker.protocol
    """,
    "Connections and requests": """
        *.purgatory.* background.threads connections.max.idle.ms max.connection*
        max.incremental.fetch.* num.io.threads num.network.threads queued.* socket.*
    """,
    "Topics": """
        *.policy.class.name auto.create.topics.enable default.replication.factor
        delete.topic.enable num.partitions
    """,
    "Records and compression": "compression.* log.message.* log.validate.* message.max.bytes",
    "Log directories and segments": """
        log.dir* log.flush.* log.index.* log.initial.task.delay.ms log.preallocate log.roll.*
        log.segment.* num.recovery.* num.replica.alter.log.dirs.threads
    """,
    "Retention and full disks": "capacity.* log.cleanup.policy log.retention.* log.truncated.*",
    "Compaction": "log.cleaner.*",
    "Scrubbing and repair": "log.scrub.* log.verify.* replica.repair.*",
    "Consumer groups": "group.*",
    "Committed offsets": "offset.* offsets.*",
    "Share groups": "errors.deadletterqueue.* group.share.* share.*",
    "Transactions and idempotence": "producer.id.* transaction.* transactional.*",
    "Replication": "min.insync.replicas num.replica.fetchers replica.* request.timeout.ms",
    "Elections and failover": """
        auto.leader.* controlled.shutdown.* controller.* fast.failover.* leader.imbalance.*
        unclean.leader.election.enable
    """,
    "ZooKeeper": "zookeeper.*",
    "Quotas and bandwidth": "*.bandwidth.* *.quota.* quota.*",
    "TLS": "ssl.*",
    "Authentication": """
        connection.failed.authentication.* connections.max.reauth.ms delegation.token.*
        principal.builder.class sasl.*
    """,
    "Authorization": "allow.everyone.* allowed.principals authorizer.* source.* super.users",
    "Encryption at rest": "log.encryption.* password.encoder.*",
    "Console": "management.*",
    "Schema registry": "management.schema.registry.* schema.registry.*",
    "Logging, metrics and alarms": """
        event.loop.pause.log.ms kafka.metrics.* log.level management.alarm.* management.metrics.*
        metric.reporters metrics.*
    """,
}


def subject_of(setting: str) -> str:
    """Return the subject of a broker setting. Raises LookupError if it has none."""
    matches = {
        pattern: subject
        for subject, patterns in SUBJECTS.items()
        for pattern in patterns.split()
        if fnmatchcase(setting, pattern)
    }
    if not matches:
        raise LookupError(f"{setting} has no subject; add it to tests/manual/subjects.py")
    return matches[max(matches, key=len)]
