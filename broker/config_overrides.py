"""The settings of this broker follow what the metadata store overrides of them."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kavka.loggers import get_logger
from kavka.replication.znodes import DEFAULT_ENTITY

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.override_store import OverrideStore

log = get_logger("kavka.configs")


class BrokerOverrides:
    """Puts the overrides of all brokers, and of this one, in force. Made before the store loads."""

    def __init__(self, config: "BrokerConfig", node_id: int, store: "OverrideStore") -> None:
        self._config = config
        self._node_id = node_id
        self._store = store
        self._secrets_are_old = False
        store.subscribe("brokers", self._changed)

    def _changed(self, name: str, overrides: Mapping[str, str]) -> None:
        if name == DEFAULT_ENTITY:
            self._config.set_dynamic_default(overrides)
        elif name == str(self._node_id):
            from kavka.broker.security import stored_secrets  # most brokers have no overrides

            opened, self._secrets_are_old = stored_secrets.opened(self._config, overrides)
            self._config.set_dynamic_broker(opened)

    async def renew_secrets(self) -> None:
        """Encrypt anew what ``password.encoder.old.secret`` was needed for. Raises StoreError."""
        if self._secrets_are_old:
            from kavka.broker.security import stored_secrets

            entity = str(self._node_id)
            stored = await self._store.read("brokers", entity)
            opened, _ = stored_secrets.opened(self._config, stored)
            # What could not be opened stays as it is: somebody may still know its secret.
            renewed = {**stored, **stored_secrets.sealed(self._config, opened)}
            await self._store.alter("brokers", entity, renewed)
            log.info("Secrets are encrypted with password.encoder.secret now. broker=%s", entity)
