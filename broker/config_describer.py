"""Descriptions of the configs of topics, groups and this broker.

They serve DescribeConfigs and a CreateTopics response, with sources, synonyms and sensitive values.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

from kavka.broker.config_changes import is_this_broker
from kavka.config import dynamic, topic
from kavka.config.limits import (
    GROUP_CONFIG_ID_CHARACTERS_MAX,
)
from kavka.config.min_isr import MIN_ISR, effective_min_isr
from kavka.config.options import (
    BROKER_OPTIONS,
    DYNAMIC_ONLY_OPTIONS,
    ConfigError,
    ConfigType,
    Option,
    Value,
    base_name,
    option_of,
    render,
    synonyms_of,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import require_topic_name
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.store.base import StoreError
from kavka.replication.znodes import group_node

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.znodes import EntityType


class ConfigSource(IntEnum):
    """The source of a config value (Kafka's ``DescribeConfigsResponse.ConfigSource``)."""

    TOPIC_CONFIG = 1
    DYNAMIC_BROKER_CONFIG = 2
    DYNAMIC_DEFAULT_BROKER_CONFIG = 3
    STATIC_BROKER_CONFIG = 4
    DEFAULT_CONFIG = 5
    DYNAMIC_BROKER_LOGGER_CONFIG = 6
    GROUP_CONFIG = 8


class ConfigSynonym(NamedTuple):
    """A value of a config from one source, under the config's own name or a synonym."""

    name: str
    value: str | None
    source: ConfigSource


class ConfigEntry(NamedTuple):
    """One config in a DescribeConfigs response. A sensitive value is None."""

    name: str
    value: str | None
    source: ConfigSource
    read_only: bool = False
    sensitive: bool = False
    synonyms: Sequence[ConfigSynonym] = ()
    type: ConfigType = ConfigType.UNKNOWN
    documentation: str | None = None


class ConfigDescriber:
    """The component that describes configs. It has no state of its own."""

    def __init__(
        self, config: "BrokerConfig", node_id: int, metadata: "MetadataCache", store: OverrideStore
    ) -> None:
        self._config = config
        self._node_id = node_id
        self._metadata = metadata
        self._store = store

    async def topic_overrides(self, name: str, *, cached: bool = False) -> Mapping[str, str]:
        """Return the configs set on a topic. Raises KafkaError for an invalid or unknown topic.

        If ``cached`` is true and this broker hosts the topic, the configs come from memory instead
        of the metadata store. The result can then lack a change that another broker has just made.
        """
        require_topic_name(name)
        if name not in self._metadata.topics:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        if cached and self._store.is_topic_cached(name):
            return self._store.topic_overrides(name)
        return await self._describe("topics", name)

    def replicas_of(self, name: str) -> int:
        """Return the largest number of replicas among a topic's partitions."""
        found = self._metadata.topics.get(name)
        if found is None:
            return 0
        return max((len(each.replicas) for each in found.partitions.values()), default=0)

    def topic_entries(
        self,
        overrides: Mapping[str, str],
        replicas: int,
        *,
        complete: bool = False,
        only: Collection[str] = (),
    ) -> list[ConfigEntry]:
        """Return the configs of a topic, given those that are set on it, and its ``replicas``.

        If ``complete`` is true, the result includes the configs that the ``compatibility`` setting
        hides. If ``only`` is not empty, just the configs that it names are computed, which saves
        time in a request for thousands of topics.
        """
        try:
            values = topic.effective_values(overrides, self._config, only)
        except ConfigError as error:  # another tool bypassed validation
            raise KafkaError(ErrorCode.INVALID_CONFIG, error.message) from None
        entries = (
            self._topic_entry(option, render(values[option.name]), option.name in overrides)
            for option in topic.TOPIC_OPTIONS.values()
            if option.name in values
            and (option.name != topic.INTERNAL_SEGMENT_BYTES or option.name in overrides)
        )
        entries = (_with_default_min_isr(entry, replicas) for entry in entries)
        # A value that has been set is never hidden, or a tool that copies or replaces all configs
        # would lose it.
        return [
            entry
            for entry in entries
            if complete
            or entry.source is not ConfigSource.DEFAULT_CONFIG
            or self._offered(topic.TOPIC_OPTIONS[entry.name])
        ]

    def _topic_entry(self, option: Option, value: str | None, overridden: bool) -> ConfigEntry:
        synonyms = [] if option.broker_key is None else self._synonyms(option.broker_key, False)
        if overridden:
            synonyms.insert(0, ConfigSynonym(option.name, value, ConfigSource.TOPIC_CONFIG))
        return ConfigEntry(
            name=option.name,
            value=value,
            source=_source(synonyms),
            synonyms=synonyms,
            type=option.type,
            documentation=option.doc,
        )

    async def describe_group(self, group_id: str) -> list[ConfigEntry]:
        """Return the effective configs of a group, which need not exist. Raises KafkaError."""
        from kavka.config import group  # rarely needed

        if not group_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Group name must not be empty")
        stored: Mapping[str, str] = {}
        if len(group_id) <= GROUP_CONFIG_ID_CHARACTERS_MAX:
            stored = await self._describe("groups", group_node(group_id))
        overrides = group.usable_overrides(stored, self._config)
        return [self._group_entry(option, overrides) for option in group.GROUP_OPTIONS.values()]

    def _group_entry(self, option: Option, overrides: Mapping[str, Value]) -> ConfigEntry:
        name, key = option.name, option.broker_key
        if key is None:
            value = option.default_text
            synonyms = [ConfigSynonym(name, value, ConfigSource.DEFAULT_CONFIG)]
        else:
            value = render(self._config.value(key))
            synonyms = self._synonyms(key, False)
        if name in overrides:
            value = render(overrides[name])
            synonyms.insert(0, ConfigSynonym(name, value, ConfigSource.GROUP_CONFIG))
        return ConfigEntry(
            name=name,
            value=value,
            source=_source(synonyms),
            synonyms=synonyms,
            type=option.type,
            documentation=option.doc,
        )

    def configured_groups(self) -> list[str]:
        """Return the ids of the groups that have configs."""
        return list(self._store.groups)

    def describe_broker(
        self, name: str, *, complete: bool = False, named: Collection[str] = ()
    ) -> list[ConfigEntry]:
        """Return this broker's configs, or the cluster-wide dynamic defaults if ``name`` is empty.

        If ``complete`` is true, the result includes the configs that the ``compatibility`` setting
        hides. Kavka's own configs are also included if the request has ``named`` them, because the
        commands depend on them. Raises INVALID_REQUEST if ``name`` is another broker's id.
        """
        if not is_this_broker(name, self._node_id, "or empty string, "):
            return [self._default_entry(key) for key in self._config.dynamic_default]
        shown = [
            option.name
            for option in BROKER_OPTIONS.values()
            if (
                complete
                or self._offered(option)
                or option.name in self._config.dynamic_broker  # AlterConfigs would erase it
                or (option.since == "kavka" and option.name in named)
            )
            and (option.type is not ConfigType.UNKNOWN or self._config.is_set(option.name))
        ]
        config = self._config
        given = {**config.static, **config.dynamic_default, **config.dynamic_broker}
        shown.extend(key for key in given if key not in BROKER_OPTIONS)
        replicas = config.get_int("default.replication.factor")
        return [_with_default_min_isr(self._broker_entry(key), replicas) for key in shown]

    def _broker_entry(self, name: str) -> ConfigEntry:
        option = DYNAMIC_ONLY_OPTIONS.get(name) or option_of(name)
        kind = ConfigType.UNKNOWN if option is None else option.type
        # A config of unknown type could be a secret.
        sensitive = kind in (ConfigType.UNKNOWN, ConfigType.PASSWORD)
        synonyms = self._synonyms(name, sensitive)
        return ConfigEntry(
            name=name,
            value=None if sensitive else render(self._value(name)),
            source=_source(synonyms),
            read_only=not dynamic.is_dynamic(name),
            sensitive=sensitive,
            synonyms=synonyms,
            type=kind,
            documentation=None if option is None else option.doc,
        )

    def _value(self, name: str) -> Value:
        # If this broker cannot use a dynamic value, the value of the base config applies.
        return self._config.value(name if self._config.has_value(name) else base_name(name) or name)

    def _default_entry(self, name: str) -> ConfigEntry:
        """Describe the value that is set for the config ``name`` as a cluster-wide dynamic default.

        That value is reported even if this broker uses a different value.
        """
        entry = self._broker_entry(name)
        source = ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG
        return entry._replace(
            value=None if entry.sensitive else self._config.dynamic_default[name],
            source=source,
            synonyms=[synonym for synonym in entry.synonyms if synonym.source is source],
        )

    def _synonyms(self, name: str, sensitive: bool) -> list[ConfigSynonym]:
        """Return the values of a broker config from all sources, in order of precedence.

        As in Kafka, the list is empty if the config has no value under its own name, even if it has
        values under a synonym.
        """
        config = self._config
        names = synonyms_of(name)
        found = [
            ConfigSynonym(synonym, None if sensitive else layer[synonym], source)
            for layer, source in (
                (config.dynamic_broker, ConfigSource.DYNAMIC_BROKER_CONFIG),
                (config.dynamic_default, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG),
                (config.static, ConfigSource.STATIC_BROKER_CONFIG),
            )
            for synonym in names
            if synonym in layer
        ]
        for synonym in names:
            default = render(config.defaults.get(synonym))
            if default is not None and synonym not in DYNAMIC_ONLY_OPTIONS:
                shown = None if sensitive else default
                found.append(ConfigSynonym(synonym, shown, ConfigSource.DEFAULT_CONFIG))
        while found and found[0].name != name:
            del found[0]
        return found

    def _offered(self, option: Option) -> bool:
        """Return whether the config exists in the Kafka release that ``compatibility`` selects."""
        return not option.since or self._config.get_str("compatibility") == "latest"

    async def _describe(self, entity_type: "EntityType", name: str) -> Mapping[str, str]:
        try:
            async with store_timeout():
                return await self._store.describe(entity_type, name)
        except StoreError as error:
            raise store_failure(error) from None


def _with_default_min_isr(entry: ConfigEntry, replicas: int) -> ConfigEntry:
    """Give ``min.insync.replicas`` its default for ``replicas``, because tools expect a number."""
    if entry.name != MIN_ISR:
        return entry
    if any(each.source is ConfigSource.DEFAULT_CONFIG for each in entry.synonyms):
        return entry  # the default does not depend on the replicas
    default = str(effective_min_isr(None, replicas))
    synonym = ConfigSynonym(MIN_ISR, default, ConfigSource.DEFAULT_CONFIG)
    return entry._replace(value=entry.value or default, synonyms=[*entry.synonyms, synonym])


def _source(synonyms: Sequence[ConfigSynonym]) -> ConfigSource:
    return synonyms[0].source if synonyms else ConfigSource.DEFAULT_CONFIG
