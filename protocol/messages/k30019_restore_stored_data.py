"""RestoreStoredData (private API): add the items of ReadStoredData that a cluster lacks."""

from enum import IntEnum
from typing import Final

from kavka.protocol.messages.k30018_read_stored_data import StoredItem
from kavka.protocol.schema import Message, Struct, array, int8, int16, int32, string

ITEMS_MAX: Final = 20  # in one request; an item can have 512 KiB


class Outcome(IntEnum):
    """The outcome for one item."""

    STORED = 0  # now, or earlier
    KEPT = 1  # the cluster keeps its own instead
    UNUSABLE = 2  # a token that would not work in this cluster
    REFUSED = 3


class ItemResult(Struct):
    outcome: int = int8()
    message: str = string()  # names the item, unless it is stored


class RestoreStoredDataRequest(Message, key=30_019, versions=(0, 0), flexible=0):
    items: list[StoredItem] = array(StoredItem)  # a broker takes no other broker's settings


class RestoreStoredDataResponse(Message, key=30_019, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable=True, default=None)
    results: list[ItemResult] = array(ItemResult)
