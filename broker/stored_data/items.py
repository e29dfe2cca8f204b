"""The interface that all kinds of items share."""

from collections.abc import AsyncIterator
from hashlib import sha256
from typing import TYPE_CHECKING, Final, Protocol

from kavka.protocol.messages.k30018_read_stored_data import StoredItem
from kavka.protocol.messages.k30019_restore_stored_data import ItemResult, Outcome
from kavka.replication.store.base import Stat

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.connection import Connection

STEP: Final = 100  # items between two looks at the time slice


class Kind(Protocol):
    """One kind of items. The methods raise KafkaError and StoreError."""

    def read(self, broker: "Broker") -> AsyncIterator[StoredItem]:
        """Yield all items. A secret has a fingerprint, and no value if this broker lacks it."""

    def is_secret(self, item: StoredItem) -> bool:
        """Return whether only a super user may add an item, whatever the item says of itself."""

    async def add(self, broker: "Broker", client: "Connection", item: StoredItem) -> ItemResult:
        """Store an item, unless the cluster has one in its place.

        Also raises ValueError for a malformed item.
        """


def fingerprint(*public: object) -> str:
    """Return the fingerprint of a secret from facts that identify it, and are not secret."""
    return sha256(repr(public).encode()).hexdigest()[:32]


def last_write(stat: Stat) -> tuple[int, int]:
    """Return what identifies a znode's value without revealing it, also between clusters."""
    return stat.mzxid, stat.mtime_ms


def text_of(item: StoredItem) -> str:
    """Return an item's value as text. Raises ValueError."""
    return (item.value or b"").decode()


def stored() -> ItemResult:
    return ItemResult(outcome=Outcome.STORED)


def kept(what: str) -> ItemResult:
    return ItemResult(outcome=Outcome.KEPT, message=what)


def unusable(what: str) -> ItemResult:
    return ItemResult(outcome=Outcome.UNUSABLE, message=what)
