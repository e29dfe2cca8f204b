"""The effective configs of topics, and the application of their changes to open logs."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from kavka.broker.coordination import internal_topics
from kavka.config import topic as topic_settings
from kavka.config.option import ConfigError
from kavka.protocol.topics import SCHEMAS_TOPIC
from kavka.replication.controller.override_store import Unreadable
from kavka.replication.metadata import is_same_topic
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.config.topic import TopicConfig
    from kavka.replication.controller.override_store import OverrideStore
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.replication.znodes import TopicNode
    from kavka.storage.fs import FileSystem
    from kavka.storage.log.log import Log

log = get_logger("kavka.server")

_NO_POLICY: Final = {"cleanup.policy": ""}  # no retention, compaction or capacity.policy


class TopicConfigs:
    """The configs of topics: their stored overrides on top of the broker's defaults."""

    def __init__(self, config: "BrokerConfig", store: "OverrideStore", disk: "FileSystem") -> None:
        self._disk = disk
        self._config = config
        self._store = store

    def get(self, topic: str) -> "TopicConfig":
        """Return the effective config of ``topic``."""
        overrides, fixed = self._store.topic_overrides(topic), internal_topics.fixed_configs(topic)
        if topic == SCHEMAS_TOPIC and self._disk.is_persistent:
            fixed = {"flush.messages": "1"}  # any topic's records may rely on a schema
        if isinstance(overrides, Unreadable):  # the policy is unknown, as below
            overrides = _NO_POLICY
        try:
            return topic_settings.resolve({**overrides, **fixed}, self._config)
        except ConfigError as error:
            # Another tool bypassed validation, but the topic must stay available. Its policy is
            # unknown, and the default one could delete records that were meant to stay.
            log.error("Ignored invalid topic configs: %s topic=%s", error.message, topic)
            return topic_settings.resolve({**_NO_POLICY, **fixed}, self._config)

    def protect_unknown(
        self, logs: "Iterable[Log]", topics: "Mapping[str, TopicNode | None]"
    ) -> None:
        """Take the cleanup policy from the logs that belong to no partition of ``topics``.

        A log gets its topic's policy if the controller assigns it to this broker later.
        """
        config = topic_settings.resolve(_NO_POLICY, self._config)
        for each in logs:
            name, index = each.topic_partition
            topic = topics.get(name)
            if topic and index in topic.partitions and is_same_topic(topic.topic_id, each.topic_id):
                continue
            each.update_config(config)
            log.warning(
                "Found a log that the metadata does not know, and applied no retention to it "
                "path=%s bytes=%d",
                each.directory,
                each.size,
            )

    def apply_changes_to(self, replicas: "ReplicaManager", metadata: "MetadataCache") -> None:
        """Keep the configs of open logs up to date with dynamic config changes.

        A log is affected by changes of its topic's configs, and by changes of the broker configs
        that provide the topic defaults.
        """

        def topic_changed(topic: str, overrides: Mapping[str, str]) -> None:
            for name, fixed in internal_topics.fixed_configs(topic).items():
                if overrides.get(name, fixed) != fixed:
                    log.warning(
                        "Ignored the config %s, which is fixed for an internal topic topic=%s",
                        name,
                        topic,
                    )
            replicas.update_topic_config(topic, self.get(topic))

        def defaults_changed(names: frozenset[str]) -> None:
            for topic in filter(self._store.is_topic_cached, metadata.topics):
                replicas.update_topic_config(topic, self.get(topic))

        self._store.subscribe("topics", topic_changed)
        metadata.on_topic_deleted(self._store.forget_topic)
        self._config.on_change(topic_settings.BROKER_KEYS, defaults_changed)
