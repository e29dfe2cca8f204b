"""Kafka's formatter classes for the records of the internal topics."""

from collections.abc import Container, Mapping
from typing import Final

import click

from kavka.cli.records.record_format import UnreadableRecord
from kavka.client.consumer.found import FoundRecord
from kavka.client.json_layout import compact
from kavka.protocol.errors import KafkaError, MalformedFrame
from kavka.protocol.records import internal_json
from kavka.protocol.records.internal_json import fields_of, version_of

_FORMATTERS: Final[Mapping[str, tuple[internal_json.TypeLookup, Container[int]]]] = {
    "OffsetsMessageFormatter": (internal_json.offsets_types, (0, 1)),
    "GroupMetadataMessageFormatter": (internal_json.offsets_types, (2,)),
    "ShareGroupMessageFormatter": (internal_json.offsets_types, range(10, 16)),
    "ShareGroupStateMessageFormatter": (internal_json.share_state_types, (0, 1)),
    "TransactionLogMessageFormatter": (internal_json.transaction_types, (0,)),
    "NoOpMessageFormatter": (internal_json.offsets_types, ()),
}
"""The layouts that each class reads, and the record types that it prints."""


class InternalFormatter:
    """Formatter that prints records as JSON, like Kafka's ``CoordinatorRecordMessageFormatter``."""

    def __init__(self, java_class: str, separator: bytes) -> None:
        """Create the formatter. Raises UsageError if the class is unknown."""
        name = java_class.rpartition(".")[2]
        if name not in _FORMATTERS:
            raise click.UsageError(
                f"--formatter {java_class} is not supported because it requires a JVM. "
                f"Built-in classes include {', '.join(_FORMATTERS)}"
            )
        self._types_of, self._printed = _FORMATTERS[name]
        self._separator = separator

    async def line(self, record: FoundRecord, delivery_count: int = 0) -> bytes:
        """Format a record, or return nothing if it has another type. Raises UnreadableRecord."""
        if record.key is None or not self._printed:
            return b""
        try:
            kind = version_of(record.key)
            if kind not in self._printed or (types := self._types_of(kind)) is None:
                return b""
            key = {"type": kind, "data": fields_of(types.key, record.key, kind)}
            value = None
            if record.value is not None:
                version = version_of(record.value)
                fields = fields_of(types.value, record.value, version, embedded=False)
                value = {"version": version, "data": fields}
        except (MalformedFrame, KafkaError) as error:
            message = f"Could not read record at offset {record.offset} due to: {error}"
            raise UnreadableRecord(message) from None
        return compact({"key": key, "value": value}).encode() + self._separator
