"""The changes that a broker makes to its own dynamic settings, so that the cluster's rules hold.

Whatever a broker inherits becomes an ordinary override of that broker. Programs therefore read and
change it as before, and an earlier release enforces it after a rollback.
"""

import asyncio
from collections.abc import Mapping

from kavka.broker.inheritance import listener_base, machine, shared_rules, users
from kavka.config import allowed_users, listener_overrides
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.volumes import is_uploaded, main_directory
from kavka.replication import znodes
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.store.base import MetadataStore
from kavka.replication.stored_metadata import read_topic_nodes
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.configs")


class Inheritance:
    """One revision of a broker's stored settings. Plan it, and then ``save`` it.

    The methods raise StoreError. Planning writes nothing to the store, because another process
    with the same broker id may be running.
    """

    def __init__(
        self, config: BrokerConfig, node_id: int, store: MetadataStore, overrides: OverrideStore
    ) -> None:
        self._config = config
        self._node_id = node_id
        self._store = store
        self._overrides = overrides
        cached = overrides.cached("brokers")
        self._stored = {int(name): each for name, each in cached.items() if name.isdecimal()}
        self._before = self._stored.pop(node_id, {})
        self._own = dict(self._before)
        self._base_before: dict[str, str] | None = None
        self._base: dict[str, str] | None = None
        self._taken_lists: dict[str, users.ClusterList] = {}
        self._shared_before: dict[str, str] = {}
        self._shared: dict[str, str] = {}

    async def plan_start(self, first_id: int | None, *, has_new_disk: bool) -> None:
        """Plan the changes of a starting broker. ``first_id`` is set for a further broker."""
        self._base_before = await listener_base.read(self._store, self._node_id)
        self._base = self._base_before
        is_new = not self._config.embedded and await self._is_new(has_new_disk)
        if is_new and first_id is not None:
            await self._take_from_machine(first_id)
        await self.plan_shared_rules(first_id)
        self._follow_file()
        if not self._config.embedded:
            await self.plan_users(is_new=is_new)

    async def plan_shared_rules(self, first_id: int | None) -> None:
        """Plan the changes of the access rules that a further broker shares with ``first_id``."""
        if first_id is None:
            return
        first = self._stored.get(first_id, {})
        self._shared_before = await shared_rules.read(self._store, self._node_id)
        self._own, self._shared = await asyncio.to_thread(
            shared_rules.follow, self._config, self._own, first, self._shared_before
        )

    async def plan_users(self, *, is_new: bool = False) -> None:
        """Plan the lists of allowed users of a new broker, or of one that has missed a change."""
        for listener in users.restricted_listeners([self._own, *self._stored.values()]):
            name = allowed_users.setting_of(listener)
            if values := await self._lists_to_obey(listener, is_new):
                value = await asyncio.to_thread(users.combine, self._config, listener, values)
                self._own.pop(name, None)
                if value is not None:
                    self._own[name] = value

    def apply(self, stored: dict[str, str]) -> None:
        """Make the planned changes in ``stored``, except to settings that were set meanwhile."""
        for name in self._changed_names():
            if stored.get(name) != self._before.get(name):
                continue
            if name in self._own:
                stored[name] = self._own[name]
            else:
                del stored[name]

    async def save(self) -> None:
        """Store the changes. The records of them come last, so an interruption loses none."""
        if names := self._changed_names():
            await self._overrides.update("brokers", str(self._node_id), self.apply)
            log.info(
                "Updated this broker's dynamic settings from its cluster, machine or file names=%s",
                ",".join(names),
            )
        if self._base != self._base_before:
            await listener_base.write(self._store, self._node_id, self._base)
        if self._shared != self._shared_before:
            await self._save_shared_rules()
        for listener, taken in self._taken_lists.items():
            await users.note_copy(self._store, listener, taken, self._node_id)

    async def _save_shared_rules(self) -> None:
        stored = await self._overrides.read("brokers", str(self._node_id))
        # A concurrent write may only have encrypted a value again. The next revision decides.
        undecided = {
            name: value
            for name, value in self._shared_before.items()
            if stored.get(name) != self._own.get(name)
        }
        await shared_rules.write(self._store, self._node_id, self._shared | undecided)

    def _changed_names(self) -> list[str]:
        return sorted({name for name, _ in self._own.items() ^ self._before.items()})

    # -- the cluster --------------------------------------------------------------------------

    async def _is_new(self, has_new_disk: bool) -> bool:
        """Return whether the broker joins for the first time, or after it was retired."""
        is_known = await self._store.exists(znodes.known_broker_path(self._node_id)) is not None
        if is_known and not has_new_disk:
            return False
        return self._node_id not in await self._replica_holders()

    async def _replica_holders(self) -> set[int]:
        topics = filter(None, (await read_topic_nodes(self._store)).values())
        return {node for topic in topics for each in topic.partitions.values() for node in each}

    async def _running(self) -> set[int]:
        return set(map(int, filter(str.isdecimal, await self._store.children(znodes.BROKER_IDS))))

    async def _other_brokers(self) -> dict[int, Mapping[str, str]]:
        """Return the settings of the brokers that run or have replicas, or else all stored ones.

        The settings of any other broker may be outdated, because changes do not wait for it.
        """
        ids = {*await self._running(), *await self._replica_holders()} - {self._node_id}
        return {node: self._stored.get(node, {}) for node in sorted(ids)} or self._stored

    async def _lists_to_obey(self, listener: str, is_new: bool) -> list[str | None]:
        """Return the lists that a user must be on, or nothing if the broker's setting stays."""
        of_cluster = await users.read_list(self._store, listener)
        has_missed = of_cluster is not None and self._node_id not in of_cluster.brokers
        if not is_new and not has_missed:
            return []
        name = allowed_users.setting_of(listener)
        own: list[str | None] = [self._own[name]] if name in self._own else []
        others = await self._other_brokers()
        of_others = [each.get(name) for each in others.values()]
        if of_cluster is None:
            return [*of_others, *own]
        was_absent = has_missed and self._node_id in of_cluster.absent
        is_current = of_cluster.is_current(listener, others)
        if not is_current and not was_absent:
            return [*of_others, *own] if is_new else []

        self._taken_lists[listener] = of_cluster
        lists = [of_cluster.principals]
        is_own_outdated = was_absent or (is_new and has_missed)  # otherwise it may be deliberate
        if not is_own_outdated:
            lists += own
        # A script cannot change the copy of a broker that is down, so that copy proves less.
        witnesses = (await self._running()).intersection(others, of_cluster.brokers) or others
        if not of_cluster.is_current(listener, {node: others[node] for node in witnesses}):
            lists += of_others
        return lists

    # -- the machine and the file -------------------------------------------------------------

    async def _take_from_machine(self, first_id: int) -> None:
        first = self._stored.get(first_id, {})
        offset = self._node_id - first_id
        for name, value in self._before.items():  # left from before the broker was retired
            if name in LISTENER_SETTINGS or is_uploaded(value):
                del self._own[name]
        directory = main_directory(self._config.log_dirs)
        self._own |= await asyncio.to_thread(machine.security_settings, first, directory)
        others = await self._other_brokers()
        shifted = machine.shift_listeners(first, offset)
        self._own |= machine.without_unusable(shifted, others.values())
        base = await listener_base.read(self._store, first_id)
        self._base = None if base is None else machine.shift_listeners(base, offset)

    def _follow_file(self) -> None:
        file = listener_overrides.file_values(self._config)
        if self._base is None:
            return
        if self._base != file and listener_overrides.extends(self._own, self._base):
            self._own |= listener_overrides.rebase(self._own, self._base, file)
        self._base = file if listener_overrides.extends(self._own, file) else None
