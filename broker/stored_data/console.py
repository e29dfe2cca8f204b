"""The console's entries. A kind that is not listed here is backed up, and counts as a secret."""

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.broker.console_host import data
from kavka.broker.console_host.trust import scram_digests
from kavka.broker.stored_data.items import fingerprint, kept, last_write, stored, unusable
from kavka.config.allowed_users import CLUSTER_LISTS
from kavka.protocol.messages.k30018_read_stored_data import CONSOLE, RESTORES, StoredItem
from kavka.protocol.messages.k30019_restore_stored_data import ItemResult
from kavka.replication.store.base import NoNode
from kavka.replication.znodes import MANAGEMENT

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.connection import Connection

_RULES: Final = "alarm-rules"
_PUBLIC: Final = frozenset({_RULES, "schema-ids", CLUSTER_LISTS, RESTORES})
_OF_RUNNING_BROKERS: Final = frozenset(
    {"alarms", "planned-stops", "scrapers", "shared-rules", "tasks"}
)
_LOGINS: Final = "logins"
_ANONYMOUS: Final = "ANONYMOUS"
_ID_CHARACTERS: Final = 16


class _Login(msgspec.Struct):
    """The fields of a session or an API token that decide whether it works."""

    user: str
    kind: str
    expires_ms: int
    label: str = ""
    credentials: list[str] | None = None


class _Rule(msgspec.Struct):
    """The fields that every alarm rule has."""

    name: str
    figure: str
    comparison: str
    threshold: float


class ConsoleEntries:
    """The :class:`Kind` of the console's entries, except browser sessions."""

    async def read(self, broker: "Broker") -> AsyncIterator[StoredItem]:
        try:
            kinds = set(await broker.store.children(MANAGEMENT))
        except NoNode:
            return
        for kind in sorted(kinds - _OF_RUNNING_BROKERS):
            for entry in await data.read(broker.store, kind, None):
                if kind == _LOGINS and not _is_live_token(broker, entry.data):
                    continue
                item = StoredItem(kind=CONSOLE + kind, name=entry.name, value=entry.data)
                if self.is_secret(item):
                    # A token's name is its digest, and each use writes its entry.
                    write = None if kind == _LOGINS else last_write(entry.stat)
                    item.fingerprint = fingerprint(item.kind, item.name, write)
                yield item

    def is_secret(self, item: StoredItem) -> bool:
        return item.kind.removeprefix(CONSOLE) not in _PUBLIC

    async def add(self, broker: "Broker", client: "Connection", item: StoredItem) -> ItemResult:
        kind, value = item.kind.removeprefix(CONSOLE), item.value or b""
        if kind in _OF_RUNNING_BROKERS:
            raise ValueError("it belongs to the brokers that wrote it")
        shape = _Rule if kind == _RULES else dict[str, msgspec.Raw]
        msgspec.json.decode(value, type=shape)  # or the console could read none of this kind
        if kind == _LOGINS:
            login = msgspec.json.decode(value, type=_Login)
            if reason := _why_unusable(broker, login):
                token = " ".join(filter(None, (item.name[:_ID_CHARACTERS], login.label)))
                return unusable(f"API token {token} of {login.user} ({reason})")
        present = await data.read(broker.store, kind, [item.name])
        if not present:
            await data.write(broker.store, kind, item.name, value, None)
        elif present[0].data != value and kind != _LOGINS:  # each use changes a token
            return kept(f"entry {item.name} among the console's {kind}")
        return stored()


def _is_live_token(broker: "Broker", value: bytes) -> bool:
    login = msgspec.json.decode(value, type=_Login)
    return login.kind == "token" and login.expires_ms > broker.clock.wall_ms()


def _why_unusable(broker: "Broker", login: _Login) -> str | None:
    """Return why the console would reject a token, which is tied to its user's credentials."""
    if login.expires_ms <= broker.clock.wall_ms():
        return "expired"
    if not login.credentials:
        return None if login.user == _ANONYMOUS else "it is tied to no password"
    if login.user in broker.authentication.console_jaas_users():
        return "a JAAS user's token works only in its own cluster"
    if not set(login.credentials) <= set(scram_digests(broker, login.user)):
        return "its user's password was set anew"
    return None
