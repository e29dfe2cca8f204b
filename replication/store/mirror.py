"""An in-memory copy of a ZooKeeper subtree, kept up to date with watches."""

import asyncio
from contextlib import suppress

from kavka.replication.store.base import (
    MetadataStore,
    NoNode,
    SessionEvent,
    Stat,
    StoreError,
    WatchEvent,
)
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.time_slicing import map_in_batches

log = get_logger("kavka.store")

Nodes = dict[str, tuple[bytes, Stat]]
"""Data and ``Stat`` by znode name."""


class StoreMirror:
    """An in-memory copy of the znodes two levels below ``root``, at ``root/FOLDER/NAME``.

    Creating the object starts loading the znodes.
    """

    def __init__(self, store: MetadataStore, root: str) -> None:
        self._store = store
        self._root = root
        self.folders: dict[str, Nodes] | None = None
        """The znodes by folder, or None until they have been loaded. Read-only for callers."""
        self._watched: set[str] = set()  # paths of the znodes whose copy is current
        self._outdated = False
        self._is_connected = True
        self._cut_off_at: float | None = None  # event loop time
        self._loading: asyncio.Task[None] | None = None
        store.on_session_event(self._on_session)
        self._reload()

    @property
    def age(self) -> float:
        """The seconds for which the copy may have missed changes, for lack of a connection."""
        if self._cut_off_at is None:
            return 0.0
        return asyncio.get_running_loop().time() - self._cut_off_at

    def _on_session(self, event: SessionEvent) -> None:
        self._is_connected = event is SessionEvent.CONNECTED
        if not self._is_connected and self._cut_off_at is None:
            self._cut_off_at = asyncio.get_running_loop().time()
        if event is SessionEvent.EXPIRED:
            self._watched.clear()
        elif event is SessionEvent.CONNECTED:
            self._reload()

    def _on_change(self, event: WatchEvent) -> None:
        self._watched.discard(event.path)
        self._reload()

    def _reload(self) -> None:
        self._outdated = True
        if self._loading is None or self._loading.done():
            self._loading = start_restarting(self._load)

    async def _load(self) -> None:
        self._outdated = True  # in case this is a restart
        while self._outdated:  # also after a failure: a new session may have begun meanwhile
            self._outdated = False
            try:
                names = await self._children(self._root)
                self.folders = {name: await self._load_folder(name) for name in names}
            except StoreError as error:  # a change or a session event triggers a retry
                self._watched.clear()  # the znodes read in this attempt were not stored
                log.debug("Failed to copy znodes: %s root=%s", error, self._root)
                continue
            except Exception:
                self._watched.clear()
                raise
            log.debug("Copied znodes root=%s", self._root)
            if self._is_connected and not self._outdated:
                self._cut_off_at = None

    async def _load_folder(self, folder: str) -> Nodes:
        """Return the znodes of one folder, reading only those that are new or have changed."""
        known = (self.folders or {}).get(folder, {})
        parent = f"{self._root}/{folder}"
        names = await self._children(parent)
        nodes = {name: known[name] for name in known if f"{parent}/{name}" in self._watched}

        async def read(name: str) -> None:
            path = f"{parent}/{name}"
            self._watched.add(path)
            try:
                nodes[name] = await self._store.get(path, self._on_change)
            except NoNode:
                self._watched.discard(path)

        await map_in_batches(read, [name for name in names if name not in nodes])
        return {name: nodes[name] for name in names if name in nodes}

    async def _children(self, path: str) -> list[str]:
        if await self._store.exists(path, self._on_change) is not None:
            with suppress(NoNode):
                return await self._store.children(path, self._on_change)
        return []
