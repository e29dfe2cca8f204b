"""Changes of the dynamic configs of topics, groups and brokers (KIP-226).

``ConfigAdmin`` implements AlterConfigs and IncrementalAlterConfigs. Dynamic configs ("overrides")
are kept in the metadata store. ``BrokerOverrides`` applies them to ``BrokerConfig``, which holds
the effective values.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol
from weakref import WeakValueDictionary

from kavka.broker.config_changes import (
    AlterConfigOp,
    ConfigChange,
    ConfigResourceType,
    apply,
    is_this_broker,
)
from kavka.broker.config_describer import ConfigDescriber
from kavka.broker.security import stored_secrets
from kavka.config import dynamic, kafka_strict, listener_overrides, topic
from kavka.config.limits import (
    CONFIG_CHARACTERS_MAX,
    GROUP_CONFIG_ID_CHARACTERS_MAX,
    GROUPS_WITH_CONFIGS_MAX,
    STRING_BYTES_MAX,
)
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.options import (
    ConfigError,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import require_topic_name
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.controller.override_store import ConcurrentChange, OverrideStore
from kavka.replication.deleted_topics import TopicDeleted
from kavka.replication.metadata import is_same_topic
from kavka.replication.store.base import ANY_VERSION, StoreError
from kavka.replication.znodes import DEFAULT_ENTITY, group_node
from kavka.runtime.loggers import get_logger
from kavka.storage.directories.key_manager import ENABLE
from kavka.storage.external_files import sync_external
from kavka.storage.fs import FileSystem

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.znodes import EntityType
    from kavka.storage.directories.key_manager import KeyManager


log = get_logger("kavka.configs")

_ClusterCheck = Callable[[], Awaitable[str | None]]


class Rebinding(Protocol):
    """The addresses that were bound in advance for a pending change of the listener configs."""

    def abandon(self) -> None:
        """Release the addresses that were bound in advance, unless the listeners now use them."""


class Listeners(Protocol):
    """Listeners that can be reconfigured while the broker runs."""

    async def prepare(
        self, changed: "BrokerConfig", *, validate_only: bool, named: Collection[str]
    ) -> Rebinding | None:
        """Bind the listener addresses of the proposed config ``changed`` before it takes effect.

        Raises ConfigError or StoreError.
        """

    def reload_stores(self, named: Collection[str]) -> None:
        """Reload the key and trust stores among the settings that a request has ``named``."""

    async def settled(self) -> None:
        """Wait until the current addresses are registered with the cluster."""


class ConfigAdmin:
    """The component that alters the configs of topics, groups and this broker."""

    def __init__(
        self,
        config: "BrokerConfig",
        node_id: int,
        metadata: "MetadataCache",
        store: OverrideStore,
        *,
        listeners: "Listeners | None" = None,
        keys: "KeyManager | None" = None,
        missing_keys: _ClusterCheck | None = None,
        missing_dead_letters: _ClusterCheck | None = None,
        record_listeners: Callable[[Mapping[str, str]], Awaitable[None]] | None = None,
        disk: FileSystem | None = None,
    ) -> None:
        """Create the component.

        Without ``listeners`` and ``keys``, changes of listeners and encryption keys are stored
        unchecked. ``missing_keys`` returns None if every broker of the cluster supports encryption,
        and otherwise the reason why a broker cannot encrypt. ``missing_dead_letters`` does the
        same for dead-letter queues. ``record_listeners`` is called with this broker's configs
        before a change of its listeners is stored. ``disk`` syncs the files that configs name.
        """
        self._config = config
        self._node_id = node_id
        self._metadata = metadata
        self._store = store
        self._altering = asyncio.Lock()  # serializes changes of broker configs
        # Changes of one topic or group take turns, or each success would make all the others retry.
        self._altering_topics: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._altering_groups: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._new_groups: set[str] = set()  # their first configs are being written
        self._listeners = listeners
        self._keys = keys
        self._disk = disk
        self._missing_keys = missing_keys
        self._missing_dead_letters = missing_dead_letters
        self._record_listeners = record_listeners

    async def replace(
        self,
        kind: ConfigResourceType,
        name: str,
        overrides: Mapping[str, str],
        *,
        validate_only: bool,
    ) -> None:
        """Replace all dynamic configs of a topic, group or broker, as AlterConfigs does.

        For a broker resource, an empty ``name`` selects the cluster-wide defaults. Raises
        KafkaError.
        """
        if kind is ConfigResourceType.TOPIC:
            topic_id = self._topic_id(name)
            await self._replace_topic(name, topic_id, overrides, validate_only, ANY_VERSION)
            return
        if kind is ConfigResourceType.GROUP:
            changes = [ConfigChange(key, AlterConfigOp.SET, overrides[key]) for key in overrides]
            await self._alter_group(name, changes, replace=True, validate_only=validate_only)
            return
        assert kind is ConfigResourceType.BROKER
        async with self._altering:
            # This API repeats every setting, so only a request without a change asks for a reload.
            named = overrides if overrides == self._config.dynamic_broker else ()
            await self._replace_broker(name, overrides, named, validate_only, {}, ANY_VERSION)

    def _topic_id(self, name: str) -> bytes:
        """Return a topic's id, or ZERO_UUID if this broker cannot know it."""
        if self._config.has_fixed_protocol:
            return ZERO_UUID  # the controller may send no ids, so a cached one can stay outdated
        return self._metadata.topic_id(name) or ZERO_UUID

    async def _replace_topic(
        self,
        name: str,
        topic_id: bytes,
        overrides: Mapping[str, str],
        validate_only: bool,
        version: int,
    ) -> None:
        self._validate_topic(name, overrides)
        if topic.enables_encryption(overrides, self._store.topic_overrides(name)):
            await self._require(self._missing_keys, ErrorCode.INVALID_CONFIG)
        if not validate_only:
            await self._write("topics", name, overrides, version, topic_id)

    async def _replace_broker(
        self,
        name: str,
        overrides: Mapping[str, str],
        named: Collection[str],
        validate_only: bool,
        unreadable: Mapping[str, str],
        version: int,
    ) -> None:
        """Validate and store a broker's configs. The ``unreadable`` secrets stay as they are."""
        per_broker = is_this_broker(name, self._node_id)
        rebinding = None
        try:
            usable = dynamic.without_rejected(self._config, overrides, per_broker, named)
            changed = dynamic.validate(self._config, usable, per_broker)
            kafka_strict.check_broker(self._config, usable)
            sets_listeners = per_broker and self._sets_listeners(usable, named)
            if sets_listeners:
                overrides = listener_overrides.without_leftovers(self._config, overrides)
            stored = {**unreadable, **stored_secrets.encrypt_secrets(self._config, overrides)}
            if self._keys is not None:
                await self._keys.prepare(changed, validate_only=validate_only, named=named)
            if not per_broker and changed.get_bool(ENABLE) and not self._config.get_bool(ENABLE):
                await self._require(self._missing_keys, ErrorCode.INVALID_REQUEST)
            if self._listeners is not None:
                # Bind first, so that an unusable address is rejected before it is stored.
                rebinding = await self._listeners.prepare(
                    changed, validate_only=validate_only, named=named
                )
        except ConfigError as error:
            # Kafka returns INVALID_REQUEST here, although it uses INVALID_CONFIG for topics.
            raise KafkaError(ErrorCode.INVALID_REQUEST, error.message) from None
        except StoreError as error:
            raise store_failure(error) from None
        try:
            if not validate_only:
                await self._sync_named_files(usable)
                entity = str(self._node_id) if per_broker else DEFAULT_ENTITY
                if sets_listeners and self._record_listeners is not None:
                    async with store_timeout():
                        await self._record_listeners(overrides)
                await self._write("brokers", entity, stored, version)
        except StoreError as error:
            raise store_failure(error) from None
        finally:
            if rebinding is not None:
                rebinding.abandon()
        if self._listeners is not None:
            if not validate_only:
                self._listeners.reload_stores(named)
            await self._listeners.settled()

    async def _sync_named_files(self, overrides: Mapping[str, str]) -> None:
        """Sync the key and trust stores in ``overrides``, which the next start will need."""
        if self._disk is None:
            return
        for name, path in overrides.items():
            if name.endswith(("ssl.keystore.location", "ssl.truststore.location")):
                await asyncio.to_thread(sync_external, self._disk, path.strip())

    def _sets_listeners(self, overrides: Mapping[str, str], named: Collection[str]) -> bool:
        current = self._config.dynamic_broker
        return any(
            name in named or overrides.get(name) != current.get(name) for name in LISTENER_SETTINGS
        )

    async def _require(self, check: _ClusterCheck | None, code: ErrorCode) -> None:
        """Raise KafkaError if ``check`` finds that a broker of the cluster lacks a feature."""
        if check is None:
            return
        try:
            async with store_timeout():
                missing = await check()
        except StoreError as error:
            raise store_failure(error) from None
        if missing is not None:
            raise KafkaError(code, missing)

    async def change(
        self,
        kind: ConfigResourceType,
        name: str,
        changes: Sequence[ConfigChange],
        *,
        validate_only: bool,
    ) -> None:
        """Change some dynamic configs of a topic, group or broker, as IncrementalAlterConfigs does.

        The resulting set of configs is validated and stored in the same way as in :meth:`replace`.
        A concurrent change of other configs is not lost.
        """
        counts = Counter(change.name for change in changes)
        if twice := sorted(key for key, count in counts.items() if count > 1):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"Error due to duplicate config keys : {','.join(twice)}"
            )
        if kind is ConfigResourceType.GROUP:
            await self._alter_group(name, changes, replace=False, validate_only=validate_only)
            return
        attempt = self._change_topic if kind is ConfigResourceType.TOPIC else self._change_broker
        while True:
            with suppress(ConcurrentChange):
                await attempt(name, changes, validate_only)
                return

    async def _change_topic(
        self, name: str, changes: Sequence[ConfigChange], validate_only: bool
    ) -> None:
        id_at_arrival = self._topic_id(name)
        async with store_timeout(), self._altering_topics.setdefault(name, asyncio.Lock()):
            # As in Kafka, an invalid change is reported before an unknown topic.
            is_known = name in self._metadata.topics
            topic_id = self._topic_id(name)  # the name may pass to a new topic during the read
            if not is_same_topic(topic_id, id_at_arrival):
                raise _unknown_topic(name)
            overrides, version = await self._read("topics", name) if is_known else ({}, ANY_VERSION)
            for change in changes:
                apply(change, overrides, ConfigResourceType.TOPIC)
            await self._replace_topic(name, topic_id, overrides, validate_only, version)

    async def _change_broker(
        self, name: str, changes: Sequence[ConfigChange], validate_only: bool
    ) -> None:
        entity = str(self._node_id) if is_this_broker(name, self._node_id) else DEFAULT_ENTITY
        changed = {change.name for change in changes}
        async with self._altering:
            stored, version = await self._read("brokers", entity)
            if entity != DEFAULT_ENTITY:
                version = ANY_VERSION  # no other broker writes it, and a retry would rebind ports
            overrides, _ = stored_secrets.decrypt_secrets(self._config, stored)
            unreadable = {key: stored[key] for key in stored.keys() - overrides - changed}
            for change in changes:
                apply(change, overrides, ConfigResourceType.BROKER)
            named = changed & overrides.keys()
            await self._replace_broker(name, overrides, named, validate_only, unreadable, version)

    async def _alter_group(
        self, group_id: str, changes: Sequence[ConfigChange], *, replace: bool, validate_only: bool
    ) -> None:
        """Change a group's dynamic configs.

        A change that another broker makes to the same group at the same time is not lost.
        """
        from kavka.config import group  # rarely needed

        if not group_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Default group resources are not allowed.")
        if len(group_id) > GROUP_CONFIG_ID_CHARACTERS_MAX:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                "Configs can be set only for a group whose id has at most "
                f"{GROUP_CONFIG_ID_CHARACTERS_MAX} characters",
            )

        if any(
            each.name == group.DEAD_LETTER_TOPIC
            and each.operation == AlterConfigOp.SET
            and (each.value or "").strip()
            for each in changes
        ):
            await self._require(self._missing_dead_letters, ErrorCode.INVALID_CONFIG)

        def edit(overrides: dict[str, str]) -> None:
            is_new = not overrides
            if replace:
                overrides.clear()
            for change in changes:
                apply(change, overrides, ConfigResourceType.GROUP)
            try:
                group.validate(overrides, self._config)
            except ConfigError as error:
                raise KafkaError(ErrorCode.INVALID_CONFIG, error.message) from None
            if not is_new or not overrides:
                return
            others = self._new_groups.difference(self._store.groups) - {group_id}
            if len(self._store.groups) + len(others) >= GROUPS_WITH_CONFIGS_MAX:
                raise KafkaError(
                    ErrorCode.POLICY_VIOLATION,
                    f"At most {GROUPS_WITH_CONFIGS_MAX} groups can have their own configs. Delete "
                    "the configs of groups that are no longer used.",
                )
            if not validate_only:
                self._new_groups.add(group_id)

        if validate_only:
            stored, _ = await self._read("groups", group_node(group_id))
            edit(stored)
            return
        try:
            async with store_timeout(), self._altering_groups.setdefault(group_id, asyncio.Lock()):
                try:
                    await self._store.update("groups", group_node(group_id), edit)
                finally:
                    self._new_groups.discard(group_id)
        except StoreError as error:
            raise store_failure(error) from None
        if any("deadletterqueue" in each.name for each in changes):
            with suppress(KafkaError):  # the change has succeeded, whatever the check meets
                await self._warn_of_dead_letter_topic(group_id)

    async def _warn_of_dead_letter_topic(self, group_id: str) -> None:
        """Log if a group's dead-letter topic is unusable. A response cannot carry a warning."""
        from kavka.config import dead_letters, group  # rarely needed

        stored, _ = await self._read("groups", group_node(group_id))
        own = group.resolve(stored, self._config)
        name = own.errors_deadletterqueue_topic_name
        if not name:
            return
        configs = None
        if name in self._metadata.topics:
            describer = ConfigDescriber(self._config, self._node_id, self._metadata, self._store)
            overrides = await describer.topic_overrides(name)
            entries = describer.topic_entries(overrides, describer.replicas_of(name))
            configs = {each.name: each.value for each in entries}
        problem = dead_letters.name_problem(name, self._config.get_str(dead_letters.PREFIX))
        problem = problem or dead_letters.topic_problem(
            configs, auto_create=self._config.get_bool(dead_letters.AUTO_CREATE)
        )
        if problem is not None:
            log.warning(
                "An unusable dead-letter topic was set: %s group=%.128s topic=%s",
                problem,
                group_id,
                name,
            )

    def _validate_topic(self, name: str, overrides: Mapping[str, str]) -> None:
        if not name:  # only brokers have a default resource
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Default topic resources are not allowed.")
        require_topic_name(name)
        try:
            topic.validate(overrides)
            kafka_strict.check_topic(self._config, overrides)
        except ConfigError as error:
            raise KafkaError(ErrorCode.INVALID_CONFIG, error.message) from None
        if name not in self._metadata.topics:
            raise _unknown_topic(name)

    async def _read(self, entity_type: "EntityType", name: str) -> tuple[dict[str, str], int]:
        try:
            async with store_timeout():
                return await self._store.read_versioned(entity_type, name)
        except StoreError as error:
            raise store_failure(error) from None

    async def _write(
        self,
        entity_type: "EntityType",
        name: str,
        overrides: Mapping[str, str],
        version: int,
        topic_id: bytes = ZERO_UUID,
    ) -> None:
        for key, value in overrides.items():
            if len(value) > STRING_BYTES_MAX or len(value.encode()) > STRING_BYTES_MAX:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST,
                    f"The value of {key} would be longer than {STRING_BYTES_MAX} bytes, which "
                    "does not fit in a response",
                )
        size = sum(len(key) + len(value) for key, value in overrides.items())
        if size > CONFIG_CHARACTERS_MAX:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"The config names and values total {size} characters, but the limit is "
                f"{CONFIG_CHARACTERS_MAX}",
            )
        try:
            async with store_timeout():
                await self._store.alter(entity_type, name, overrides, version, topic_id)
        except TopicDeleted:
            raise _unknown_topic(name) from None
        except StoreError as error:
            raise store_failure(error) from None
        log.info(
            "Configs altered entity=%s/%s names=%.500s",
            entity_type,
            name,
            ",".join(sorted(overrides)) or "none",
        )


def _unknown_topic(name: str) -> KafkaError:
    return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{name}' does not exist.")
