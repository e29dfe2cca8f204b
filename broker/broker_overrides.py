"""The application of the stored dynamic broker configs to this broker."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from kavka.broker.security import stored_secrets
from kavka.config import dynamic
from kavka.config.conflicts import Layers, Rejected
from kavka.config.option import ConfigError
from kavka.replication.znodes import DEFAULT_ENTITY
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.override_store import OverrideStore

log = get_logger("kavka.configs")

_UNREADABLE: Final = "password.encoder.secret does not decrypt it"


class BrokerOverrides:
    """The component that applies cluster-wide and per-broker dynamic configs to this broker.

    It follows the changes in ``store``. ``revise`` adds inherited changes that are not stored yet
    to the broker's own configs.
    """

    def __init__(
        self,
        config: "BrokerConfig",
        node_id: int,
        store: "OverrideStore",
        revise: Callable[[dict[str, str]], None] = lambda stored: None,
    ) -> None:
        self._config = config
        self._node_id = node_id
        self._store = store
        self._revise = revise
        self._stored = Layers({}, {})
        self._unreadable: list[Rejected] = []
        self._secrets_are_old = False
        store.subscribe("brokers", self._changed)

    def load(self) -> None:
        """Apply what the store has already loaded, both layers at once. Raises ConfigError."""
        for name in (DEFAULT_ENTITY, str(self._node_id)):
            self._read(name, self._store.cached("brokers").get(name, {}))
        if any(self._stored) or self._unreadable:
            self._config.set_dynamic(self._stored, self._unreadable)
            self._report()

    def _changed(self, name: str, overrides: Mapping[str, str]) -> None:
        if name in (DEFAULT_ENTITY, str(self._node_id)):
            self._read(name, overrides)
            self._config.set_dynamic(self._stored, self._unreadable)

    def _read(self, name: str, overrides: Mapping[str, str]) -> None:
        if name == DEFAULT_ENTITY:
            _warn_of_ignored(overrides, self._stored.default)
            self._stored = self._stored._replace(default=overrides)
            return
        revised = dict(overrides)
        self._revise(revised)
        decrypted, self._secrets_are_old = stored_secrets.decrypt_secrets(self._config, revised)
        lost = sorted(revised.keys() - decrypted.keys())
        self._unreadable = [Rejected(True, {each: ""}, _UNREADABLE) for each in lost]
        _warn_of_ignored(decrypted, self._stored.broker)
        self._stored = self._stored._replace(broker=decrypted)

    def _report(self) -> None:
        """Log the configs that need attention. Raise ConfigError if brokers could not connect."""
        from kavka.config import closed_listeners, override_notices  # most brokers have no configs

        config = self._config
        for each in config.rejected:
            message = override_notices.describe_rejected(config, self._node_id, each)
            if any(map(config.is_for_brokers, closed_listeners.closed_by(config, each))):
                raise ConfigError(next(iter(each.values)), message)
            log.error("%s", message)
        for message in override_notices.describe_hidden(config, self._node_id):
            log.warning("%s", message)

    async def renew_secrets(self) -> None:
        """Re-encrypt stored passwords with the current ``password.encoder.secret``.

        Does nothing unless one of this broker's dynamic configs could only be decrypted with
        ``password.encoder.old.secret``. Raises StoreError.
        """
        if self._secrets_are_old:
            entity = str(self._node_id)
            stored = await self._store.read("brokers", entity)
            decrypted, _ = stored_secrets.decrypt_secrets(self._config, stored)
            # Keep values that could not be decrypted: the operator may still have their secret.
            renewed = {**stored, **stored_secrets.encrypt_secrets(self._config, decrypted)}
            await self._store.alter("brokers", entity, renewed)
            log.info("Re-encrypted secrets with password.encoder.secret broker=%s", entity)


def _warn_of_ignored(overrides: Mapping[str, str], previous: Mapping[str, str]) -> None:
    if names := dynamic.newly_ignored(overrides, previous):
        log.warning(
            "Ignored dynamic settings that are unknown or have no effect in Kavka names=%.1000s",
            ",".join(names),
        )
