"""Creates the SASL authenticator of each connection from its listener's settings.

A listener's policy is built on first use and rebuilt when the settings change. Authentications in
progress finish under the old policy.
"""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from concurrent.futures import Executor, ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.security.sasl import settings
from kavka.broker.security.sasl.authenticator import ListenerPolicy, SaslAuthenticator, SaslContext
from kavka.broker.security.sasl.exchange import Mechanism
from kavka.broker.security.sasl.plain import PlainMechanism
from kavka.broker.security.sasl.scram_server import ScramServer
from kavka.broker.security.users import base_36
from kavka.config import allowed_users
from kavka.config.option import ConfigError
from kavka.protocol.sasl.scram import MECHANISMS, ScramCredential, verify_password
from kavka.runtime.loggers import get_logger
from kavka.security.credentials import PASSWORD_ADVICE, inter_broker_login, jaas_entry

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection, Service
    from kavka.broker.security.sasl.jwks import JwksCache
    from kavka.broker.security.tokens import DelegationTokenCache
    from kavka.broker.security.users import CredentialCache
    from kavka.config.broker import BrokerConfig
    from kavka.config.listeners import Endpoint
    from kavka.runtime.clock import Clock
    from kavka.security.tls.context import Options

log = get_logger("kavka.security")

_THREADS: Final = 2  # for key derivation; more would compete with the event loop
_NONCE_BITS: Final = 130
_DELAY: Final = "connection.failed.authentication.delay.ms"
_DYNAMIC: Final = (
    "sasl.enabled.mechanisms",
    "sasl.jaas.config",
)

_NO_MECHANISMS: Final = ListenerPolicy({}, lambda _: 0)


class AuthenticatorFactory:
    """A broker's factory for :class:`SaslAuthenticator` objects."""

    def __init__(
        self,
        config: "BrokerConfig",
        clock: "Clock",
        loop: "asyncio.AbstractEventLoop",
        offered_versions: Mapping[int, tuple[int, int]],
        users: "CredentialCache",
        tokens: "Callable[[], DelegationTokenCache | None]",
        unchecked_token_user: Callable[[str], str] | None = None,
    ) -> None:
        """Create the factory.

        ``tokens`` is a function that returns the delegation tokens, or None while they are
        disabled. ``unchecked_token_user`` is that of the broker's ``World``.
        """
        self._config = config
        self._clock = clock
        self._users = users
        self._tokens = tokens
        self._unchecked_token_user = unchecked_token_user
        self._policies: dict[str, ListenerPolicy] = {}
        self._console_users: dict[str, str] | None = None  # read on first use
        self._jwks_caches: dict[tuple[str, Options | None], JwksCache] = {}
        self._jwks_by_listener: dict[str, JwksCache] = {}
        self._threads: ThreadPoolExecutor | None = None
        # Separate, so that a provider that does not respond cannot delay password checks.
        self._jwks_threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="kavka-jwks")
        self._verified: tuple[str, ScramCredential] | None = None  # this broker's own password
        self._context = SaslContext(
            offered_versions,
            clock,
            loop,
            self._executor,
            config.get_int("socket.request.max.bytes"),
            lambda: config.get_int(_DELAY) / 1000,
        )

        config.on_change(_DYNAMIC, self._changed)
        config.on_replaced(self._forget_console_users)

    def __call__(self, connection: "Connection") -> "Service":
        """Return the authenticator to put in front of a new connection's service."""
        endpoint = connection.endpoint
        if endpoint.name not in self._policies:
            try:
                self.prepare(endpoint)
            except ConfigError as error:
                log.error(
                    "Rejected a client because of invalid SASL settings: %s listener=%s",
                    error.message,
                    endpoint.name,
                )
                return SaslAuthenticator(self._context, _NO_MECHANISMS, connection.service)
        return SaslAuthenticator(self._context, self._policies[endpoint.name], connection.service)

    def for_console(self, connection: "Connection") -> "Service":
        """Return the SASL/PLAIN authenticator that checks the password of a console user.

        The authenticator accepts the stored SCRAM users, and the users in the PLAIN JAAS entry of
        any listener.
        """
        mechanism = partial(PlainMechanism, self.console_jaas_users(), self._users)
        policy = ListenerPolicy({settings.PLAIN: mechanism}, lambda _: 0)
        return SaslAuthenticator(self._context, policy, connection.service)

    def console_jaas_users(self) -> Mapping[str, str]:
        """Return the passwords of the users in the PLAIN JAAS entries of all listeners."""
        if self._console_users is None:
            self._console_users = self._read_jaas_users()
        return self._console_users

    def prepare(self, endpoint: "Endpoint") -> None:
        """Load a listener's SASL settings now, instead of at the listener's first connection.

        Raises ConfigError for invalid settings. *Blocks* if OAuth signing keys (a JWKS) have to be
        fetched.
        """
        self._policies[endpoint.name] = self._build_policy(endpoint.name)

    async def problems(self) -> list[str]:
        """Return a message for each unavailable JWKS in use, and for outdated own credentials."""
        used = dict.fromkeys(self._jwks_by_listener.get(e.name) for e in self._config.listeners)
        found = [each.problem for each in used if each is not None and each.problem]
        if user := await self._outdated_login():
            found.append(
                f"The stored credentials of the inter-broker user {user!r} do not match "
                f"sasl.jaas.config, so new connections to other brokers fail. {PASSWORD_ADVICE}"
            )
        return found

    async def _outdated_login(self) -> str | None:
        """Return this broker's SCRAM user if other brokers would reject its password."""
        login = inter_broker_login(self._config)
        if login is None or login[0] not in MECHANISMS:
            return None
        mechanism, (user, password) = MECHANISMS[login[0]], login[1]
        stored = self._users.credential(user, mechanism)
        if stored is None:
            return user
        if self._verified != (password, stored):
            if not await asyncio.to_thread(verify_password, mechanism, stored, password):
                return user
            self._verified = password, stored
        return None

    def close(self) -> None:
        """Stop the JWKS refresh timers and the thread pool."""
        for keys in self._jwks_caches.values():
            keys.stop()
        self._jwks_threads.shutdown(wait=False, cancel_futures=True)
        if self._threads is not None:
            self._threads.shutdown(wait=False, cancel_futures=True)

    # -- policies -----------------------------------------------------------------------------

    def _executor(self) -> Executor:
        if self._threads is None:
            self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="kavka-sasl")
        return self._threads

    def _build_policy(self, listener: str) -> ListenerPolicy:
        config = self._config
        mechanisms = {
            name: self._mechanism_factory(listener, name)
            for name in settings.enabled_mechanisms(config, listener)
        }
        if settings.OAUTHBEARER not in mechanisms:
            self._jwks_by_listener.pop(listener, None)
        for key, cache in list(self._jwks_caches.items()):
            if cache.problem and cache not in self._jwks_by_listener.values():
                self._jwks_caches.pop(key).stop()
        return ListenerPolicy(mechanisms, partial(settings.max_session_ms, config, listener))

    def _read_jaas_users(self) -> dict[str, str]:
        jaas_users: dict[str, str] = {}
        for endpoint in self._config.listeners:
            is_closed = allowed_users.setting_of(endpoint.name) in self._config.closing
            if is_closed or not endpoint.protocol.startswith("SASL_"):
                continue
            try:
                if settings.PLAIN in settings.enabled_mechanisms(self._config, endpoint.name):
                    entry = jaas_entry(self._config, endpoint.name, settings.PLAIN)
                    jaas_users = {**({} if entry is None else entry.users), **jaas_users}
            except ConfigError as error:
                log.error(
                    "A listener has invalid SASL settings, so its JAAS users cannot log in to the "
                    "console: %s",
                    error.message,
                )
        return jaas_users

    def _mechanism_factory(self, listener: str, name: str) -> Callable[[], Mechanism]:
        config = self._config
        if name == settings.OAUTHBEARER:
            return self._oauth_factory(listener)
        entry = jaas_entry(config, listener, name)
        if name == settings.PLAIN:
            stored = self._users if config.get_bool("sasl.plain.stored.users") else None
            return partial(PlainMechanism, {} if entry is None else entry.users, stored)
        mechanism = MECHANISMS[name]
        return partial(ScramServer, mechanism, self._users, self._tokens, new_nonce)

    def _oauth_factory(self, listener: str) -> Callable[[], Mechanism]:
        from kavka.broker.security.sasl import jwks, jwt, oauthbearer

        user = self._unchecked_token_user
        if user is not None and not settings.has_token_validator(self._config, listener):
            return partial(
                oauthbearer.OAuthBearerMechanism, lambda text: jwt.ValidatedToken(user(text), None)
            )
        oauth = settings.token_settings(self._config, listener)
        if oauth.jwks_url is None:
            log.warning(
                "Enabled unsecured tokens, so clients can claim any identity listener=%s", listener
            )
            unsecured = oauthbearer.UnsecuredTokenValidator(oauth.rules, self._clock)
            return partial(oauthbearer.OAuthBearerMechanism, unsecured)
        keys = self._jwks_caches.get((oauth.jwks_url, oauth.tls))
        if keys is None:
            keys = jwks.JwksCache(
                oauth.jwks_url, oauth.refresh_seconds, oauth.backoff_seconds, self._clock, oauth.tls
            )
            try:
                keys.load()
            except jwks.JwksError as error:
                # A change must not replace keys that work with none.
                previous = self._jwks_by_listener.get(listener)
                if isinstance(error, jwks.InvalidJwksSetting) or (previous and previous.keys):
                    raise ConfigError("sasl.oauthbearer.jwks.endpoint.url", str(error)) from None
                keys.note_failure(error)  # the other mechanisms do not need the provider
            keys.start(self._jwks_threads)
            self._jwks_caches[oauth.jwks_url, oauth.tls] = keys
            if oauth.jwks_url.lower().startswith("http:"):
                log.warning(
                    "Fetched the JWKS without TLS; unless the network is trusted, use https:// "
                    "instead listener=%s",
                    listener,
                )
        self._jwks_by_listener[listener] = keys
        signed = oauthbearer.SignedTokenValidator(keys, oauth.rules, self._clock)
        return partial(oauthbearer.OAuthBearerMechanism, signed)

    def _forget_console_users(self) -> None:
        self._console_users = None

    def _changed(self, names: frozenset[str]) -> None:
        for listener in self._policies:
            try:
                self._policies[listener] = self._build_policy(listener)
            except ConfigError as error:
                log.error(
                    "Ignored invalid SASL settings, keeping the previous ones: %s listener=%s",
                    error.message,
                    listener,
                )
        log.info("SASL settings changed names=%s", ",".join(sorted(names)))


def new_nonce() -> str:
    """Return a SCRAM server nonce in Kafka's format."""
    return base_36(secrets.randbits(_NONCE_BITS))
