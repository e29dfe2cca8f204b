"""The check that a running broker would find the encryption keys that its next start needs."""

import asyncio
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.fs import FileSystem

log = get_logger("kavka.storage.encryption")

_WAIT_SECONDS: Final = 0.5
_RESCAN_SECONDS: Final = 120.0


class KeyAudit:
    """The comparison of the configured keys with those in use. The event loop owns it."""

    def __init__(
        self, config: BrokerConfig, directories: LogDirectories, fs: FileSystem, clock: Clock
    ) -> None:
        self.problems: list[str] = []
        """Why the next start would fail, according to the last check."""
        self._config = config
        self._directories = directories
        self._fs = fs
        self._clock = clock
        self._loaded: list[str] = []  # key ids; the last encrypts new records
        self._load_failure = ""
        self._scanned_for: list[str] | None = None  # the configured key ids at the last scan
        self._scanned_at = 0.0
        self._missing: list[str] = []  # the result of the last scan
        self._checking: asyncio.Task[None] | None = None

    def on_loaded(self, key_ids: list[str]) -> None:
        """Note the keys that the key file or command has just supplied."""
        if key_ids != self._loaded:
            self._scanned_for = None
        self._loaded = key_ids
        self._load_failure = ""

    def on_load_failed(self, error: ConfigError) -> None:
        """Note that the key file or command has supplied no keys."""
        self._load_failure = error.message

    async def refresh(self) -> None:
        """Update :attr:`problems`. A slow check continues in the background."""
        if not self._loaded:
            return
        if self._checking is None or self._checking.done():
            self._checking = start_logged(self.check())
        await asyncio.wait((self._checking,), timeout=_WAIT_SECONDS)

    async def check(self) -> None:
        """Update :attr:`problems`, and log them when they begin."""
        try:
            found = await self._missing_from(await asyncio.to_thread(self._configured))
        except ConfigError as error:
            found = [error.message]
        except OSError:  # such as a partition that is being deleted; the next check decides
            return
        if not self.problems:
            for each in found:
                log.error("%s", each)
        self.problems = found

    def _configured(self) -> list[str]:
        """Return the ids of the keys that a start would load. *Blocks.* Raises ConfigError."""
        from kavka.storage.encryption.source import is_repeatable, load, source_of

        source = source_of(self._config)
        if source is None:
            return []
        if is_repeatable(source):
            self._fs.require_spare_descriptors()  # or the file would seem unreadable
            return [key.id.hex() for key in load(source)]
        if self._load_failure:
            raise ConfigError(source.name, self._load_failure)
        return self._loaded

    async def _missing_from(self, given: list[str]) -> list[str]:
        """Describe the needed keys that are not ``given``. Raises OSError."""
        from kavka.storage.directories.key_use import describe_missing

        paths = [
            each.path
            for each in self._directories.online()
            if each.meta is not None and not set(each.meta.key_ids) <= set(given)
        ]
        # Retention can end the need for a key, and an append can begin it.
        may_have_changed = bool(self._missing) or self._loaded[-1] not in given
        is_old = self._clock.monotonic() - self._scanned_at > _RESCAN_SECONDS
        if given != self._scanned_for or (may_have_changed and is_old):
            self._missing = await asyncio.to_thread(describe_missing, self._fs, paths, given)
            self._scanned_for = given
            self._scanned_at = self._clock.monotonic()
        return self._missing
