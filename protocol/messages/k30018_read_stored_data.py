"""ReadStoredData (private API): what users have stored in a cluster, for a backup.

That is everything but topics, committed offsets, ACLs and quotas, which Kafka's APIs give out.
"""

from typing import Final

from kavka.protocol.schema import (
    Message,
    Struct,
    array,
    binary,
    boolean,
    int16,
    int32,
    int64,
    string,
)

# The kinds of items. Backups store them, with the meaning of each name and key.
BROKERS: Final = "brokers"  # the broker id, or nothing for the defaults; the setting
GROUPS: Final = "groups"  # the group id; the config
USERS: Final = "users"  # the user name
DELEGATION_TOKENS: Final = "delegation-tokens"  # the token id; a digest of its HMAC
CONSOLE: Final = "console/"  # followed by the kind of the console's entries; the entry's name

RESTORES: Final = "restores"
"""The kind of the console's entries whose names say what restores have brought to this cluster."""


def takeover_mark(topic_id: str, end_offset: int) -> str:
    """Return the mark that gives the registry a restored ``_schemas`` that ends at this offset."""
    return f"schemas-{topic_id}-{end_offset}"


class StoredItem(Struct):
    """One thing that a user has stored. A withheld secret has only its kind and its fingerprint."""

    kind: str = string()
    name: str = string()
    key: str = string()
    value: bytes | None = binary(nullable=True, default=None)
    fingerprint: str = string()  # only of a secret; tells it from others, and reveals nothing


class ReadStoredDataRequest(Message, key=30_018, versions=(0, 0), flexible=0):
    with_secrets: bool = boolean()  # of the brokers' settings, only this broker's own


class ReadStoredDataResponse(Message, key=30_018, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable=True, default=None)
    created_ms: int = int64()  # when the cluster got its id, which a replacement may be given too
    restricted_principal: str = string()  # the client's, if ACLs apply to it
    items: list[StoredItem] = array(StoredItem)
