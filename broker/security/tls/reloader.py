"""Owns a broker's TLS contexts and reloads their certificates while it runs (KIP-226)."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from threading import Lock
from typing import TYPE_CHECKING, Final

from kavka.config.dynamic import undo_command, with_undo_advice
from kavka.config.listeners import MANAGEMENT, Endpoint
from kavka.config.option import ConfigError
from kavka.config.volumes import main_directory
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged, start_restarting
from kavka.security.tls import TLS_POLL_SECONDS, console_has_own_key

if TYPE_CHECKING:
    from kavka.broker.security.tls.settings import TlsSettings
    from kavka.config.broker import BrokerConfig
    from kavka.runtime.clock import Clock
    from kavka.security.tls.context import Options
    from kavka.security.tls.expiry import Validity
    from kavka.security.tls.live_context import ClientContext, LiveContext, Snapshot
    from kavka.security.tls.staging import Staging

log = get_logger("kavka.tls")

_ZOOKEEPER_TLS: Final = "zookeeper.ssl.client.enable"
_KEYS: Final = ("ssl.keystore.location", "ssl.keystore.key", "ssl.keystore.certificate.chain")
_STORES: Final = (*_KEYS, "ssl.truststore.location", "ssl.truststore.certificates")
_CONSOLE: Final = Endpoint(MANAGEMENT, "SASL_SSL", "", 0)  # it asks for no client certificate


class TlsReloader:
    """The TLS contexts of all listeners and inter-broker connections.

    The store files are polled for renewals. If they are unfit or cannot be loaded, the previous
    context stays in use. Setting a store explicitly, even to the same location, loads it at once,
    with only a warning if it is unfit.

    The ``ssl`` module and the store readers are imported only when a listener needs them.
    """

    def __init__(
        self, config: "BrokerConfig", loop: asyncio.AbstractEventLoop, clock: "Clock"
    ) -> None:
        self._config = config
        self._loop = loop
        self._clock = clock
        self._settings: dict[str, TlsSettings] = {}
        self._clients: dict[str, ClientContext] = {}
        self._staging: Staging | None = None
        self._staging_lock = Lock()  # staging() is called from threads
        self._reloading: asyncio.Task[None] | None = None
        self._reload_again = False
        self._polling: asyncio.Task[None] | None = None
        # Copies of the contexts of the console and the ZooKeeper client, to report on them.
        self._mirrors: list[LiveContext] | None = None
        self._failures: dict[LiveContext, str] = {}  # why the configured stores are not in use
        self._stopped = False
        self.on_reloaded: Callable[[], None] = lambda: None
        self.on_overridden: Callable[[], None] = lambda: None
        self.is_serving = False  # until then, stored settings replace nothing that clients rely on
        self._explicit: set[str] = set()  # the stores that were set since the last reload
        config.on_change(_STORES, self._explicit.update)
        config.on_replaced(self.reload)

    async def prepare(
        self, config: "BrokerConfig", opened: Collection[str] = (), named: Collection[str] = ()
    ) -> None:
        """Load the TLS contexts of the new listeners in ``config``, in a thread.

        ``opened`` names the listeners that are already running. Their new settings are only
        validated here, and :meth:`reload` applies the settings later. A running listener whose
        settings are not being changed is skipped, so that a broken key store of that listener
        cannot make an unrelated config change fail. ``named`` lists the settings that the request
        sets, even to the same value. Raises ConfigError.
        """
        if config.get_bool(_ZOOKEEPER_TLS):
            self._start_polling()
        differing = config.dynamic_broker.items() ^ self._config.dynamic_broker.items()
        named = {*named, *dict(differing)}
        endpoints = {e.name: e for e in config.listeners if e.protocol.endswith("SSL")}
        for name, endpoint in endpoints.items():
            settings = self._settings.get(name)
            if name not in opened or settings is None:
                self._register(await self._loop.run_in_executor(None, _load, config, endpoint))
                continue
            options = settings.options(config)
            is_explicit = _sets_store(named, name)
            if not is_explicit and options == settings.options(self._config):
                continue
            options = _without_fallback_for_new(options, settings.options(self._config))
            if await self._loop.run_in_executor(None, settings.changed, options):
                load_as_set = partial(self._load_as_set, settings)
                load = load_as_set if is_explicit else settings.load_renewal
                await self._loop.run_in_executor(None, load, options)
        for name in [*self._settings]:
            if name not in endpoints and name not in opened:
                self._failures.pop(self._settings.pop(name), None)

    def settings(self, endpoint: "Endpoint") -> "TlsSettings":
        """Return a listener's TLS settings. Raises ConfigError.

        *Blocks* to load the stores, unless :meth:`prepare` has already loaded them.
        """
        found = self._settings.get(endpoint.name)
        if found is None:
            found = _load(self._config, endpoint)
            self._register(found)
        return found

    def client(self, listener: str) -> "ClientContext":
        """Return the context for connections to ``listener`` on other brokers.

        *Blocks*. Raises ConfigError.
        """
        from kavka.security.tls.live_context import ClientContext

        found = self._clients.get(listener)
        if found is None:
            found = ClientContext(self._config, listener)
            options = self._settings.get(listener, found).options(self._config)
            # The upload may have removed a CA, whose certificates could then act as brokers again.
            if options.client_auth != "none" and options.static_trust_store in found.files:
                raise ConfigError(
                    "ssl.truststore.location",
                    f"Listener {listener}: the uploaded ssl.truststore.location="
                    f"{options.trust_store} does not exist. Check that "
                    f"{options.static_trust_store} has only CAs that you still trust",
                )
            self._clients[listener] = found
        return found

    def staging(self) -> "Staging":
        """Return the directory object that saves uploaded key and trust stores.

        *Blocks* on the first call.
        """
        with self._staging_lock:
            if self._staging is None:
                from kavka.security.tls.staging import Staging

                self._staging = Staging(main_directory(self._config.log_dirs))
            return self._staging

    def in_use(self) -> "list[TlsSettings]":
        """Return the TLS settings of the configured listeners."""
        names = (each.name for each in self._config.listeners)
        return [self._settings[name] for name in names if name in self._settings]

    def first_to_expire(self) -> "dict[str, Validity]":
        """Return by listener the first certificate to expire of those that handshakes need."""
        return {
            each.listener: each.loaded.required[0]
            for each in self._served()
            if each.loaded.required
        }

    def problems(self) -> list[str]:
        """Return a message for each listener that does not use the stores that are set for it."""
        contexts = (*self._served(), *self._clients.values())
        found = (self._failures.get(each) or self._fallback_notice(each) for each in contexts)
        return list(dict.fromkeys(filter(None, found)))

    def reload(self, named: Collection[str] = ()) -> None:
        """Start a background reload of the contexts whose settings or files changed.

        ``named`` lists the settings that a request has just set, even to the same value.
        """
        if self._stopped or not (self._settings or self._clients):
            self._explicit.clear()
            return
        self._explicit.update(named)
        if self._reloading is not None:
            self._reload_again = True
            return
        self._reloading = start_logged(self._reload(), self._loop)

    async def settled(self) -> None:
        """Wait until no reload is running or pending."""
        while self._reloading is not None:
            await asyncio.wait((self._reloading,))

    async def stop(self) -> None:
        """Disable reloading and wait for the current reload."""
        self._stopped = True
        if self._polling is not None:
            self._polling.cancel()
            await asyncio.wait((self._polling,))
        await self.settled()

    async def _reload(self) -> None:
        try:
            for live in (*self._settings.values(), *self._clients.values()):
                is_current = live.uses(live.options(self._config))
                if _sets_store(self._explicit, live.listener):
                    sets_keys = _sets_store(self._explicit, live.listener, _KEYS)
                    await self._refresh(live, partial(self._load_anyway, live, sets_keys))
                elif not is_current or _overrides(self._config, live.listener):
                    await self._refresh(live, live.load_renewal)
        finally:
            self._reloading = None
            if self._reload_again:
                self._reload_again = False
                self.reload()
            else:
                self._explicit.clear()

    def _load_as_set(self, live: "LiveContext", options: "Options") -> "Snapshot":
        """Load stores that were set explicitly. A starting broker takes any that load. *Blocks*."""
        return live.load_replacement(options) if self.is_serving else live.load(options)

    def _load_anyway(self, live: "LiveContext", sets_keys: bool, options: "Options") -> "Snapshot":
        """Load stores that were set explicitly, with a warning if they are unfit. *Blocks*."""
        snapshot = self._load_as_set(live, options)
        if self.is_serving and (reason := live.why_unfit(snapshot)):
            keeps_keys = not sets_keys and snapshot.loaded.keys != live.loaded.keys
            if keeps_keys and (kept := live.with_present_keys(snapshot)):
                return kept
            log.warning("Loading the stores as set, although %s listener=%s", reason, live.listener)
            if live.uses(options):  # the console sees no new setting, and would reject the files
                self._loop.call_soon_threadsafe(self.on_overridden)
        return snapshot

    async def poll(self) -> None:
        """Check the store files once, and load those that were renewed."""
        if self._mirrors is None:
            with suppress(ConfigError):  # their owners report it
                self._mirrors = await self._loop.run_in_executor(None, _load_mirrors, self._config)
        for live in self._served():
            await self._refresh(live, live.poll)
            # Outgoing connections use the same files, once the listener has accepted them.
            client = self._clients.get(live.listener)
            if client is None or live in self._failures:
                continue
            if client.versions != live.versions or client in self._failures:
                await self._refresh(client, client.load)

    async def _poll_forever(self) -> None:
        while True:
            await self.poll()
            await asyncio.sleep(TLS_POLL_SECONDS)

    def _served(self) -> "list[LiveContext]":
        return [*self.in_use(), *(self._mirrors or ())]

    async def _refresh(
        self, live: "LiveContext", load: "Callable[[Options], Snapshot | None]"
    ) -> None:
        options = live.options(self._config)
        try:
            if not await self._loop.run_in_executor(None, live.changed, options):
                self._failures.pop(live, None)
                return
            snapshot = await self._loop.run_in_executor(None, load, options)
        except ConfigError as error:
            reason = with_undo_advice(self._config, error.message)
            failure = f"Certificate reload failed, keeping the previous certificates: {reason}"
            if self._failures.get(live) != failure:
                self._failures[live] = failure
                log.error("%s", failure)
            return
        if snapshot is None or options != live.options(self._config):  # another reload follows
            return
        live.use(snapshot)
        self._failures.pop(live, None)
        log.info("Reloaded certificates for new connections listener=%s", live.listener)
        self._warn(live)
        self.on_reloaded()

    def _register(self, settings: "TlsSettings") -> None:
        settings.config = self._config  # it may have been loaded from a proposed one
        self._settings[settings.endpoint.name] = settings
        self._warn(settings)
        self._start_polling()

    def _start_polling(self) -> None:
        if self._polling is None and not self._stopped:
            self._polling = start_restarting(self._poll_forever, self._loop)

    def _fallback_notice(self, live: "LiveContext") -> str | None:
        if not live.falls_back:
            return None
        return (
            f"Listener {live.listener} uses a store from the configuration file, because the "
            "uploaded one is missing or has expired. Repeat kavka certs replace, or run: "
            f"{self._undo_command(live)}"
        )

    def _undo_command(self, live: "LiveContext") -> str:
        names = _overrides(self._config, live.listener)
        return undo_command(self._config, names) if names else ""

    def _warn(self, live: "LiveContext") -> None:
        from kavka.security.tls.expiry import WARN_BEFORE_DAYS

        if notice := self._fallback_notice(live):
            log.error("%s", notice)
        for first in live.loaded.required[:1]:
            days = (first.until.timestamp() - self._clock.wall_ms() / 1000) / 86_400
            fields = f"listener={live.listener} expires={first.until.isoformat()}"
            fields += f" subject={first.subject!r}"
            if days <= 0:
                if command := self._undo_command(live):
                    fields += f". To return to the configuration file's stores, run: {command}"
                log.error("Certificate has expired, so clients will reject it %s", fields)
            elif days <= WARN_BEFORE_DAYS:
                log.warning("Certificate expires soon %s", fields)


def _overrides(config: "BrokerConfig", listener: str) -> list[str]:
    """Return the names of a listener's dynamic TLS settings."""
    prefix = f"listener.name.{listener.lower()}.ssl."
    return sorted(name for name in config.dynamic_broker if name.startswith(prefix))


def _sets_store(names: Collection[str], listener: str, stores: Collection[str] = _STORES) -> bool:
    return any(each.removeprefix(f"listener.name.{listener.lower()}.") in stores for each in names)


def _load_mirrors(config: "BrokerConfig") -> "list[LiveContext]":
    from kavka.security.tls.live_context import ZooKeeperContext

    found: list[LiveContext] = []
    if console_has_own_key(config):
        found.append(_load(config, _CONSOLE))
    if config.get_bool(_ZOOKEEPER_TLS) and not config.embedded:
        found.append(ZooKeeperContext(config))
    return found


def _without_fallback_for_new(options: "Options", current: "Options") -> "Options":
    """Return ``options`` for validation: a location that is being set must itself be usable."""
    if options.key_store != current.key_store:
        options = options._replace(static_key_store=None)
    if options.trust_store != current.trust_store:
        options = options._replace(static_trust_store=None)
    return options


def _load(config: "BrokerConfig", endpoint: "Endpoint") -> "TlsSettings":
    from kavka.broker.security.tls.settings import TlsSettings

    return TlsSettings(config, endpoint)
