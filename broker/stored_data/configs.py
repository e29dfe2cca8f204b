"""The dynamic configs of brokers and groups, with an item for each setting."""

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final

from kavka.broker.config_changes import (
    AlterConfigOp,
    ConfigChange,
    ConfigResourceType,
    is_this_broker,
)
from kavka.broker.security import stored_secrets
from kavka.broker.stored_data import lockout
from kavka.broker.stored_data.items import STEP, fingerprint, kept, last_write, stored, text_of
from kavka.config.dynamic import dynamic_option, steps_before
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.options import base_name
from kavka.protocol.messages.k30018_read_stored_data import BROKERS, GROUPS, StoredItem
from kavka.protocol.messages.k30019_restore_stored_data import ItemResult
from kavka.replication.znodes import DEFAULT_ENTITY, config_path, group_id_of, group_node
from kavka.runtime.time_slicing import iterate_in_slices
from kavka.storage.encryption.keys import LOCATION

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.connection import Connection

_OF_THE_MACHINE: Final = (*LISTENER_SETTINGS, LOCATION, "ssl.key", "ssl.truststore.")
"""The beginnings of the settings for a broker's addresses, certificates and key file."""


class BrokerSettings:
    """The :class:`Kind` of the brokers' dynamic settings."""

    async def read(self, broker: "Broker") -> AsyncIterator[StoredItem]:
        for entity in await broker.override_store.read_all("brokers"):
            # In this order, an old value never gets the fingerprint of its successor.
            _, stat = await broker.store.get(config_path("brokers", entity))
            overrides = await broker.override_store.read("brokers", entity)
            if entity == str(broker.node_id):  # each broker has its own password.encoder.secret
                readable, _ = await asyncio.to_thread(
                    stored_secrets.decrypt_secrets, broker.config, overrides
                )
            else:
                readable = {k: v for k, v in overrides.items() if not stored_secrets.is_secret(k)}
            for key, as_stored in overrides.items():
                item = StoredItem(kind=BROKERS, name=entity.removeprefix(DEFAULT_ENTITY), key=key)
                if key in readable:
                    item.value = readable[key].encode()
                if self.is_secret(item):
                    is_encrypted = stored_secrets.is_secret(key)
                    version = as_stored if is_encrypted else last_write(stat)
                    item.fingerprint = fingerprint(BROKERS, entity, key, version)
                yield item

    def is_secret(self, item: StoredItem) -> bool:
        is_unknown = dynamic_option(item.key) is None  # it may be a plugin's password
        return is_unknown or stored_secrets.is_secret(item.key)

    async def add(self, broker: "Broker", client: "Connection", item: StoredItem) -> ItemResult:
        config, key, value = broker.config, item.key, text_of(item)
        per_broker = is_this_broker(item.name, broker.node_id)
        present = (config.dynamic_broker if per_broker else config.dynamic_default).get(key)
        if present == value:
            return stored()
        if present is not None or (base_name(key) or key).startswith(_OF_THE_MACHINE):
            return kept(f"setting {key}")

        async def set_to(text: str) -> None:
            change = ConfigChange(key, AlterConfigOp.SET, text)
            await broker.config_admin.change(
                ConfigResourceType.BROKER, item.name, [change], validate_only=False
            )

        for step in steps_before(config, key, value):
            await set_to(step)
        safe = await lockout.admitting(broker.config, client, key, value, per_broker=per_broker)
        await set_to(safe)
        return stored() if safe == value else kept(f"admission of {client.principal} in {key}")


class GroupConfigs:
    """The :class:`Kind` of the groups' configs."""

    async def read(self, broker: "Broker") -> AsyncIterator[StoredItem]:
        nodes = await broker.override_store.read_all("groups")
        async for node in iterate_in_slices(nodes, STEP):
            for key, value in nodes[node].items():
                yield StoredItem(kind=GROUPS, name=group_id_of(node), key=key, value=value.encode())

    def is_secret(self, item: StoredItem) -> bool:
        return False

    async def add(self, broker: "Broker", client: "Connection", item: StoredItem) -> ItemResult:
        value = text_of(item)
        present = (await broker.override_store.read("groups", group_node(item.name))).get(item.key)
        if present is None:
            change = ConfigChange(item.key, AlterConfigOp.SET, value)
            await broker.config_admin.change(
                ConfigResourceType.GROUP, item.name, [change], validate_only=False
            )
        elif present != value:
            return kept(f"config {item.key} of group {item.name}")
        return stored()
