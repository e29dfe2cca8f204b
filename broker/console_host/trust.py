"""Trust in the cluster's own processes, and in the person who started the broker."""

import os
from collections.abc import Iterable
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    is_allowed,
)
from kavka.broker.security.authorizer_factory import INTERNAL_PRINCIPAL

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.config.broker import BrokerConfig

STARTUP_TOKEN: Final = f"kavka_{os.urandom(32).hex()}"
"""A token for ``User:ANONYMOUS``. It is printed only if nobody could log in otherwise."""


def is_open_without_users(broker: "Broker") -> bool:
    """Return whether the broker has neither access control nor users who could log in."""
    return broker.config.gives_anonymous_full_access and not has_users(broker)


def has_users(broker: "Broker") -> bool:
    """Return whether any password could be valid."""
    has_sasl = any(each.protocol.startswith("SASL_") for each in broker.config.listeners)
    return has_sasl or any(broker.authentication.users)


def scram_digests(broker: "Broker", user: str) -> list[str]:
    """Return the digests of a user's credentials, to which the console ties the user's logins."""
    stored = broker.authentication.users.credentials(user).values()
    return [sha256(each.stored_key).hexdigest() for each in stored]


def is_from_cluster(broker: "Broker", request: "Request") -> bool:
    """Return whether a request comes from a broker or management process of this cluster.

    These processes are trusted to act on behalf of other users.
    """
    connection = request.connection
    if connection.principal == INTERNAL_PRINCIPAL:
        return True
    config = broker.config
    return (
        not config.embedded
        and connection.endpoint.name == config.inter_broker_listener
        and is_allowed(broker, request, Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME)
    )


def metadata_listener(config: "BrokerConfig", advertised: Iterable[str]) -> str:
    """Return the listener whose addresses the management process gets in Metadata responses.

    This is the inter-broker listener if ``advertised`` includes it, and otherwise the first
    advertised listener.
    """
    preferred, names = config.inter_broker_listener, list(advertised)
    return preferred if preferred in names or not names else names[0]
