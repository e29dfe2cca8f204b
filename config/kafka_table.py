"""Broker settings of Kafka 1.1 to 4.4 that Kavka does not implement.

Each entry says why Kavka does not implement the setting. A setting is accepted if ignoring it is
harmless, and rejected if ignoring it would weaken security or durability. If ``broker_table`` or
``security_table`` defines the same name, that definition is used instead.
"""

from typing import Final, NamedTuple

_ACCEPTED: Final = {
    "Kavka keeps metadata in its embedded store or in ZooKeeper, not in a KRaft log": """
        broker.heartbeat.interval.ms broker.session.timeout.ms
        controller.listener.names controller.performance.always.log.threshold.ms
        controller.performance.sample.period.ms controller.quorum.append.linger.ms
        controller.quorum.auto.join.enable controller.quorum.bootstrap.servers
        controller.quorum.election.backoff.max.ms controller.quorum.election.timeout.ms
        controller.quorum.fetch.max.bytes controller.quorum.fetch.snapshot.max.bytes
        controller.quorum.fetch.timeout.ms controller.quorum.request.timeout.ms
        controller.quorum.retry.backoff.ms controller.quorum.voters
        initial.broker.registration.timeout.ms internal.metadata.delete.delay.millis
        internal.metadata.log.segment.bytes internal.metadata.max.batch.size.in.bytes
        internal.metadata.max.fetch.size.in.bytes metadata.log.dir
        metadata.log.max.record.bytes.between.snapshots metadata.log.max.snapshot.interval.ms
        metadata.log.segment.bytes metadata.log.segment.min.bytes metadata.log.segment.ms
        metadata.max.idle.interval.ms metadata.max.retention.bytes metadata.max.retention.ms
        process.roles sasl.mechanism.controller.protocol zookeeper.metadata.migration.min.batch.size
        """,
    "all listeners open when the broker is ready": "early.start.listeners",
    "Kafka's unstable features are not supported": """
        unstable.api.versions.enable unstable.feature.versions.enable
        unstable.metadata.versions.enable
        """,
    "eligible leader replicas are on unless inter.broker.protocol.version is set": """
        eligible.leader.replicas.enable
        """,
    "unclean elections do not wait for an interval": "unclean.leader.election.interval.ms",
    "share groups are always enabled and use the built-in assignor and persister": """
        group.share.assignors group.share.dlq.manager.class.name group.share.enable
        group.share.initialize.retry.interval.ms group.share.max.groups
        group.share.persister.class.name share.fetch.max.fetch.records
        share.fetch.purgatory.purge.interval.requests
        """,
    "the share coordinator runs on the event loop and writes uncompressed records at once": """
        share.coordinator.append.linger.ms share.coordinator.cached.buffer.max.bytes
        share.coordinator.load.buffer.size share.coordinator.state.topic.compression.codec
        share.coordinator.threads
        """,
    "the share coordinator writes snapshots when it prunes its topic": """
        share.coordinator.cold.partition.snapshot.interval.ms
        """,
    "the Streams group protocol is not supported; Kafka Streams uses the classic protocol": """
        group.streams.assignment.interval.ms group.streams.heartbeat.interval.ms
        group.streams.initial.rebalance.delay.ms group.streams.max.assignment.interval.ms
        group.streams.max.heartbeat.interval.ms group.streams.max.session.timeout.ms
        group.streams.max.size group.streams.max.standby.replicas
        group.streams.min.assignment.interval.ms group.streams.min.heartbeat.interval.ms
        group.streams.min.session.timeout.ms group.streams.num.standby.replicas
        group.streams.session.timeout.ms group.streams.acceptable.recovery.lag
        group.streams.assignor.offload.enable group.streams.assignors
        group.streams.max.warmup.replicas group.streams.min.task.offset.interval.ms
        group.streams.num.warmup.replicas group.streams.rack.aware.assignment.tags
        group.streams.task.offset.interval.ms group.streams.topology.description.plugin.class
        """,
    "the group coordinator runs on the event loop and always supports both protocols": """
        group.consumer.regex.refresh.interval.ms group.coordinator.append.linger.ms
        group.coordinator.background.threads group.coordinator.cached.buffer.max.bytes
        group.coordinator.new.enable group.coordinator.rebalance.protocols group.coordinator.threads
        group.consumer.assignor.offload.enable group.share.assignor.offload.enable
        """,
    "tiered storage is not supported": """
        follower.fetch.last.tiered.offset.enable log.local.retention.bytes log.local.retention.ms
        log.remote.copy.lag.bytes log.remote.copy.lag.ms
        remote.fetch.max.wait.ms remote.list.offsets.request.timeout.ms
        remote.log.index.file.cache.total.size.bytes remote.log.index.file.cache.ttl.ms
        remote.log.manager.copier.thread.pool.size remote.log.manager.copy.max.bytes.per.second
        remote.log.manager.copy.quota.window.num remote.log.manager.copy.quota.window.size.seconds
        remote.log.manager.expiration.thread.pool.size
        remote.log.manager.fetch.max.bytes.per.second remote.log.manager.fetch.quota.window.num
        remote.log.manager.fetch.quota.window.size.seconds
        remote.log.manager.follower.thread.pool.size remote.log.manager.task.interval.ms
        remote.log.manager.task.retry.backoff.max.ms remote.log.manager.task.retry.backoff.ms
        remote.log.manager.task.retry.jitter remote.log.manager.thread.pool.size
        remote.log.metadata.custom.metadata.max.bytes remote.log.metadata.manager.class.name
        remote.log.metadata.manager.class.path remote.log.metadata.manager.impl.prefix
        remote.log.metadata.manager.listener.name remote.log.reader.max.pending.tasks
        remote.log.reader.threads remote.log.storage.manager.class.name
        remote.log.storage.manager.class.path remote.log.storage.manager.impl.prefix
        """,
    "Kavka has built-in limits for requests and responses": """
        fetch.max.bytes max.request.partition.size.limit sasl.server.max.receive.size
        socket.listen.backlog.size telemetry.max.bytes
        """,
    "Kavka has a built-in limit for decompressed batches": "max.decompressed.message.bytes",
    "a token's audience and issuer are checked as the expected.* settings say": """
        sasl.oauthbearer.allow.unverified.audience sasl.oauthbearer.allow.unverified.issuer
        """,
    "transaction verification is not configurable": """
        add.partitions.to.txn.retry.backoff.max.ms add.partitions.to.txn.retry.backoff.ms
        transaction.partition.verification.enable
        """,
    "controller mutation quotas use the same window as byte rate quotas": """
        controller.quota.window.num controller.quota.window.size.seconds
        """,
    "startup has no time limit": "server.max.startup.time.ms",
    "a failed log directory is reported immediately": "log.dir.failure.timeout.ms",
    "request.timeout.ms limits the time to connect to another broker": """
        socket.connection.setup.timeout.max.ms socket.connection.setup.timeout.ms
        """,
    "Kavka does not run on a JVM": """
        auto.include.jmx.reporter security.providers
        """,
    "a replacement certificate can always have different names": """
        ssl.allow.dn.changes ssl.allow.san.changes
        """,
    "brokers authenticate to each other with passwords, not tokens": """
        sasl.login.connect.timeout.ms sasl.login.read.timeout.ms sasl.login.retry.backoff.max.ms
        sasl.login.retry.backoff.ms sasl.oauthbearer.assertion.algorithm
        sasl.oauthbearer.assertion.claim.aud sasl.oauthbearer.assertion.claim.exp.seconds
        sasl.oauthbearer.assertion.claim.iss sasl.oauthbearer.assertion.claim.jti.include
        sasl.oauthbearer.assertion.claim.nbf.seconds sasl.oauthbearer.assertion.claim.sub
        sasl.oauthbearer.assertion.file sasl.oauthbearer.assertion.private.key.file
        sasl.oauthbearer.assertion.private.key.passphrase sasl.oauthbearer.assertion.template.file
        sasl.oauthbearer.client.credentials.client.id
        sasl.oauthbearer.client.credentials.client.secret
        sasl.oauthbearer.jwt.retriever.class sasl.oauthbearer.scope
        sasl.oauthbearer.token.endpoint.url
        """,
    "JWKS refreshes use a fixed backoff": """
        sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms
        """,
    "Kavka has its own ZooKeeper client and detects key store formats automatically": """
        zookeeper.clientCnxnSocket zookeeper.ssl.keystore.type zookeeper.ssl.protocol
        zookeeper.ssl.truststore.type
        """,
}

_CLASS: Final = "org.apache.kafka.common.security"

_REJECTED: Final = {
    # name: (values that are safe to ignore, why other values are not)
    "cordoned.log.dirs": (
        ("",),
        "new partitions would still be placed in those directories; remove them from log.dirs",
    ),
    "remote.log.storage.system.enable": (
        ("false",),
        "records in tiered storage could not be read, and new records would stay on local disks",
    ),
    "sasl.oauthbearer.jwt.validator.class": (
        tuple(
            f"{_CLASS}.oauthbearer.{name}JwtValidator" for name in ("Default", "Broker", "Client")
        ),
        "Kavka cannot load Java classes and validates tokens like Kafka's built-in class",
    ),
    "ssl.engine.factory.class": (
        (f"{_CLASS}.ssl.DefaultSslEngineFactory",),
        "Kavka cannot load Java classes, so that class's TLS configuration would not apply",
    ),
    "transaction.two.phase.commit.enable": (
        ("false",),
        "a transaction prepared by an external coordinator would be aborted when it times out",
    ),
    "zookeeper.metadata.migration.enable": (
        ("false",),
        "Kavka cannot migrate metadata to KRaft controllers",
    ),
    "zookeeper.ssl.crl.enable": (
        ("false",),
        "revoked ZooKeeper certificates would be trusted",
    ),
    "zookeeper.ssl.ocsp.enable": (
        ("false",),
        "revoked ZooKeeper certificates would be trusted",
    ),
}

_ACCEPTED_PREFIXES: Final = {
    "confluent.": "it configures a Confluent Platform component",
    "rlmm.config.": "it configures tiered storage",
    "rsm.config.": "it configures tiered storage",
}


class UnsupportedSetting(NamedTuple):
    """The handling of a Kafka setting that Kavka does not implement."""

    reason: str
    harmless: tuple[str, ...] | None = None
    """The values that are safe to ignore, or None if all are."""

    @property
    def description(self) -> str:
        """The text that ``kavka configs`` shows for the setting."""
        if self.harmless is None:
            return f"Accepted without effect: {self.reason}."
        return f"Rejected unless it is {' or '.join(self.harmless) or 'empty'}: {self.reason}."

    def rejects(self, value: str) -> bool:
        """Return whether ``value`` is unsafe to ignore."""
        allowed = self.harmless
        return allowed is not None and value.strip().lower() not in ("", *map(str.lower, allowed))


UNSUPPORTED: Final = {
    **{name: UnsupportedSetting(why) for why, names in _ACCEPTED.items() for name in names.split()},
    **{name: UnsupportedSetting(why, harmless) for name, (harmless, why) in _REJECTED.items()},
}
"""The unsupported Kafka settings, by exact name.

Use :func:`find` to also cover the settings that are recognized by their prefix.
"""


def find(name: str) -> UnsupportedSetting | None:
    """Look up an unsupported Kafka or Confluent setting. Returns None for any other name."""
    for prefix, reason in _ACCEPTED_PREFIXES.items():
        if name.startswith(prefix):
            return UnsupportedSetting(reason)
    return UNSUPPORTED.get(name)
