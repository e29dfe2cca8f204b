"""The interface that the three schema types share."""

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from functools import cached_property
from typing import Any, ClassVar, Final, Literal, Self, get_args

from kavka.schemas import limits
from kavka.schemas.errors import InvalidRecord, shorten
from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.limits import Budget, LimitExceeded

SchemaType = Literal["AVRO", "JSON", "PROTOBUF"]
SCHEMA_TYPES: Final[tuple[SchemaType, ...]] = get_args(SchemaType)

_CONSTANTS: Final = ("null", "true", "false", "NaN", "-Infinity")
_NUMBER_OR_TIME: Final = re.compile(r"[-+.\d]*+(?:[eT][-+.\d]*+)?[Zs]?", re.IGNORECASE)
BASE64: Final = re.compile(r"[a-z\d+/=]*", re.IGNORECASE)

Vocabulary = set[str | re.Pattern[str]]
"""Names, and patterns that match every part of other texts, such as ``BASE64``."""


class Schema(ABC):
    """A parsed schema, together with the schemas that it references.

    Use ``parse_schema`` to create one.
    """

    type: ClassVar[SchemaType]

    text: str
    """The text that the registry stores, without the input's formatting and comments."""

    name: str | None
    """The full name of the Avro type or of the first Protobuf message, or a JSON schema's title."""

    _standard_json = False
    _is_assumed = False
    _declared_names = True

    def __init__(self, references: Mapping[str, "Schema"]) -> None:
        self.references: Final = dict(references)
        self.reference_depth: Final[int] = max(
            (each.reference_depth + 1 for each in references.values()), default=0
        )

    @property
    @abstractmethod
    def normalized_text(self) -> str:
        """The schema in normalized form, which the registry stores if normalization is enabled.

        Parsing this text gives an equivalent schema.
        """

    @property
    def identity(self) -> str:
        """A text that is equal for two schemas if a subject treats them as one version."""
        return self.text

    def resolved_text(self, *, normalize: bool) -> str:
        """Return the text with the referenced types written out, which only Avro can express.

        Raises InvalidSchema if that text would exceed a limit, or define a name twice.
        """
        return self.normalized_text if normalize else self.text

    def formatted(self, format: str | None) -> str:
        """Return the schema's text in the format that a REST request's ``format`` parameter names.

        For Avro, ``"resolved"`` gives :meth:`resolved_text`. For Protobuf, ``"serialized"`` gives a
        base64-encoded ``FileDescriptorProto``, and ``"ignore_extensions"`` the text without
        extensions and custom options. In all other cases, the result is :attr:`text`.
        """
        return self.text

    @property
    def message_names(self) -> Sequence[str]:
        """The full names of a Protobuf schema's message types. Empty for Avro and JSON Schema."""
        return ()

    def message_indexes(self, name: str | None = None) -> tuple[int, ...]:
        """Return the message indexes of the Protobuf message ``name`` (by default the first one).

        The indexes give the position of the message's definition in the file. For example, ``(1,
        0)`` is the first message nested in the second top-level message. For Avro and JSON Schema,
        the result is empty.
        """
        if name is not None:
            raise InvalidRecord("only Protobuf schemas have named messages")
        return ()

    def with_standard_json(self, *, declared_names: bool = False, assumed: bool = False) -> Self:
        """Return a copy whose JSON values follow the specification of Avro or Protobuf.

        Confluent's console tools use that form. In Avro, bytes are one character each, logical
        types are not converted, and a union names its branch. In Protobuf, 64-bit integers are
        strings, and names are in lowerCamelCase unless ``declared_names`` is set.

        If the form is only ``assumed``, an Avro decimal such as "12.34" is refused as ambiguous.
        """
        schema = copy(self)
        schema._standard_json, schema._declared_names = True, declared_names
        schema._is_assumed = assumed
        return schema

    def incompatibilities(self, writer: "Schema") -> list[Incompatibility]:
        """Return the reasons why this schema cannot read all data written with schema ``writer``.

        The list is empty if this schema can read all such data.
        """
        if not isinstance(writer, type(self)):
            return [
                Incompatibility(
                    f"the reader's schema type is {self.type}, but the writer's is {writer.type}"
                )
            ]
        reasons: dict[str, Incompatibility] = {}
        try:
            for reason in self._compare(writer, Budget(limits.MAX_COMPARISON_STEPS)):
                text = shorten(reason.text, 600)
                reasons.setdefault(text, reason._replace(text=text))
                if len(reasons) == limits.MAX_REASONS:
                    break
        except (LimitExceeded, RecursionError) as error:
            return [
                *reasons.values(),
                Incompatibility(f"the schemas are too complex to compare: {describe_limit(error)}"),
            ]
        return list(reasons.values())

    def decode(
        self,
        payload: bytes,
        *,
        indexes: Sequence[int] = (),
        native: bool = False,
        steps: int | None = None,
    ) -> Any:
        """Decode a record's key or value, given without its wire format prefix.

        By default, the result can be passed to ``json.dumps``: bytes become base64 strings, dates
        and times become ISO 8601 strings, and decimals, NaN and infinities become strings too. If
        ``native`` is true, these values are returned as Python objects instead.

        ``indexes`` selects the Protobuf message type (see :meth:`message_indexes`). Raises
        InvalidRecord if the payload does not match the schema or exceeds a limit. ``steps``
        replaces the usual limit on work.
        """
        if len(payload) > limits.MAX_PAYLOAD_BYTES:
            raise InvalidRecord(f"the record is larger than {limits.MAX_PAYLOAD_BYTES:,} bytes")
        try:
            return self._decode(payload, indexes, native, Budget(steps or limits.MAX_RECORD_STEPS))
        except (LimitExceeded, RecursionError) as error:
            raise _too_complex(error) from None

    @cached_property
    def is_bounded_by_steps(self) -> bool:
        """Whether decoding a small payload in few steps always takes little time."""
        return True

    def may_generate(self, text: str) -> bool:
        """Return whether a token of decoded JSON can contain ``text`` if no stored string does.

        That holds for parts of names, numbers and times, for example. Case is ignored.
        """
        if self._vocabulary is None:
            return True
        pattern = re.compile(re.escape(text), re.IGNORECASE)
        known: Vocabulary = {_NUMBER_OR_TIME, *_CONSTANTS, *self._vocabulary}
        return any(
            pattern.search(each) if isinstance(each, str) else each.fullmatch(text)
            for each in known
        )

    @cached_property
    def _vocabulary(self) -> Vocabulary | None:
        """The texts that decoding adds, besides constants, numbers and times. None if unknown."""
        return None

    def encode(self, value: Any, *, indexes: Sequence[int] = ()) -> bytes:
        """Validate a value against the schema and encode it. Raises InvalidRecord if it is invalid.

        The value may be in either form that :meth:`decode` returns: JSON-compatible or native.
        """
        try:
            return self._encode(value, indexes, Budget(limits.MAX_RECORD_STEPS))
        except (LimitExceeded, RecursionError) as error:
            raise _too_complex(error) from None

    @abstractmethod
    def _compare(self, writer: Self, budget: Budget) -> Iterable[Incompatibility]: ...

    @abstractmethod
    def _decode(
        self, payload: bytes, indexes: Sequence[int], native: bool, budget: Budget
    ) -> Any: ...

    @abstractmethod
    def _encode(self, value: Any, indexes: Sequence[int], budget: Budget) -> bytes: ...


def all_references(references: Mapping[str, Schema]) -> list[tuple[str, Schema]]:
    """Return ``(name, schema)`` for each direct and indirect reference, in breadth-first order."""
    found = list(references.items())
    seen = {(name, schema.text) for name, schema in found}
    for _, schema in found:  # the loop also visits the items that it appends
        for name, reference in schema.references.items():
            if (name, reference.text) not in seen:
                seen.add((name, reference.text))
                found.append((name, reference))
    return found


def describe_limit(error: LimitExceeded | RecursionError) -> str:
    return str(error) if isinstance(error, LimitExceeded) else "it is nested too deeply"


def _too_complex(error: LimitExceeded | RecursionError) -> InvalidRecord:
    return InvalidRecord(f"the record is too complex: {describe_limit(error)}")
