"""The records of the topic ``_schemas``, in Confluent's format.

Keys and values are JSON, and a tombstone deletes its key. Compaction compares keys byte by byte, so
the order of the JSON fields in a key must not change.
"""

import base64
import contextlib
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from kavka.management.registry import subjects
from kavka.management.registry.model import (
    Config,
    Content,
    Json,
    Metadata,
    Number,
    Reference,
    RuleSet,
    Version,
)

SCHEMA: Final = "SCHEMA"
CONFIG: Final = "CONFIG"
MODE: Final = "MODE"
DELETE_SUBJECT: Final = "DELETE_SUBJECT"
CLEAR_SUBJECT: Final = "CLEAR_SUBJECT"
CONTEXT: Final = "CONTEXT"
HIGHEST_ID: Final = "HIGHEST_ID"
"""A record type, specific to Kavka, that stores the highest schema id used in a context.

It prevents an id from being reused after compaction has removed the deleted schema that had the id.
The record is written with the key type NOOP, which other registries skip.
"""

_NOOP: Final = "NOOP"
_TENANT: Final = "default"


class Key(NamedTuple):
    """The decoded key of a record in ``_schemas``.

    For the types CONTEXT and HIGHEST_ID, ``name`` is a context name. For other types, it is the
    subject or the scope (see ``subjects.py``) that the record applies to.
    """

    type: str
    name: str
    version: int = 0

    def encode(self) -> bytes:
        fields: dict[str, object]
        if self.type == SCHEMA:
            fields = {"subject": self.name, "version": self.version, "magic": 1}
        elif self.type == CONTEXT:
            fields = {"tenant": _TENANT, "context": self.name, "magic": 0}
        elif self.type == HIGHEST_ID:
            fields = {"keytype": _NOOP, "magic": 0, "highestIdOf": self.name}
        else:
            fields = {"subject": self.name or None, "magic": 0}
        return msgspec.json.encode({"keytype": self.type, **fields})


class Record(NamedTuple):
    """The key and value of a Kafka record in ``_schemas``. The value of a tombstone is None."""

    key: bytes
    value: bytes | None


NO_CHANGE: Final = Record(msgspec.json.encode({"keytype": _NOOP, "magic": 0}), None)
"""A record that every registry skips."""


class _StoredKey(Json, frozen=True):
    keytype: str
    subject: str | None = None
    version: Number = 0
    context: str | None = None
    highest_id_of: str | None = None


class _StoredSchema(Json, frozen=True):
    id: Number
    schema: str
    schema_type: str | None = None
    references: tuple[Reference, ...] | None = None
    metadata: Metadata | None = None
    rule_set: RuleSet | None = None
    md5: str | None = None
    ts: int | None = None
    deleted: bool | None = None
    exact_numbers: bool = False


class _StoredMode(Json, frozen=True):
    mode: str


class _StoredDeletion(Json, frozen=True):
    version: Number


class _StoredId(Json, frozen=True):
    id: Number


_decode_key: Final = msgspec.json.Decoder(_StoredKey).decode
_decode_schema: Final = msgspec.json.Decoder(_StoredSchema).decode


# -- reading: these functions raise msgspec.DecodeError for a malformed record ------------------


def decode_key(data: bytes) -> Key:
    key = _decode_key(data)
    if key.highest_id_of is not None:
        return Key(HIGHEST_ID, key.highest_id_of)
    if key.keytype == CONTEXT:
        return Key(CONTEXT, key.context or subjects.DEFAULT_CONTEXT)
    return Key(key.keytype, subjects.qualify(key.subject or ""), key.version)


def decode_version(key: Key, value: bytes) -> Version:
    stored = _decode_schema(value)
    content = Content(
        stored.schema_type or "AVRO",
        stored.schema,
        stored.references or (),
        stored.metadata,
        stored.rule_set,
    )
    guid = _stored_guid(stored.md5) or content.guid()
    deleted, exact = bool(stored.deleted), stored.exact_numbers
    return Version(key.name, key.version, stored.id, guid, content, stored.ts, deleted, exact)


def _stored_guid(md5: str | None) -> UUID | None:
    """Return the GUID in a stored schema's ``md5`` field, or None if it is missing or invalid.

    Another registry may have computed the GUID differently. Its value must be kept, because
    existing Kafka messages may refer to the schema by that GUID.
    """
    if md5:
        with contextlib.suppress(ValueError):
            return UUID(bytes=base64.b64decode(md5))
    return None


def decode_config(value: bytes) -> Config:
    return msgspec.json.decode(value, type=Config)


def decode_mode(value: bytes) -> str:
    return msgspec.json.decode(value, type=_StoredMode).mode


def decode_deletion(value: bytes) -> int:
    """Return the highest version that a DELETE_SUBJECT record soft-deletes."""
    return msgspec.json.decode(value, type=_StoredDeletion).version


def decode_highest_id(value: bytes) -> int:
    return msgspec.json.decode(value, type=_StoredId).id


# -- writing ------------------------------------------------------------------------------------


def version_record(version: Version) -> Record:
    fields: dict[str, Any] = {
        "subject": version.subject,
        "version": version.number,
        "id": version.id,
        **version.content.to_json(),
        "deleted": version.deleted,
    }
    if version.content.type == "AVRO":
        del fields["schemaType"]
    if version.guid != version.content.guid():
        fields["md5"] = version.guid.bytes
    if version.timestamp is not None:
        fields["ts"] = version.timestamp
    if version.exact_numbers:
        fields["exactNumbers"] = True
    return _record(Key(SCHEMA, *version.key), fields)


def config_record(scope: str, config: Config) -> Record:
    return _record(Key(CONFIG, scope), config)


def mode_record(scope: str, mode: str) -> Record:
    return _record(Key(MODE, scope), _StoredMode(mode))


def deletion_record(subject: str, highest_version: int) -> Record:
    return _record(Key(DELETE_SUBJECT, subject), {"subject": subject, "version": highest_version})


def context_record(context: str) -> Record:
    return _record(Key(CONTEXT, context), {"tenant": _TENANT, "context": context})


def highest_id_record(context: str, schema_id: int) -> Record:
    return _record(Key(HIGHEST_ID, context), _StoredId(schema_id))


def _record(key: Key, value: object) -> Record:
    return Record(key.encode(), msgspec.json.encode(value))
