"""The Avro implementation of :class:`Schema`."""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, Self

from kavka.schemas import json_text
from kavka.schemas.avro import compatibility, decoder, encoder
from kavka.schemas.avro.model import Type
from kavka.schemas.avro.parser import Parser
from kavka.schemas.avro.printer import named_types, print_schema
from kavka.schemas.base import Schema, Vocabulary, all_references, describe_limit
from kavka.schemas.errors import InvalidSchema
from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.limits import Budget, LimitExceeded

_STRING_OR_COMMENT: Final = re.compile(
    r""""(?:[^"\\]++|\\.)*+"?|(//[^\r\n]*|/\*.*?\*/)|/\*.*""", re.DOTALL
)


class AvroSchema(Schema):
    type = "AVRO"

    def __init__(self, text: str, references: Mapping[str, Schema], strict: bool) -> None:
        super().__init__(references)
        imported: dict[str, Type] = {}
        for _, reference in reversed(all_references(references)):
            assert isinstance(reference, AvroSchema)
            imported |= reference._defined
        parser = Parser(imported, strict)
        self._root = parser.parse(json_text.load_schema(_without_comments(text)))
        self._defined: dict[str, Type] = parser.defined
        self.text = print_schema(self._root, self._defined.values(), normalize=False)
        self.name = self._root.name or None

    @cached_property
    def normalized_text(self) -> str:
        return print_schema(self._root, self._defined.values(), normalize=True)

    def resolved_text(self, *, normalize: bool) -> str:
        try:
            return print_schema(self._root, named_types(self._root), normalize=normalize)
        except (LimitExceeded, RecursionError) as error:
            reason = f"the resolved schema is too complex: {describe_limit(error)}"
            raise InvalidSchema(reason) from None

    def formatted(self, format: str | None) -> str:
        return self.resolved_text(normalize=False) if format == "resolved" else self.text

    @cached_property
    def _vocabulary(self) -> Vocabulary:
        return decoder.vocabulary(self._root)

    def _compare(self, writer: Self, budget: Budget) -> Iterable[Incompatibility]:
        return compatibility.compare(self._root, writer._root, budget)

    def _decode(self, payload: bytes, indexes: Sequence[int], native: bool, budget: Budget) -> Any:
        return decoder.decode(self._root, payload, native, budget, self._standard_json)

    def _encode(self, value: Any, indexes: Sequence[int], budget: Budget) -> bytes:
        return encoder.encode(self._root, value, budget, self._standard_json, self._is_assumed)


def _without_comments(text: str) -> str:
    """Replace comments, which Avro's Java library allows, with spaces."""
    if "//" not in text and "/*" not in text:
        return text
    return _STRING_OR_COMMENT.sub(
        lambda found: re.sub(r"[^\n]", " ", found[0]) if found[1] else found[0], text
    )
