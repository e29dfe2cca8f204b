"""Loading and rotation of the broker's keys for encryption at rest.

Each log directory's ``meta.properties`` lists the keys that its records may need. A key is listed
before it is first used, so startup can detect a missing key without reading any log. Only if a
listed key is no longer configured are all segments scanned, to check whether it is still needed.
"""

import asyncio
import random
from collections.abc import Callable, Container
from functools import partial
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged
from kavka.storage.directories.key_audit import KeyAudit
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.directories.meta import LogDirectoryError
from kavka.storage.encryption.keys import COMMAND, LOCATION, Key, Keyring
from kavka.storage.fs import FileSystem, is_transient

log = get_logger("kavka.storage.encryption")

ENABLE: Final = "log.encryption.enable"


class KeyManager:
    """Owner of the broker's keyring. Call it only from the event loop.

    Like TLS certificates, keys are reloaded whenever a dynamic broker setting is written, even with
    an unchanged value.
    """

    def __init__(
        self,
        config: BrokerConfig,
        directories: LogDirectories,
        fs: FileSystem,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """Create the key manager, without loading any keys.

        In production, ``rng`` must be cryptographically secure, like ``random.SystemRandom``.
        """
        self.keys = Keyring(random_bytes=rng.randbytes)
        self.audit = KeyAudit(config, directories, fs, clock)
        self.on_rotated: list[Callable[[], None]] = []
        """Callbacks that are called after new keys have been loaded."""
        self._config = config
        self._directories = directories
        self._fs = fs
        self._clock = clock
        self._loaded_ids: list[bytes] = []  # ids of the keys that were last loaded
        self._loop: asyncio.AbstractEventLoop | None = None
        self._reloading: asyncio.Task[None] | None = None
        self._again = False
        self._stopped = False

    async def open(self) -> None:
        """Load the encryption keys, and check that they include every key that stored records need.

        Raises ConfigError if the keys cannot be loaded, and LogDirectoryError if a needed key is
        missing.
        """
        self._loop = asyncio.get_running_loop()
        noted = any(map(_listed_key_ids, self._directories.online()))
        if noted or self._config.get_bool(ENABLE) or _is_set(self._config):
            keys = await self._loop.run_in_executor(None, self._load, self._config)
            await self._in_each_directory(partial(self._check, keys))
            if not keys and self._config.get_bool(ENABLE):
                raise needs_a_key()
            self._add_to_keyring(keys)
        self._config.on_replaced(self._reload)

    async def prepare(
        self, config: BrokerConfig, *, validate_only: bool, named: Container[str] = ()
    ) -> None:
        """Check that the encryption keys can be loaded under a new dynamic broker ``config``.

        This is called before the config is stored. If the broker has no keys yet, the loaded keys
        are also put into use right away, so that they are ready for the first encrypted record.
        ``validate_only`` skips that activation. ``named`` lists the settings being set. Raises
        ConfigError.
        """
        if not _is_set(config):
            if config.get_bool(ENABLE):
                raise needs_a_key()
        elif LOCATION in config.dynamic_broker:
            is_moved = config.get_optional_str(LOCATION) != self._config.get_optional_str(LOCATION)
            # Setting the location is how a key is rotated, which must not seem to succeed.
            load = partial(self._load, config, is_strict=is_moved or LOCATION in named)
            keys = await asyncio.get_running_loop().run_in_executor(None, load)
            if not validate_only and not len(self.keys):
                try:
                    await self._activate(keys)
                except OSError as error:
                    raise ConfigError(
                        LOCATION, f"Cannot write the key id to meta.properties: {error}"
                    ) from None

    async def stop(self) -> None:
        """Stop reloading keys, and wait for a reload in progress."""
        self._stopped = True
        while self._reloading is not None:
            await asyncio.wait((self._reloading,))

    def _load(self, config: BrokerConfig, *, is_strict: bool = False) -> list[Key]:
        """Load the configured keys, and sync their file. *Blocks.* Raises ConfigError.

        A line with a second key is an error if ``is_strict``, and otherwise a warning.
        """
        from kavka.storage.encryption.source import load, source_of  # most brokers have no keys

        source = source_of(config)
        if source is None:
            return []
        keys = load(source, None if is_strict else partial(log.warning, "%s"))
        if source.name == LOCATION:  # after the read, so that the sync covers all of these keys
            self._sync_file(source.value, keys)
        return keys

    def _sync_file(self, path: str, keys: list[Key]) -> None:
        """Raise ConfigError if a power loss may take a key that no record needs yet. *Blocks.*

        Rejecting a key that is already in use would save nothing, and keep its records unreadable.
        """
        from kavka.storage.external_files import KEY_FILE_ADVICE, sync_key_file

        directories = [*self._directories.online()]
        in_use = {key_id for each in directories for key_id in _listed_key_ids(each)}
        is_new = keys[-1].id.hex() not in in_use
        if sync_key_file(self._fs, path, [each.path for each in directories], has_new_key=is_new):
            return
        if is_new:
            raise ConfigError(LOCATION, f"Cannot use the new key in {path}: {KEY_FILE_ADVICE}")
        log.error("The encryption keys are at risk: %s file=%s", KEY_FILE_ADVICE, path)

    async def _in_each_directory(self, work: Callable[[LogDirectory], None]) -> None:
        """Run ``work`` for each online directory, in a thread.

        A transient OSError is raised. Any other OSError takes the directory offline.
        """
        for directory in self._directories.online():
            try:
                await asyncio.get_running_loop().run_in_executor(None, work, directory)
            except OSError as error:
                if is_transient(error):
                    raise
                self._directories.failed(directory, error)

    def _check(self, keys: list[Key], directory: LogDirectory) -> None:
        """Check that ``keys`` include every key that a log directory's records need.

        Also updates the key ids in the directory's ``meta.properties``. *Blocks.* Raises
        LogDirectoryError and OSError.
        """
        given = [key.id.hex() for key in keys]
        needed = [each for each in _listed_key_ids(directory) if each in given]
        if len(needed) < len(_listed_key_ids(directory)):
            from kavka.storage.directories.key_use import describe_missing

            if missing := describe_missing(self._fs, [directory.path], given):
                raise LogDirectoryError(missing[0])
        self._store_key_ids(directory, [*needed, *given[-1:]])

    def _add_to_keyring(self, keys: list[Key]) -> None:
        self._loaded_ids = [key.id for key in keys]
        self.keys.add(keys)
        ids = [key_id.hex() for key_id in self._loaded_ids]
        self.audit.on_loaded(ids)
        log.info("Encryption keys loaded keys=%s newest=%s", ",".join(ids), "".join(ids[-1:]))

    def _store_key_ids(self, directory: LogDirectory, key_ids: list[str]) -> None:
        directory.store_key_ids(dict.fromkeys(key_ids), self._clock.wall_ms())

    # -- key rotation -------------------------------------------------------------------------

    def _reload(self) -> None:
        """Reload the keys in the background."""
        if self._stopped or not _is_set(self._config):
            return
        if self._reloading is not None:
            self._again = True
            return
        assert self._loop is not None
        self._reloading = start_logged(self._load_changed(), self._loop)

    async def _load_changed(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            keys = await loop.run_in_executor(None, self._load, self._config)
            if [key.id for key in keys] != self._loaded_ids:
                await self._activate(keys)
            self.audit.on_loaded([key.id.hex() for key in keys])
        except (ConfigError, OSError) as error:
            if isinstance(error, ConfigError):
                self.audit.on_load_failed(error)
            log.error("Encryption key reload failed, keeping the previous keys: %s", error)
        finally:
            self._reloading = None
            if self._again:
                self._again = False
                self._reload()

    async def _activate(self, keys: list[Key]) -> None:
        """Start using new keys. Raises OSError if the disk is too full to record their ids."""
        newest = keys[-1].id.hex()
        await self._in_each_directory(
            lambda each: self._store_key_ids(each, [*_listed_key_ids(each), newest])
        )
        self._add_to_keyring(keys)
        for callback in self.on_rotated:
            callback()
        if len(self._loaded_ids) < len(self.keys):
            await self.audit.check()


def _is_set(config: BrokerConfig) -> bool:
    return any(config.get_optional_str(name) for name in (LOCATION, COMMAND))


def needs_a_key() -> ConfigError:
    """Return the error for a configuration that enables encryption without a key."""
    return ConfigError(ENABLE, f"{ENABLE} needs a key: set {LOCATION}", (LOCATION,))


def _listed_key_ids(directory: LogDirectory) -> tuple[str, ...]:
    return () if directory.meta is None else directory.meta.key_ids
