"""The lists of allowed users that a broker takes from its cluster.

``kavka listeners users`` stores a list for the cluster, and a copy for each running broker. Earlier
releases and scripts change only the copies, so the cluster's list counts only while another broker
still has it. Without one, a new broker admits the users whom all other brokers admit.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from kavka.config import allowed_users
from kavka.config.allowed_users import Users
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import MANAGEMENT
from kavka.replication import znodes
from kavka.replication.store.base import BadVersion, MetadataStore, NoNode
from kavka.security.broker_principal import ANONYMOUS, broker_principal


class ClusterList(NamedTuple):
    """The cluster's list for one listener: see :data:`allowed_users.CLUSTER_LISTS`."""

    principals: str | None
    brokers: list[int]
    absent: list[int]

    def is_current(self, listener: str, others: Mapping[int, Mapping[str, str]]) -> bool:
        """Return whether one of the ``others`` still has the copy that it was given."""
        name = allowed_users.setting_of(listener)
        copies = (others[node].get(name) for node in self.brokers if node in others)
        return self.principals in copies


def restricted_listeners(stored: Iterable[Mapping[str, str]]) -> list[str]:
    """Return the listeners that have a list among the ``stored`` settings."""
    found = {allowed_users.listener_of(name) for overrides in stored for name in overrides}
    return sorted(filter(None, found))


async def read_list(store: MetadataStore, listener: str) -> ClusterList | None:
    """Return the cluster's list, or None if it has no valid one. Raises StoreError."""
    try:
        return _decode((await store.get(_path(listener)))[0])
    except NoNode:
        return None


async def note_copy(store: MetadataStore, listener: str, taken: ClusterList, node: int) -> None:
    """Record that a broker has taken a list, so that its later overrides stay."""
    while True:
        data, stat = await store.get(_path(listener))
        current = _decode(data)
        if current is None or current.principals != taken.principals or node in current.brokers:
            return
        body = json.dumps(current._replace(brokers=[*current.brokers, node])._asdict())
        with suppress(BadVersion):
            await store.set(_path(listener), body.encode(), stat.version)
            return


def admitted(config: BrokerConfig, listener: str, stored: str | None) -> Users:
    """Return whom the listener admits on this broker if ``stored`` is its dynamic setting."""
    text = stored
    if text is None:
        text = config.static.get(allowed_users.setting_of(listener))
    if text is None and listener != MANAGEMENT:
        text = config.static.get(allowed_users.SETTING)
    return allowed_users.parse(listener, text)


def combine(config: BrokerConfig, listener: str, values: Collection[str | None]) -> str | None:
    """Return the setting that admits the brokers, and the users whom all ``values`` admit.

    None stands for no dynamic setting. *Blocks* if brokers use mutual TLS. Raises ConfigError.
    """
    lists = [admitted(config, listener, each) for each in values]
    users = allowed_users.on_all(lists)
    if users is not None and config.is_for_brokers(listener):
        users |= _broker_principals(config, lists)
    for value, its_users in zip(values, lists, strict=True):
        if its_users == users:
            return value
    assert users is not None
    return allowed_users.render(users)


def _broker_principals(config: BrokerConfig, lists: Collection[Users]) -> set[str]:
    """Return the principals with which brokers connect to each other."""
    own = broker_principal(config)
    if own == ANONYMOUS:
        # Clients share this principal, so a list that bars it everywhere is meant for them.
        is_listed = any(each is None or own in each for each in lists)
        return {own} if is_listed else set()
    found = set() if own is None else {own}
    listener = config.inter_broker_listener
    if config.security_protocols[listener] == "SSL":
        # Each broker may have its own certificate, and leave itself out of its list.
        super_users = allowed_users.parse(listener, config.get_optional_str("super.users")) or ()
        found |= {name for name in super_users if any(name in (each or ()) for each in lists)}
    return found


def _decode(data: bytes) -> ClusterList | None:
    try:
        body = json.loads(data)
        brokers = list(map(int, body["brokers"]))
        absent = list(map(int, body.get("absent", ())))
        return ClusterList(body["principals"], brokers, absent)
    except ValueError, KeyError, TypeError:
        return None


def _path(listener: str) -> str:
    return f"{znodes.MANAGEMENT}/{allowed_users.CLUSTER_LISTS}/{znodes.sanitize(listener.lower())}"
