"""Key and trust stores, and the TLS contexts that Kafka's ``ssl.*`` settings describe."""

from typing import TYPE_CHECKING, Final

from kavka.config.listeners import MANAGEMENT

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig

TLS_POLL_SECONDS: Final = 3.0
"""The interval at which store files are checked for a renewal."""


def console_has_own_key(config: "BrokerConfig") -> bool:
    """Return whether the console is configured with another key than the listeners'."""
    names = ("ssl.keystore.location", "ssl.keystore.key")
    return any(config.is_set_for_listener(MANAGEMENT, name) for name in names)
