"""Decoding of internal topic records to JSON, in the format of Kafka's ``DumpLogSegments``.

For streams groups, only the record type is shown.
"""

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from kavka.protocol.errors import KafkaError, MalformedFrame
from kavka.protocol.records.internal_json import (
    TypeLookup,
    fields_of,
    offsets_types,
    share_state_types,
    transaction_types,
    version_of,
)
from kavka.protocol.records.record import Record


class Decoded(NamedTuple):
    """A record's key and value as text. A field that is None is omitted from the output."""

    key: str | None
    payload: str | None


type RecordDecoder = Callable[[Record], Decoded]


def decode_offsets_record(record: Record) -> Decoded:
    """Decode a record of ``__consumer_offsets``."""
    return _decode(record, offsets_types)


def decode_transaction_record(record: Record) -> Decoded:
    """Decode a record of ``__transaction_state``."""
    return _decode(record, transaction_types)


def decode_share_state_record(record: Record) -> Decoded:
    """Decode a record of ``__share_group_state``."""
    return _decode(record, share_state_types)


def _decode(record: Record, types_of: TypeLookup) -> Decoded:
    if record.key is None:
        return Decoded(f"Error at offset {record.offset}, skipping. It has no key.", None)
    try:
        version = version_of(record.key)
        types = types_of(version)
        if types is None:
            return Decoded(
                f"Unknown record type {version} at offset {record.offset}, skipping.", None
            )
        key = {"type": str(version), "data": fields_of(types.key, record.key, version)}
        if record.value is None:
            return Decoded(_dumps(key), "<DELETE>")
        version = version_of(record.value)
        value = {"version": str(version), "data": fields_of(types.value, record.value, version)}
    except (MalformedFrame, KafkaError) as error:
        return Decoded(f"Error at offset {record.offset}, skipping. {error}", None)
    return Decoded(_dumps(key), _dumps(value))


def _dumps(value: dict[str, Any]) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))
