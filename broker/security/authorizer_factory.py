"""Creation of the authorizer from the broker config. Nothing is loaded if none is configured."""

from contextlib import AsyncExitStack
from random import Random
from typing import TYPE_CHECKING, Final

from kavka.config.listeners import MANAGEMENT
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.security.acl.authorizer import Authorizer
    from kavka.broker.security.authorization import AuthorizerProvider
    from kavka.config.broker import BrokerConfig
    from kavka.replication.store.base import MetadataStore
    from kavka.runtime.clock import Clock

log = get_logger("kavka.acl")

STANDARD_AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
SUPER_USERS: Final = "super.users"
OPEN_BY_DEFAULT: Final = "allow.everyone.if.no.acl.found"
LISTENER_PRINCIPALS: Final = "allowed.principals"
INTERNAL_PRINCIPAL: Final = "Broker:itself"
"""The principal of the processes that this broker started. This principal is a super user.

No client can authenticate as this principal, because a client's principal always has the type
``User``.
"""


async def open_authorizer(
    config: "BrokerConfig",
    store: "MetadataStore",
    clock: "Clock",
    rng: Random,
    teardown: AsyncExitStack,
) -> "Authorizer | None":
    """Load all ACLs and return the authorizer, or None if ``authorizer.class.name`` is not set.

    Raises StoreError if the ACLs cannot be read, because the broker must not accept clients without
    its ACLs.
    """
    name = config.get_str("authorizer.class.name")
    if not name:
        return None
    from kavka.broker.security.acl.authorizer import Authorizer
    from kavka.broker.security.acl.store import AclStore
    from kavka.config.allowed_users import parse_principals

    if name == STANDARD_AUTHORIZER:
        log.info(
            "Using the built-in AclAuthorizer instead of the configured authorizer class=%s", name
        )
    acls = AclStore(store, clock, rng)
    super_users = parse_principals(config.get_optional_str(SUPER_USERS)) | {INTERNAL_PRINCIPAL}
    open_by_default = (config.get_optional_str(OPEN_BY_DEFAULT) or "").lower() == "true"
    authorizer = Authorizer(acls, super_users, open_by_default=open_by_default)
    await acls.start()
    teardown.push_async_callback(acls.stop)
    log.info(
        "Started the authorizer patterns=%d super_users=%d open_by_default=%s",
        sum(1 for _ in acls.table),
        len(super_users) - 1,
        open_by_default,
    )
    return authorizer


def enforce_allowed_principals(broker: "AuthorizerProvider", config: "BrokerConfig") -> None:
    """Apply each listener's ``allowed.principals`` to the authorizer, now and after each change.

    A broker without ``authorizer.class.name`` gets an authorizer that enforces only these lists.
    """

    def follow(_changed: frozenset[str] = frozenset()) -> None:
        lists = _listener_lists(config)
        if broker.authorizer is not None:
            broker.authorizer.restrict_listeners(lists)
        elif lists:
            from kavka.broker.security.acl.authorizer import Authorizer

            broker.authorizer = Authorizer(None, by_listener=lists)

    config.on_change(("listeners", LISTENER_PRINCIPALS), follow)
    follow()


def _listener_lists(config: "BrokerConfig") -> dict[str, frozenset[str]]:
    lists = {}
    for endpoint in config.listeners:
        text = config.listener_value(endpoint.name, LISTENER_PRINCIPALS)
        if text:
            from kavka.config.allowed_users import parse_principals

            assert isinstance(text, str)
            lists[endpoint.name] = parse_principals(text)
    if (own := _console_list(config, lists)) is not None:
        lists[MANAGEMENT] = own | {INTERNAL_PRINCIPAL}
    return lists


def _console_list(
    config: "BrokerConfig", lists: dict[str, frozenset[str]]
) -> "frozenset[str] | None":
    """Return the principals that may use the console, or None if all may.

    Unless the console has its own ``allowed.principals``, a principal may use it if that principal
    may use at least one of the broker's listeners.
    """
    if config.is_set_for_listener(MANAGEMENT, LISTENER_PRINCIPALS):
        from kavka.config.allowed_users import parse_principals

        return parse_principals(str(config.listener_value(MANAGEMENT, LISTENER_PRINCIPALS)))
    if len(lists) < len(config.listeners):
        return None
    return frozenset().union(*lists.values())
