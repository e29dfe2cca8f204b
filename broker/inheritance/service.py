"""The component that decides when a broker inherits settings."""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING

from kavka.config import allowed_users
from kavka.runtime.supervision import start_restarting

if TYPE_CHECKING:
    from kavka.broker.inheritance.planner import Inheritance
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.override_store import OverrideStore
    from kavka.replication.store.base import MetadataStore


class InheritedSettings:
    """A broker's inherited settings: call ``plan`` before it uses any, and later ``save``."""

    def __init__(
        self,
        config: "BrokerConfig",
        node_id: int,
        store: "MetadataStore",
        overrides: "OverrideStore",
    ) -> None:
        self._config = config
        self._node_id = node_id
        self._store = store
        self._overrides = overrides
        self._first_id: int | None = None
        self._unsaved: Inheritance | None = None
        self._following: asyncio.Task[None] | None = None
        self._rules_changed = asyncio.Event()

    async def plan(self, first_id: int | None, *, has_new_disk: bool) -> None:
        """Work out what the starting broker inherits. Raises StoreError and OSError."""
        self._first_id = first_id
        self._overrides.subscribe("brokers", self._on_changed)
        if any(map(str.isdecimal, self._overrides.cached("brokers"))):
            self._unsaved = self._new_revision()
            await self._unsaved.plan_start(first_id, has_new_disk=has_new_disk)

    def apply(self, stored: dict[str, str]) -> None:
        """Make the changes that are not saved yet in the broker's ``stored`` settings."""
        if self._unsaved is not None:
            self._unsaved.apply(stored)

    async def save(self) -> None:
        """Store the changes, once the broker id is this process's alone. Raises StoreError."""
        if self._unsaved is not None:
            await self._unsaved.save()
            self._unsaved = None
        if not self._config.embedded:
            if self._rules_changed.is_set():  # loading the logs can take minutes
                await self._take_rules()
            self._following = start_restarting(self._follow_rules)

    def close(self) -> None:
        """Stop following the rules of the cluster and the machine."""
        if self._following is not None:
            self._following.cancel()

    def _on_changed(self, name: str, overrides: Mapping[str, str]) -> None:
        own = self._overrides.cached("brokers").get(str(self._node_id), {})
        has_lists = any(map(allowed_users.listener_of, (*overrides, *own)))
        if has_lists or self._first_id is not None:
            self._rules_changed.set()

    async def _follow_rules(self) -> None:
        """Take the first broker's changes, and the lists of allowed users that this one missed."""
        while await self._rules_changed.wait():
            await self._take_rules()

    async def _take_rules(self) -> None:
        self._rules_changed.clear()
        revision = self._new_revision()
        try:
            await revision.plan_shared_rules(self._first_id)
            await revision.plan_users()
            await revision.save()
        except Exception:
            self._rules_changed.set()  # for the restarted task
            raise

    def _new_revision(self) -> "Inheritance":
        from kavka.broker.inheritance.planner import Inheritance  # most brokers inherit nothing

        return Inheritance(self._config, self._node_id, self._store, self._overrides)
