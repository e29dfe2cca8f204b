"""The validation of certificates that are to replace those in use.

New certificates are unfit if they fail where the present ones work. An expired certificate works
nowhere, so it holds back no valid one.
"""

import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from kavka.config.allowed_users import parse_principals
from kavka.runtime.host_name import full_host_name
from kavka.security.tls import der
from kavka.security.tls.context import LoadedContext, options_of, verifies
from kavka.security.tls.principal import PrincipalRules, distinguished_name

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig

ZOOKEEPER: Final = "ZOOKEEPER"  # in place of a listener's name
NOT_FOR_CLIENTS: Final = (
    "the new certificate does not allow clientAuth, which this broker's connections need"
)
_BOTH_CAS: Final = (
    "the trust store rejects the {} certificate, so brokers could not connect. While the CA "
    "changes, the trust store must have both CAs"
)

type _Use = tuple[Callable[[LoadedContext], bool], str]  # a test, and what its failure means


def why_unfit(
    config: "BrokerConfig", listener: str, old: LoadedContext, new: LoadedContext
) -> str | None:
    """Return why a listener should keep the ``old`` certificates, or None. *Blocks*."""
    for each in new.required:
        is_new = each.certificate in new.chains and each.certificate not in old.chains
        if is_new and not each.since <= datetime.now(UTC) < each.until:
            return f"{each.subject!r} is valid only from {each.since} to {each.until}"
    if not is_accepted(old, as_client=listener == ZOOKEEPER):
        return None
    uses = _uses(config, listener, old)
    return next((reason for works, reason in uses if not works(new) and works(old)), None)


def is_accepted(loaded: LoadedContext, host: str | None = None, *, as_client: bool = False) -> bool:
    """Return whether a peer that trusts their issuers accepts these certificates."""
    return verifies(loaded, (*loaded.trusted, *loaded.chains), host=host, as_client=as_client)


def brokers_use_mutual_tls(config: "BrokerConfig") -> bool:
    """Return whether brokers present their certificates as clients of each other."""
    if config.embedded:
        return False
    listener = config.inter_broker_listener
    protocol = config.security_protocols[listener]
    options = options_of(config, listener, sasl=protocol != "SSL")
    return protocol.endswith("SSL") and options.client_auth != "none"


def _uses(config: "BrokerConfig", listener: str, old: LoadedContext) -> Iterator[_Use]:
    of_brokers = not config.embedded and listener == config.inter_broker_listener
    is_mutual = of_brokers and brokers_use_mutual_tls(config)
    if of_brokers:
        yield lambda each: verifies(each, each.trusted), _BOTH_CAS.format("new")
        # Other brokers may still present a certificate like the previous one.
        yield lambda each: verifies(old, each.trusted), _BOTH_CAS.format("previous")
    if is_mutual or listener == ZOOKEEPER:
        yield lambda each: is_accepted(each, as_client=True), NOT_FOR_CLIENTS
    if is_mutual and config.security_protocols[listener] == "SSL":
        reason = "the new certificate's principal is not in super.users"
        yield lambda each: _is_super_user(config, listener, each), reason
    if listener != ZOOKEEPER:
        yield is_accepted, "the new certificate does not allow serverAuth, or its chain is invalid"
    if hosts := _advertised_hosts(config, listener):
        reason = f"the new certificate is not valid for the advertised host {hosts[0]}"
        yield lambda each: any(is_accepted(each, host) for host in hosts), reason
    yield lambda each: _keeps_issuers(old, each), "the new chain lacks its intermediate certificate"


def _advertised_hosts(config: "BrokerConfig", listener: str) -> list[str]:
    """Return the names of which a listener advertises one, whichever its certificate has."""
    endpoints = (*config.advertised_listeners, *config.listeners)
    hosts = [each.host for each in endpoints if each.name == listener]
    named = [host for host in hosts if host not in ("", "0.0.0.0", "::")]
    return hosts and (named[:1] or [full_host_name(), socket.gethostname()])


def principal_of(config: "BrokerConfig", listener: str, certificate: bytes) -> str:
    """Return the principal that a listener gives to a client certificate. Raises ValueError."""
    rules = config.listener_value(listener, "ssl.principal.mapping.rules")
    assert isinstance(rules, tuple)
    return f"User:{PrincipalRules(','.join(rules)).user(distinguished_name(certificate))}"


def _is_super_user(config: "BrokerConfig", listener: str, loaded: LoadedContext) -> bool:
    names = parse_principals(config.get_optional_str("super.users"))
    with suppress(ValueError):
        users = {principal_of(config, listener, each.chain[0]) for each in loaded.keys}
        return users <= names or not config.get_str("authorizer.class.name")
    return False


def _keeps_issuers(old: LoadedContext, new: LoadedContext) -> bool:
    """Return False if ``new`` has a bare certificate from an intermediate CA that ``old`` sent."""
    sent = {e for key in old.keys for e in key.chain[1:]}.difference(new.trusted)
    names = {der.subject(each) for each in sent if der.subject(each) != der.issuer(each)}
    return all(len(key.chain) > 1 or der.issuer(key.chain[0]) not in names for key in new.keys)
