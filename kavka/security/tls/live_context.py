"""TLS contexts that are rebuilt when their settings or store files change."""

import os
import ssl
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config.limits import KEY_STORE_BYTES_MAX
from kavka.config.option import ConfigError
from kavka.runtime.loggers import get_logger
from kavka.security.tls import der, pem, renewal
from kavka.security.tls.context import (
    LoadedContext,
    Options,
    client_context,
    options_of,
    store_files,
)
from kavka.security.tls.entries import KeyStoreError
from kavka.security.tls.signatures import why_weak

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig

log = get_logger("kavka.tls")

_RETRY_POLLS: Final = 10  # between attempts to load files that failed and have not changed

type _FileVersions = tuple[tuple[int, int, int], ...]


class Snapshot(NamedTuple):
    """A loaded context, with the options and file versions that it was built from."""

    options: Options
    versions: _FileVersions
    loaded: LoadedContext


class LiveContext:
    """A context that can be rebuilt when its settings or store files change."""

    def __init__(self, config: "BrokerConfig", listener: str) -> None:
        """Load the stores. *Blocks*. Raises ConfigError."""
        self.listener = listener
        self.config = config
        self.files: tuple[str, ...] = ()
        """The locations of the stores in use."""
        self._polled: tuple[Options, _FileVersions] | None = None
        self._equal_polls = 0
        self.use(self.load(self.options(config)))

    @property
    def context(self) -> ssl.SSLContext:
        """The context for new connections."""
        return self._current.loaded.context

    @property
    def loaded(self) -> LoadedContext:
        """The context in use, with its certificates."""
        return self._current.loaded

    @property
    def versions(self) -> _FileVersions:
        """The versions of the files in use."""
        return self._current.versions

    @property
    def falls_back(self) -> bool:
        """Whether a store from the configuration file stands in for an upload."""
        options = self._current.options
        return options.static_key_store in self.files or options.static_trust_store in self.files

    def options(self, config: "BrokerConfig") -> Options:
        """Return this listener's TLS options in ``config``."""
        return options_of(config, self.listener)

    def uses(self, options: Options) -> bool:
        """Return whether the context in use was built from ``options``."""
        return options == self._current.options

    def changed(self, options: Options) -> bool:
        """Return whether the options or the store files changed since loading. *Blocks*."""
        return self._source(options) != self._current[:2]

    def load(self, options: Options) -> Snapshot:
        """Build a new TLS context from ``options``, without using it for connections yet.

        Pass the result to :meth:`use` to activate the context. *Blocks*. Raises ConfigError.
        """
        options, versions = self._source(options)
        try:
            return Snapshot(options, versions, self._build(options))
        except ConfigError as error:
            message = f"Listener {self.listener}: {error.message}"
            raise ConfigError(error.name, message) from None

    def poll(self, options: Options) -> Snapshot | None:
        """Load store files that were renewed, or return None if there are none yet.

        Nobody has announced that the renewal is complete, so the files must be the same at two
        polls, and be fit to replace those in use. *Blocks*. Raises ConfigError.
        """
        source = self._source(options)
        self._equal_polls = self._equal_polls + 1 if source == self._polled else 0
        self._polled = source
        expires = self.loaded.expires
        is_urgent = expires is not None and expires <= datetime.now(UTC) and self._equal_polls
        if source == self._current[:2] or not (is_urgent or self._equal_polls % _RETRY_POLLS == 1):
            return None
        snapshot = self.load_renewal(options)
        return snapshot if self._source(options) == source else None

    def load_replacement(self, options: Options) -> Snapshot:
        """Load as :meth:`load` does, but reject new certificates that have a weak signature."""
        snapshot = self.load(options)
        new = [each for each in snapshot.loaded.chains if each not in self.loaded.chains]
        if reason := why_weak(new):
            raise ConfigError("ssl.keystore.location", f"Listener {self.listener}: {reason}")
        return snapshot

    def load_renewal(self, options: Options) -> Snapshot:
        """Load a replacement, and also reject files that would fail where those in use work."""
        snapshot = self.load_replacement(options)
        if reason := self.why_unfit(snapshot):
            raise ConfigError("", f"Listener {self.listener}: {reason}")
        return snapshot

    def with_present_keys(self, snapshot: Snapshot) -> Snapshot | None:
        """Return ``snapshot`` with the keys in use, or None if that is unfit. *Blocks*."""
        loaded = self._build(snapshot.options._replace(loaded_keys=self.loaded.keys))
        if renewal.why_unfit(self.config, self.listener, self.loaded, loaded):
            return None
        return Snapshot(snapshot.options, self.versions, loaded)  # polling still sees a renewal

    def use(self, snapshot: Snapshot) -> None:
        """Use ``snapshot`` for new connections."""
        self._current = snapshot
        self.files = snapshot.options.files
        if reason := why_weak(snapshot.loaded.chains):
            log.warning("Using the key store, although %s listener=%s", reason, self.listener)

    def _build(self, options: Options) -> LoadedContext:
        raise NotImplementedError

    def why_unfit(self, snapshot: Snapshot) -> str | None:
        """Return why renewed files must not replace those in use, or None. *Blocks*."""
        if snapshot.versions == self.versions and snapshot.loaded.keys == self.loaded.keys:
            return None  # only other settings differ
        for path in store_files(*snapshot.options.files):
            data = _content(path)
            if data.rfind(b"-----BEGIN ") > data.rfind(b"-----END "):
                return f"{path} ends within a PEM block"
        return renewal.why_unfit(self.config, self.listener, self.loaded, snapshot.loaded)

    def _source(self, options: Options) -> tuple[Options, _FileVersions]:
        """Return the options to load, and the versions of their files.

        An upload that is missing or has expired gives way to the store in the configuration file.
        Nobody could connect to replace the upload otherwise. Its setting stays, because the file
        may be on a disk that comes back.
        """
        keys, trust = options.key_store, options.trust_store
        if keys and options.static_key_store and (self._is_lost(keys) or _has_expired(keys)):
            options = options._replace(key_store=options.static_key_store)
        if trust and options.static_trust_store and self._is_lost(trust):
            options = options._replace(trust_store=options.static_trust_store)
        return options, _file_versions(options)

    def _is_lost(self, path: str) -> bool:
        return path not in self.files and not os.path.exists(path)  # noqa: PTH110 - never raises


class ClientContext(LiveContext):
    """The TLS context with which this broker connects to a given listener on other brokers."""

    def _build(self, options: Options) -> LoadedContext:
        return client_context(options)


class ZooKeeperContext(ClientContext):
    """The TLS context with which this broker connects to ZooKeeper."""

    def __init__(self, config: "BrokerConfig") -> None:
        super().__init__(config, renewal.ZOOKEEPER)

    def options(self, config: "BrokerConfig") -> Options:
        get = config.get_optional_str
        password = get("zookeeper.ssl.keystore.password")
        return Options(
            key_store=get("zookeeper.ssl.keystore.location"),
            key_store_password=password,
            key_password=password,
            key_text=None,
            chain_text=None,
            trust_store=get("zookeeper.ssl.truststore.location"),
            trust_store_password=get("zookeeper.ssl.truststore.password"),
            trust_text=None,
            client_auth="none",
            versions=tuple(config.get_list("zookeeper.ssl.enabled.protocols")),
            suites=tuple(config.get_list("zookeeper.ssl.cipher.suites")),
            check_host_name=bool(get("zookeeper.ssl.endpoint.identification.algorithm")),
            strict=False,
        )


def _has_expired(upload: str) -> bool:
    with suppress(KeyStoreError, ValueError):  # loading reports these
        return der.not_after(pem.read_certificates(_content(upload))[0]) <= datetime.now(UTC)
    return False


def _content(path: str) -> bytes:
    with suppress(OSError), open(path, "rb") as file:
        return file.read(KEY_STORE_BYTES_MAX)
    return b""


def _file_versions(options: Options) -> _FileVersions:
    """Return the modification time, size and inode of each store file."""
    versions = []
    for path in store_files(*options.files):
        try:
            status = Path(path).stat()
        except OSError:
            versions.append((0, 0, 0))
        else:
            versions.append((status.st_mtime_ns, status.st_size, status.st_ino))
    return tuple(versions)
