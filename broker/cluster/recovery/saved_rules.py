"""The copy of a broker's dynamic access and encryption settings in its log directories.

Only a recovery reads it. Without the copy, a lost or outdated ZooKeeper would lift these rules.
"""

import asyncio
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from kavka.config.broker import BrokerConfig
from kavka.config.listener_overrides import extends, file_values
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.options import SECURITY_PREFIXES
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.stale_disks.change_counts import is_behind
from kavka.replication.znodes import DEFAULT_ENTITY
from kavka.runtime.clock import Clock
from kavka.runtime.json_input import decode_json
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.directories.meta import write_even_if_full
from kavka.storage.fs import FileSystem

log = get_logger("kavka.configs")

FILE_NAME: Final = ".kavka_rules"
_CHECK_SECONDS: Final = 10.0  # no notification announces the configs of a new topic
_CLOSE_SECONDS: Final = 1.0  # how long shutdown waits for the last write


class Rules(NamedTuple):
    """Dynamic settings as ZooKeeper holds them, so secrets are encrypted."""

    default: dict[str, str]
    broker: dict[str, str]
    encrypted_topics: list[str]


class SavedRules(NamedTuple):
    """The file's content. ``generation`` is that of the log directory when it was written."""

    generation: int
    saved_ms: int
    rules: Rules


def read_rules(directories: LogDirectories, fs: FileSystem) -> SavedRules | None:
    """Return the latest rules on the disks of the broker's last run. *Blocks*. Raises OSError.

    They may be from an earlier run, if a start has ended early or could not write them.
    """
    count = max(each.change_count for each in directories)
    found: dict[tuple[int, int], SavedRules] = {}
    for each in directories:
        if is_behind(each.change_count, count):
            continue
        with suppress(FileNotFoundError, UnicodeDecodeError, msgspec.DecodeError):
            saved = decode_json(fs.read_bytes(os.path.join(each.path, FILE_NAME)), SavedRules)
            found[each.change_count, saved.saved_ms] = saved
    return found[max(found)] if found else None


class RuleSaver:
    """The component that keeps the copy current. Create it once the new generation has begun."""

    def __init__(
        self,
        config: BrokerConfig,
        node_id: int,
        overrides: OverrideStore,
        directories: LogDirectories,
        fs: FileSystem,
        clock: Clock,
    ) -> None:
        self._config = config
        self._node_id = node_id
        self._overrides = overrides
        self._directories = directories
        self._fs = fs
        self._clock = clock
        self._failure = ""
        self._is_closing = False
        self._changed = asyncio.Event()
        self._saved: Rules | None = Rules({}, {}, [])  # a broker without rules needs no file
        with suppress(OSError):
            if any(fs.exists(os.path.join(each.path, FILE_NAME)) for each in directories.online()):
                self._saved = None
        overrides.subscribe("brokers", lambda *_: self._changed.set())
        self._task = start_restarting(self._follow)

    async def close(self) -> None:
        """Wait briefly for the last changes to be saved, and stop."""
        self._is_closing = True
        self._changed.set()
        try:
            await asyncio.wait((self._task,), timeout=_CLOSE_SECONDS)
        finally:
            self._task.cancel()

    async def _follow(self) -> None:
        while not self._is_closing:
            self._changed.clear()
            await self._save()
            with suppress(TimeoutError):
                async with asyncio.timeout(_CHECK_SECONDS):
                    await self._changed.wait()
        await self._save()

    async def _save(self) -> None:
        rules = self._current()
        if rules == self._saved:
            return
        failure = ""
        for each in self._directories.online():
            data = msgspec.json.encode(SavedRules(each.generation, self._clock.wall_ms(), rules))
            path = os.path.join(each.path, FILE_NAME)
            try:
                await asyncio.to_thread(write_even_if_full, self._fs, path, data)
            except OSError as error:
                failure = str(error)
        if failure and failure != self._failure:
            log.warning("Failed to save the access rules for a recovery, will retry: %s", failure)
        self._failure = failure
        self._saved = None if failure else rules

    def _current(self) -> Rules:
        brokers = self._overrides.cached("brokers")
        stored = brokers.get(str(self._node_id), {})
        own = _security_settings(stored)
        # Such an override may close a listener of the file. Mere public access is not saved,
        # because a recovery cannot bring back the ACLs that guard it.
        if "listeners" in stored and not extends(stored, file_values(self._config)):
            own |= {name: stored[name] for name in LISTENER_SETTINGS if name in stored}
        encrypted = [
            topic
            for topic, configs in self._overrides.cached("topics").items()
            if configs.get("encryption.enable", "").strip().lower() == "true"
        ]
        return Rules(_security_settings(brokers.get(DEFAULT_ENTITY, {})), own, sorted(encrypted))


def _security_settings(stored: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in stored.items() if name.startswith(SECURITY_PREFIXES)}
