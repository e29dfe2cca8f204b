"""The registry's data: schemas, versions, data contracts and configs."""

import hashlib
from dataclasses import dataclass
from functools import cached_property
from typing import Annotated, Any, Final, NamedTuple
from uuid import UUID

import msgspec

from kavka.management.registry.limits import MAX_NUMBER

READWRITE: Final = "READWRITE"
READONLY: Final = "READONLY"
IMPORT: Final = "IMPORT"
MODES: Final = (READWRITE, READONLY, IMPORT)
LATEST: Final = -1

type Number = Annotated[int, msgspec.Meta(ge=LATEST, le=MAX_NUMBER)]
type Rule = dict[str, str | bool | int | list[str] | dict[str, str] | None]


class Json(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """Base class of JSON objects. Their field names are in camel case."""


class Reference(Json, frozen=True, order=True):
    """A reference from one schema to another, which is identified by its subject and version.

    ``name`` is the name under which the referencing schema imports the other one.
    """

    name: str
    subject: str
    version: Number


class Metadata(Json, frozen=True):
    """The metadata of a data contract."""

    tags: dict[str, list[str]] | None = None
    properties: dict[str, str] | None = None
    sensitive: list[str] | None = None

    def updated(self, other: "Metadata") -> "Metadata":
        """Merge ``other`` into a copy of this metadata."""
        return Metadata(
            {**(self.tags or {}), **(other.tags or {})} or None,
            {**(self.properties or {}), **(other.properties or {})} or None,
            sorted({*(self.sensitive or ()), *(other.sensitive or ())}) or None,
        )


class RuleSet(Json, frozen=True):
    """The rules of a data contract. The registry stores them, and clients run them."""

    migration_rules: list[Rule] | None = None
    domain_rules: list[Rule] | None = None
    encoding_rules: list[Rule] | None = None
    enable_at: str | None = None

    def updated(self, other: "RuleSet") -> "RuleSet":
        """Return a copy of this rule set with the rules of ``other`` added.

        If both have a rule with the same name, the rule from ``other`` is used.
        """
        return RuleSet(
            _merge_rules(self.migration_rules, other.migration_rules),
            _merge_rules(self.domain_rules, other.domain_rules),
            _merge_rules(self.encoding_rules, other.encoding_rules),
            other.enable_at or self.enable_at,
        )

    def has_type(self, type: str) -> bool:
        """Return whether one of the rules is of this type, such as ``ENCRYPT``."""
        lists = self.migration_rules, self.domain_rules, self.encoding_rules
        return any(rule.get("type") == type for rules in lists for rule in rules or ())


def _merge_rules(first: list[Rule] | None, second: list[Rule] | None) -> list[Rule] | None:
    replaced = {str(rule.get("name")) for rule in second or ()}
    kept = [rule for rule in first or () if str(rule.get("name")) not in replaced]
    return [*kept, *(second or ())] or None


class Config(Json, frozen=True):
    """The settings of a subject or context. A field that is None inherits its value."""

    compatibility_level: str | None = None
    compatibility_group: str | None = None
    compatibility_policy: str | None = None
    normalize: bool | None = None
    validate_fields: bool | None = None
    validate_new_schemas: bool | None = None
    alias: str | None = None
    default_metadata: Metadata | None = None
    override_metadata: Metadata | None = None
    default_rule_set: RuleSet | None = None
    override_rule_set: RuleSet | None = None

    @property
    def has_contract(self) -> bool:
        """Whether the config gives metadata or rules to new versions."""
        metadata = self.default_metadata or self.override_metadata
        return bool(metadata or self.default_rule_set or self.override_rule_set)

    def updated(self, other: "Config") -> "Config":
        """Return a copy of this config, overridden by the fields of ``other`` that are not None."""
        fields = msgspec.structs.asdict(other).items()
        return msgspec.structs.replace(self, **{k: v for k, v in fields if v is not None})


@dataclass(frozen=True)
class Content:
    """Everything that a schema id stands for: type, text, references, metadata and rules."""

    type: str
    text: str
    references: tuple[Reference, ...] = ()
    metadata: Metadata | None = None
    rule_set: RuleSet | None = None

    @property
    def contract(self) -> bytes:
        """The metadata and rules in a canonical encoding; empty if there are none."""
        if self.metadata is None and self.rule_set is None:
            return b""
        return msgspec.json.encode((self.metadata, self.rule_set), order="deterministic")

    @cached_property
    def digest(self) -> bytes:
        """A SHA-256 hash for testing whether two contents are equal.

        The GUID is not used for this, because it is an MD5 hash, which can have collisions.
        """
        header = msgspec.json.encode((self.type, self.references, self.contract))
        return hashlib.sha256(header + self.text.encode()).digest()

    def guid(self) -> UUID:
        """Compute the schema's GUID.

        For a schema without metadata and rules, Confluent's registry computes the same GUID.
        """
        md5 = hashlib.md5(self.text.encode(), usedforsecurity=False)
        for each in self.references:
            md5.update(f"{each.name}{each.subject}".encode())
            md5.update(each.version.to_bytes(4, signed=True))
        md5.update(self.contract)
        return UUID(bytes=md5.digest())

    def to_json(self) -> dict[str, Any]:
        """Return the JSON fields that appear both in API responses and in ``_schemas`` records."""
        optional = {
            "references": self.references or None,
            "metadata": self.metadata,
            "ruleSet": self.rule_set,
        }
        present = {name: value for name, value in optional.items() if value is not None}
        return {"schemaType": self.type, **present, "schema": self.text}


class Version(NamedTuple):
    """One version of a subject."""

    subject: str
    number: int
    id: int
    guid: UUID
    content: Content
    timestamp: int | None = None  # registration time, in Unix ms
    deleted: bool = False  # soft-deleted
    exact_numbers: bool = False  # has fractions, and was not stored by a release that rounded them

    @property
    def key(self) -> tuple[str, int]:
        return self.subject, self.number


class SchemaRequest(Json, frozen=True):
    """The body of a request that registers, looks up or checks a schema."""

    schema: str | None = None
    schema_type: str | None = None
    references: tuple[Reference, ...] | None = None
    metadata: Metadata | None = None
    rule_set: RuleSet | None = None
    id: Number | None = None  # some clients send 0 or -1 for none
    version: Number | None = None  # 0 is none; LATEST demands that the schema becomes the latest
    guid: str | None = None

    @property
    def is_descriptor(self) -> bool:
        """Whether the schema is a base64-encoded Protobuf descriptor rather than ``.proto`` text.

        The two are distinguished by ``;`` and ``{``, which base64 never contains.
        """
        text = self.schema or ";"
        return self.schema_type == "PROTOBUF" and ";" not in text and "{" not in text

    @property
    def wanted_id(self) -> int | None:
        return self.id if self.id is not None and self.id > 0 else None

    @property
    def wanted_version(self) -> int | None:
        return self.version if self.version is not None and self.version > 0 else None
