"""The keys and values of internal topics as JSON values, in the form that Kafka's tools print.

Fields have their camel-case names and appear in schema order. Bytes are shown as Base64, and a
tagged field appears only if it is set. The functions raise MalformedFrame for data that they cannot
read.
"""

import base64
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kavka.protocol import codec
from kavka.protocol.errors import MalformedFrame
from kavka.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from kavka.protocol.records import consumer_groups, internal_topics, share_groups, share_state
from kavka.protocol.records.internal_topics import (
    GroupMetadataKey,
    GroupMetadataValue,
    OffsetCommitKey,
    OffsetCommitValue,
    TransactionLogKey,
    TransactionLogValue,
)
from kavka.protocol.schema import Field, Message, Struct

_CONSUMER: Final = "consumer"  # the only protocol type whose member metadata is decoded


class RecordTypes(NamedTuple):
    """The layouts of a record's key and value."""

    key: type[Message]
    value: type[Message]


type TypeLookup = Callable[[int], RecordTypes | None]
"""A function that returns the layouts of one topic's record type, or None if it is unknown."""


def offsets_types(key_version: int) -> RecordTypes | None:
    """Return the layouts of a record type of ``__consumer_offsets``."""
    if 0 <= key_version <= internal_topics.OFFSET_KEY_VERSION:
        return RecordTypes(OffsetCommitKey, OffsetCommitValue)
    if key_version == internal_topics.GROUP_KEY_VERSION:
        return RecordTypes(GroupMetadataKey, GroupMetadataValue)
    types = consumer_groups.types_of(key_version) or share_groups.types_of(key_version)
    return None if types is None else RecordTypes(*types)


def transaction_types(key_version: int) -> RecordTypes | None:
    """Return the layouts of a record type of ``__transaction_state``."""
    if key_version == internal_topics.TRANSACTION_KEY_VERSION:
        return RecordTypes(TransactionLogKey, TransactionLogValue)
    return None


def share_state_types(record_type: int) -> RecordTypes | None:
    """Return the layouts of a record type of ``__share_group_state``."""
    values: dict[int, type[Message]] = {
        0: share_state.ShareSnapshotValue,
        1: share_state.ShareUpdateValue,
    }
    if record_type not in values:
        return None
    return RecordTypes(share_state.ShareStateKey, values[record_type])


def version_of(data: bytes) -> int:
    """Return the number that a key or value starts with. For a key, it is the record type."""
    if len(data) < 2:
        raise MalformedFrame("There is no version.")
    return int.from_bytes(data[:2], "big", signed=True)


def fields_of(
    cls: type[Message], data: bytes, version: int, *, embedded: bool = True
) -> dict[str, Any]:
    """Return the fields of a key or value that has the layout ``cls``.

    With ``embedded``, the subscriptions and assignments of a group's members are decoded too.
    """
    if not cls.MIN_VERSION <= version <= cls.MAX_VERSION:
        raise MalformedFrame(f"Version {version} is unknown.")
    shown = _as_json(codec.decode(cls, data, version, 2), version)
    if embedded and cls is GroupMetadataValue and shown["protocolType"] == _CONSUMER:
        for member in shown["members"]:
            _open(member, "subscription", ConsumerProtocolSubscription)
            _open(member, "assignment", ConsumerProtocolAssignment)
    return shown


def _open(member: dict[str, Any], field: str, cls: type[Message]) -> None:
    """Decode the Base64 value ``member[field]`` as a ``cls`` message, in place.

    A value that is not a valid message is left unchanged.
    """
    data = base64.b64decode(member[field])
    try:
        # A newer, unknown version starts with the fields of the latest known one.
        version = min(version_of(data), cls.MAX_VERSION)
        member[field] = _as_json(codec.decode(cls, data, version, 2), version)
    except MalformedFrame:
        pass  # clients may send arbitrary bytes, which stay in Base64


def _as_json(message: Struct, version: int) -> dict[str, Any]:
    """Return the fields that a message has in ``version``, under their Kafka schema names."""
    shown = {}
    for field in message.FIELDS:
        value = getattr(message, field.name)
        if field.present(version) and (field.tag is None or value != field.default):
            shown[_camel_case(field.name)] = _value(value, field, version)
    return shown


def _value(value: Any, field: Field, version: int) -> Any:
    if value is None:
        return None
    if isinstance(value, Struct):
        return _as_json(value, version)
    if isinstance(value, list):
        element = field.element
        return [
            _value(each, element, version)
            if isinstance(element, Field)
            else _as_json(each, version)
            for each in value
        ]
    if field.kind == "uuid":
        return base64.urlsafe_b64encode(value).rstrip(b"=").decode()
    if isinstance(value, (bytes, memoryview)):
        return base64.b64encode(value).decode()
    return value


def _camel_case(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(map(str.capitalize, others))
