"""The settings that keep records or admit users, in a form that brokers can be compared by."""

from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from kavka.config import allowed_users
from kavka.config.options import render
from kavka.config.volumes import is_uploaded
from kavka.protocol.messages.k30007_describe_health import (
    ENCRYPTION_KEY,
    UPLOADED_CERTIFICATE,
    Rule,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.config.broker import BrokerConfig
    from kavka.config.listeners import Endpoint

_SETTINGS: Final = (
    "log.retention.ms",
    "log.retention.bytes",
    "log.encryption.enable",
    "capacity.policy",
    "capacity.threshold.percent",
)
_VALUE_CHARACTERS_MAX: Final = 200


def describe_rules(broker: "Broker") -> list[Rule]:
    """Return the broker's effective rules. Settings with the same effect give equal values."""
    rules = [Rule(listener="", name=name, value=value) for name, value in _of_broker(broker)]
    for each in broker.listeners.bound:
        found = _of_listener(broker, each)
        rules += [Rule(listener=each.name, name=name, value=value) for name, value in found]
    return rules


def _of_broker(broker: "Broker") -> Iterator[tuple[str, str]]:
    config = broker.config
    for name in _SETTINGS:
        yield name, render(config.effective(name)) or ""
    yield "log.cleanup.policy", _listed(config.get_list("log.cleanup.policy"))
    yield ENCRYPTION_KEY, _flag(len(broker.logs.key_manager.keys) > 0)
    has_acls = bool(config.get_str("authorizer.class.name"))  # all classes are the same one
    yield "authorizer", _flag(has_acls)
    if has_acls and broker.authorizer is not None:
        super_users = allowed_users.parse_principals(config.get_optional_str("super.users"))
        yield "super.users", _listed(super_users)
        yield "allow.everyone.if.no.acl.found", _flag(broker.authorizer.open_by_default)


def _of_listener(broker: "Broker", endpoint: "Endpoint") -> Iterator[tuple[str, str]]:
    listener = endpoint.name
    yield "security.protocol", endpoint.protocol
    users = None if broker.authorizer is None else broker.authorizer.by_listener.get(listener)
    yield allowed_users.SETTING, "everyone" if users is None else _listed(users)
    yield from _sources(broker.config, listener)
    for live in broker.tls.in_use():
        if live.listener != listener:
            continue
        options = live.options(broker.config)
        key_store = options.key_store or ""
        yield UPLOADED_CERTIFICATE, _flag(is_uploaded(key_store) and key_store in live.files)
        yield "ssl.client.auth", options.client_auth
        if options.client_auth != "none" or live.of_brokers:  # otherwise they admit nobody
            yield "trusted CAs", _listed(f"SHA-256 {_digest(each)}" for each in live.loaded.trusted)


def _sources(config: "BrokerConfig", listener: str) -> Iterator[tuple[str, str]]:
    from kavka.config.source_rules import ALLOW, DENY, SETS, entries_of

    of_brokers = not config.embedded and listener == config.inter_broker_listener
    uses_sets = False
    for key in (ALLOW, DENY):
        entries = entries_of(config, listener, key, of_brokers)
        uses_sets = uses_sets or any(each.startswith("@") for each in entries)
        yield key, _listed(entries)
    if uses_sets:
        yield SETS, _listed(config.get_str(SETS).split(";"))


def _flag(value: bool) -> str:
    return "true" if value else "false"


def _listed(members: Iterable[str]) -> str:
    """Return the members in order. A long list ends with a digest in place of its rest."""
    text = ", ".join(sorted({each.strip() for each in members} - {""})) or "none"
    if len(text) <= _VALUE_CHARACTERS_MAX:
        return text
    return f"{text[:_VALUE_CHARACTERS_MAX]}... (digest {_digest(text.encode())})"


def _digest(data: bytes) -> str:
    return sha256(data).hexdigest()[:12]
