"""A listener's TLS context and principal mapping."""

import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.network.connection import Connection
from kavka.broker.security.tls.handshake import Handshake, Handshakes
from kavka.security.tls.context import (
    LoadedContext,
    Options,
    options_of,
    server_context,
)
from kavka.security.tls.host_names import dns_names, matches
from kavka.security.tls.live_context import LiveContext
from kavka.security.tls.principal import (
    PrincipalMappingError,
    PrincipalRules,
    distinguished_name,
)

if TYPE_CHECKING:
    from kavka.broker.network.manager import ConnectionManager
    from kavka.config.broker import BrokerConfig
    from kavka.config.listeners import Endpoint

_RULES: Final = "ssl.principal.mapping.rules"


class TlsSettings(LiveContext):
    """A listener's TLS context and principal mapping. It lives as long as the listener."""

    def __init__(self, config: "BrokerConfig", endpoint: "Endpoint") -> None:
        """Load the stores. *Blocks*. Raises ConfigError."""
        self.endpoint = endpoint
        self.of_brokers = not config.embedded and endpoint.name == config.inter_broker_listener
        rules = config.listener_value(endpoint.name, _RULES)
        assert isinstance(rules, tuple)
        self._rules = PrincipalRules(",".join(rules))  # Kafka 2.3 types this setting as a list
        super().__init__(config, endpoint.name)

    def options(self, config: "BrokerConfig") -> Options:
        """Return this listener's TLS options in ``config``."""
        sasl = self.endpoint.protocol.startswith("SASL_")
        return options_of(config, self.listener, sasl=sasl)

    def _build(self, options: Options) -> LoadedContext:
        return server_context(options)

    def choose_host(self, preferred: str, fallback: str) -> str:
        """Return ``preferred``, unless a certificate in use is valid only for ``fallback``."""
        for key in self.loaded.keys:
            try:
                names = dns_names(key.chain[0])
            except ValueError:  # OpenSSL accepts more than strict DER
                return fallback
            valid = {host for host in (preferred, fallback) for e in names if matches(e, host)}
            if valid == {fallback}:
                return fallback
        return preferred

    def connect(
        self,
        manager: "ConnectionManager",
        sock: socket.socket,
        address: tuple[str, int],
        endpoint: "Endpoint",
        on_close: Callable[[Connection], None],
    ) -> Connection:
        """Return a connection that starts with a TLS handshake."""
        handshakes = manager.handshakes
        if not isinstance(handshakes, Handshakes):  # this is the broker's first TLS connection
            handshakes = manager.handshakes = Handshakes(manager)
        # On SASL_SSL, SASL determines the principal even if the client has a certificate.
        principal_of = self.principal if endpoint.protocol == "SSL" else None
        begin = partial(Handshake, handshakes, self.context, principal_of)
        return Connection(manager, sock, address, endpoint, on_close, begin)

    def principal(self, certificate: bytes) -> str:
        """Return ``User:name`` for a client certificate. Raises PrincipalMappingError."""
        try:
            name = distinguished_name(certificate)
        except ValueError as error:
            raise PrincipalMappingError(
                f"the subject of the client's certificate is malformed: {error}"
            ) from None
        user = self._rules.user(name)
        if user is None:
            raise PrincipalMappingError(
                "no rule of ssl.principal.mapping.rules matches the client's certificate "
                f"{name[:200]!r}"
            )
        return f"User:{user}"
