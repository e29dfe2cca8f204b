"""Application state that all console handlers share."""

import hmac
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from kavka.management.credentials import CredentialChecker
from kavka.management.forwarding import BrokerPool, cluster_for
from kavka.management.http.logins import LoginManager
from kavka.management.http.passwords import PasswordChecker
from kavka.management.http.submissions import Submissions
from kavka.management.http.token_watch import TokenWatch
from kavka.management.startup import LocalBroker
from kavka.runtime.addresses import is_loopback, split_address

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient
    from kavka.client.registry.codec import SchemaCodec
    from kavka.config.broker import BrokerConfig
    from kavka.management.alarms.monitor import AlarmMonitor
    from kavka.management.forwarding import ConsoleUser
    from kavka.management.http.schema_access import RegistryAccess
    from kavka.management.metrics.service import MetricsService
    from kavka.management.startup import StartupParams
    from kavka.management.tasks.engine import TaskEngine

RegistryCall = Callable[["ConsoleUser", str, str, bytes], Awaitable[tuple[int, bytes]]]
"""A function that sends a request to the built-in schema registry on behalf of a user.

Its arguments are the user, the HTTP method, the percent-encoded path and query string, and the
body. It returns the response's status and body. The user's ACLs apply, and changes are audited.
"""

_TOKEN_CHARACTERS: Final = 43


class AppState:
    """Configuration and services that all request handlers of the management process share."""

    def __init__(self, params: "StartupParams", *, secure: bool) -> None:
        self.config = params.config
        self.broker_id = params.broker_id
        self.cluster_id = params.cluster_id
        self.secure = secure
        """Whether the console is served over HTTPS."""
        self.brokers = BrokerPool(LocalBroker(params.broker_id, params.control), params.config)
        self.open = is_open(params.config)
        """Whether the broker gives every local user full access (see :func:`is_open`)."""
        self.credentials = CredentialChecker(self.brokers, params.cluster_id)
        self.passwords = PasswordChecker(self.brokers.own, self.credentials)
        self.logins = LoginManager(
            self.brokers, params.config, self.credentials, params.startup_token
        )
        self.token_watch = TokenWatch(self.brokers, self.logins)
        self.submissions = Submissions()
        self.cookie = f"kavka-{params.cluster_id}"
        """The name of the session cookie.

        It includes the cluster ID, because browsers share cookies between all ports of a host.
        """
        self.metrics: MetricsService
        """The metrics service.

        The server assigns this attribute, ``tasks`` and ``alarms`` at startup, before it accepts
        any request.
        """
        self.tasks: TaskEngine
        self.alarms: AlarmMonitor
        self.schema_registry: RegistryCall | None = None
        """A function that calls the built-in schema registry, or None if that is disabled."""
        self.has_external_registry = bool(params.config.get_str("management.schema.registry.url"))
        self._registry_access: RegistryAccess | None = None
        self._secret = params.secret

    def cluster_for(self, user: "ConsoleUser") -> "ClusterClient":
        """Return a cluster client that acts with the permissions of ``user``.

        The client is meant for one request or task: it does not notice brokers that join later.
        """
        return cluster_for(self.brokers, user)

    @property
    def has_registry(self) -> bool:
        """Whether the console has a schema registry, built-in or external."""
        return self.has_external_registry or self.schema_registry is not None

    def schemas_for(self, user: "ConsoleUser") -> "SchemaCodec | None":
        """Return a codec that encodes and decodes records with schemas from the registry.

        The codec is meant for one request or task of ``user``. Returns None if there is no
        registry.
        """
        if not self.has_registry:
            return None
        if self._registry_access is None:
            from kavka.management.http.schema_access import RegistryAccess

            self._registry_access = RegistryAccess(self.config, self.schema_registry)
        return self._registry_access.codec_for(user)

    def form_token(self, session: str) -> str:
        """Return the CSRF token, which is bound to this console and to ``session``."""
        return hmac.digest(self._secret, session.encode(), "sha256").hex()[:_TOKEN_CHARACTERS]

    def is_form_token(self, session: str, token: str) -> bool:
        return hmac.compare_digest(self.form_token(session).encode(), token.encode())


def is_open(config: "BrokerConfig") -> bool:
    """Return whether local users may use the console without a login.

    That is the case if the console listens on a loopback address, and the broker already gives
    every local client full access without authentication.
    """
    return config.gives_anonymous_full_access and is_on_loopback(config)


def is_on_loopback(config: "BrokerConfig") -> bool:
    """Return whether the console listens on a loopback address."""
    host, _ = split_address(config.get_str("management.listener"))
    return is_loopback(host)
