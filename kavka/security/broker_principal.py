"""The principal with which a broker connects to the other brokers."""

from contextlib import suppress
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.security.credentials import inter_broker_login

ANONYMOUS: Final = "User:ANONYMOUS"


def broker_principal(config: BrokerConfig) -> str | None:
    """Return this broker's principal, or None if it cannot log in.

    *Blocks* if brokers use mutual TLS. Raises ConfigError.
    """
    listener = config.inter_broker_listener
    protocol = config.security_protocols[listener]
    if protocol.startswith("SASL_"):
        login = inter_broker_login(config)
        return None if login is None else f"User:{login[1].username}"
    if protocol != "SSL" or config.listener_value(listener, "ssl.client.auth") == "none":
        return ANONYMOUS
    from kavka.security.tls.context import chains_of, options_of
    from kavka.security.tls.renewal import principal_of

    if certificates := chains_of(options_of(config, listener)):
        with suppress(ValueError):  # no mapping rule matches
            return principal_of(config, listener, certificates[0])
    return None
