"""The effective configs of every group on this broker (Kafka's ``GroupConfigManager``)."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kavka.config import group
from kavka.config.group import GroupConfig
from kavka.replication import znodes

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.override_store import OverrideStore


class GroupConfigs:
    """A cache of each group's effective configs.

    The cache is updated when a group's dynamic configs or the broker's defaults change.
    """

    def __init__(self, config: "BrokerConfig", store: "OverrideStore") -> None:
        self._config = config
        self._overrides = store.groups
        self._default = group.resolve({}, config)
        self._resolved: dict[str, GroupConfig] = {}  # only groups that have overrides
        store.subscribe("groups", self._overrides_changed)
        keys = (option.broker_key for option in group.GROUP_OPTIONS.values())
        config.on_change(filter(None, keys), self._defaults_changed)

    def get(self, group_id: str) -> GroupConfig:
        """Return a group's current configs. The group need not exist."""
        overrides = self._overrides.get(group_id)
        if overrides is None:
            return self._default
        resolved = self._resolved.get(group_id)
        if resolved is None:
            resolved = self._resolved[group_id] = group.resolve(overrides, self._config)
        return resolved

    def with_dead_letters(self) -> set[str]:
        """Return the ids of the groups that name a dead-letter topic."""
        return {name for name, own in self._overrides.items() if own.get(group.DEAD_LETTER_TOPIC)}

    def _overrides_changed(self, node: str, overrides: Mapping[str, str]) -> None:
        self._resolved.pop(znodes.group_id_of(node), None)

    def _defaults_changed(self, names: frozenset[str]) -> None:
        self._default = group.resolve({}, self._config)
        self._resolved.clear()
