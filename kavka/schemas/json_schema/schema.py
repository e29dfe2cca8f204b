"""The JSON Schema implementation of :class:`Schema`."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import date, time
from functools import cached_property
from typing import Any, Final, NamedTuple, Self
from urllib.parse import urljoin
from uuid import UUID

import attrs
import jsonschema
from jsonschema.exceptions import UnknownType
from jsonschema_specifications import REGISTRY as META_SCHEMAS
from referencing import Registry, Resource, Specification
from referencing import jsonschema as specifications
from referencing.exceptions import Unresolvable

from kavka.runtime.exact_json import as_written, float_if_exact
from kavka.schemas import json_text
from kavka.schemas.base import Schema, Vocabulary
from kavka.schemas.errors import InvalidRecord, InvalidSchema, shorten, show
from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.json_schema import keywords
from kavka.schemas.json_schema.compatibility import Comparison
from kavka.schemas.json_schema.keywords import Keywords, Steps, subschemas
from kavka.schemas.json_schema.patterns import Patterns, is_balanced
from kavka.schemas.json_schema.validation import find_error
from kavka.schemas.limits import Budget


class _Draft(NamedTuple):
    validator: Any
    specification: Specification[Any]
    rules: Mapping[str, keywords.Rule]

    @property
    def ignores_siblings(self) -> bool:
        """Whether the other keywords of a subschema with ``$ref`` have no effect."""
        return "$anchor" not in self.rules

    def checks(self, subschema: Keywords, keyword: str) -> bool:
        """Return whether a mistake in or below a keyword makes a new schema invalid."""
        return keyword in self.rules and self.rules[keyword].is_checked(subschema)


def _draft(validator: Any, library: Specification[Any], rules: dict[str, keywords.Rule]) -> _Draft:
    # The library's own search for subschemas fails on some valid ones, and on malformed ones.
    specification = attrs.evolve(  # type: ignore[misc]
        library, subresources_of=lambda node: (each for _, each in subschemas(_keywords(node)))
    )
    return _Draft(validator, specification, rules)


_DRAFTS: Final = {
    "draft-04": _draft(jsonschema.Draft4Validator, specifications.DRAFT4, keywords.DRAFT_4),
    "draft-06": _draft(jsonschema.Draft6Validator, specifications.DRAFT6, keywords.DRAFT_6),
    "draft-07": _draft(jsonschema.Draft7Validator, specifications.DRAFT7, keywords.DRAFT_7),
    "2019-09": _draft(
        jsonschema.Draft201909Validator, specifications.DRAFT201909, keywords.DRAFT_2019
    ),
    "2020-12": _draft(
        jsonschema.Draft202012Validator, specifications.DRAFT202012, keywords.DRAFT_2020
    ),
}
_DRAFT_4_BOUND: Final = re.compile(r'"exclusiveM(?:in|ax)imum":(?:true|false)')
_MAX_ID_LENGTH: Final = 4_000
_REFERENCE_KEYWORDS: Final = ("$recursiveRef", "$dynamicRef", "$ref")
# The exceptions that a malformed keyword can cause in a subschema that only a $ref leads to.
_MALFORMED: Final = (AttributeError, TypeError, ValueError, LookupError, ArithmeticError)


_Subschema = tuple[Any, Any, Steps]
"""A subschema, the resolver for its references, and its path."""


class JsonSchema(Schema):
    """A JSON schema.

    A new (``strict``) schema is refused for a mistake in a part that Confluent's registry reads.
    Other mistakes, and all those in stored schemas, are tolerated: a malformed keyword is ignored,
    and a ``$ref`` without a target fails only the records that reach it.
    """

    type = "JSON"

    def __init__(self, text: str, references: Mapping[str, Schema], strict: bool) -> None:
        super().__init__(references)
        self._document: Any = json_text.load_schema(text, quote_constants=True)
        if not isinstance(self._document, dict | bool):
            raise InvalidSchema("a JSON schema must be an object or a boolean", "#")
        self.text = json_text.dumps(self._document)  # before the document is tidied
        root = _keywords(self._document)
        self.name = root["title"] if isinstance(root.get("title"), str) else None
        dialect = str(root.get("$schema"))
        if "json-schema.org/schema" in dialect and _DRAFT_4_BOUND.search(self.text):
            dialect = "draft-04"  # this URI has stood for several drafts
        self._draft = next(
            (draft for name, draft in _DRAFTS.items() if name in dialect), _DRAFTS["draft-07"]
        )
        self._mistakes: dict[int, dict[str, str]] = {}  # by id() of the subschema, and keyword
        self._tidy(root, 0, ())
        _alias_definitions(root)
        self._resource: Resource[Any] = self._draft.specification.create_resource(self._document)
        self._targets: dict[int, Any] = {}
        try:
            self._registry = self._build_registry()
            self._resolve_references(strict)
        except InvalidSchema:
            raise
        except _MALFORMED as error:
            raise InvalidSchema(f"malformed schema: {shorten(str(error))}") from None

    @cached_property
    def normalized_text(self) -> str:
        return json_text.dumps(json_text.loads(self.text), sort_keys=True)

    def _tidy(self, node: Keywords, id_length: int, path: Steps) -> None:
        """Note the malformed keywords of a subschema and of those in it, and remove most of them.

        Raises InvalidSchema if nested ids are too long in total. They combine into a base URI that
        is copied for every ``$id`` and ``$ref`` below it, which could use a lot of memory.
        """
        for keyword, value in list(node.items()):
            rule = self._draft.rules.get(keyword)
            if rule and not rule.accepts(value):
                reason = f"expected {rule.expected}, got {show(value)}"
                self._mistakes.setdefault(id(node), {})[keyword] = reason
                if not isinstance(value, dict):  # a $ref may point into an object
                    del node[keyword]
        for key in ("$id", "id"):
            id_length += len(node[key]) if isinstance(node.get(key), str) else 0
        if id_length > _MAX_ID_LENGTH:
            reason = f"nested ids have over {_MAX_ID_LENGTH:,} characters together"
            raise InvalidSchema(reason, _place(("#", *path)))
        for steps, child in subschemas(node):
            self._tidy(child, id_length, path + steps)

    def _build_registry(self) -> Registry[Any]:
        """Build the ``referencing.Registry`` in which the targets of ``$ref`` are looked up.

        Each referenced schema is added under its reference name, and also under that name resolved
        against the URIs of the schema that references it.
        """
        own_uri = self._resource.id() or ""
        resources = {own_uri: self._resource}
        uris: dict[JsonSchema, set[str]] = {self: set()}
        owners = [self]
        for owner in owners:  # breadth-first, so the nearest reference with a given URI wins
            bases = {"", owner._resource.id() or "", *uris[owner]}
            for name, reference in owner.references.items():
                assert isinstance(reference, JsonSchema)
                joined = {urljoin(base, name).rstrip("#") for base in bases}
                for uri in joined:
                    resources.setdefault(uri, reference._resource)
                if reference not in uris:
                    uris[reference] = joined
                    owners.append(reference)
        for uri, resource in META_SCHEMAS.items():
            for spelling in (uri.replace("http:", "https:"), uri.replace("https:", "http:")):
                if spelling != uri and f'"$ref":"{spelling}' in self.text:
                    resources.setdefault(spelling, resource)
        for reference in self.references.values():
            assert isinstance(reference, JsonSchema)
            self._targets |= reference._targets
        try:
            # Index the ids and anchors now. Otherwise, the library would do so for every lookup.
            return Registry().with_resources(resources.items()).crawl()
        except _MALFORMED:
            return Registry(resources)  # type: ignore[call-arg]

    def _resolve_references(self, strict: bool) -> None:
        """Find the target of every ``$ref``. If ``strict``, check the subschemas in use."""
        root = META_SCHEMAS.combine(self._registry).resolver(self._resource.id() or "")
        used: list[_Subschema] = [(self._document, root, ("#",))]
        unused: list[_Subschema] = []
        seen: set[int] = set()
        while used or unused:
            pending = used or unused
            is_checked = strict and pending is used
            node, resolver, path = pending.pop()
            if not isinstance(node, dict) or id(node) in seen:
                continue
            seen.add(id(node))
            is_only_reference = isinstance(node.get("$ref"), str) and self._draft.ignores_siblings
            if is_checked and not is_only_reference:
                self._check(node, path)
            if pending is used:
                for keyword in self._mistakes.get(id(node), ()):
                    node.pop(keyword, None)
            pending += self._link((node, resolver, path), root, is_checked=is_checked)
            for steps, child in subschemas(node):
                is_unused = is_only_reference or not self._draft.checks(node, str(steps[0]))
                entry = child, self._resolver_in(child, resolver), path + steps
                (unused if is_unused else pending).append(entry)

    def _link(self, subschema: _Subschema, root: Any, *, is_checked: bool) -> list[_Subschema]:
        """Record and return the targets of a subschema's own references."""
        node, resolver, path = subschema
        if id(node) in self._targets:  # a referenced schema has resolved it
            return []
        targets: list[_Subschema] = []
        for keyword in filter(node.__contains__, _REFERENCE_KEYWORDS):
            if target := _look_up(node[keyword], resolver, root):
                self._targets[id(node)] = target.contents
                targets.append((target.contents, target.resolver, (node[keyword],)))
            elif is_checked and self._draft.checks(node, keyword):
                reason = f"{show(node[keyword])} is not in the schema or in its references"
                raise InvalidSchema(reason, _place((*path, keyword)))
        return targets

    def _resolver_in(self, node: Keywords, outer: Any) -> Any:
        if "$id" in node or "id" in node:
            with suppress(*_MALFORMED):  # an id that is not a URI changes nothing
                return outer.in_subresource(self._draft.specification.create_resource(node))
        return outer

    def _check(self, node: Keywords, path: Steps) -> None:
        for keyword, reason in self._mistakes.get(id(node), {}).items():
            if self._draft.checks(node, keyword):
                raise InvalidSchema(reason, _place((*path, keyword)))
        for pattern in (node.get("pattern"), *_keywords(node.get("patternProperties"))):
            if isinstance(pattern, str) and not is_balanced(pattern):
                raise InvalidSchema(f"invalid regular expression {show(pattern)}", _place(path))

    def _compare(self, writer: Self, budget: Budget) -> Iterable[Incompatibility]:
        ignores_siblings = self._draft.ignores_siblings and writer._draft.ignores_siblings
        comparison = Comparison(self._targets | writer._targets, budget, ignores_siblings)
        try:
            return comparison.compare(self._document, writer._document)
        except _MALFORMED as error:
            return [Incompatibility(f"one of the schemas is malformed: {error}")]

    @cached_property
    def is_bounded_by_steps(self) -> bool:
        # Regular expressions have a time limit instead.
        references = self.references.values()
        return '"pattern' not in self.text and all(each.is_bounded_by_steps for each in references)

    @cached_property
    def _vocabulary(self) -> Vocabulary:
        return set()

    def _decode(self, payload: bytes, indexes: Sequence[int], native: bool, budget: Budget) -> Any:
        return self._validated(payload, native, Patterns(budget))

    def _encode(self, value: Any, indexes: Sequence[int], budget: Budget) -> bytes:
        with _as_invalid_json():
            payload = json_text.dumps(value, default=_to_json).encode()
        self._validated(payload, False, patterns := Patterns(budget))
        if patterns.unsupported is not None:
            raise InvalidRecord(f"the pattern {show(patterns.unsupported)} cannot be evaluated")
        return payload

    def _validated(self, payload: bytes, native: bool, patterns: Patterns) -> Any:
        patterns.budget.spend(sum(map(payload.count, b"{[")) // 4)  # limit containers first
        with _as_invalid_json():
            text = payload.decode("utf-8-sig")
            value = json_text.loads(text, float_if_exact if native else as_written)
            if b"\\ud" in payload or b"\\uD" in payload:
                json_text.dumps(value).encode()  # fails on an unpaired surrogate
        try:
            error = find_error(
                self._draft.validator,
                self._document,
                self._registry,
                self._targets,
                value,
                patterns,
            )
        except (Unresolvable, UnknownType, *_MALFORMED) as failure:
            raise InvalidRecord(f"the schema is malformed: {shorten(str(failure))}") from None
        if error:
            raise InvalidRecord(shorten(error.message), error.absolute_path)
        return value


def _keywords(value: Any) -> Keywords:
    return value if isinstance(value, dict) else {}


def _place(path: Steps) -> str:
    return shorten(json_text.pointer(str(path[0]), *path[1:]))


def _alias_definitions(root: Keywords) -> None:
    """Let ``#/$defs/name`` also find ``#/definitions/name``, as Confluent's registry does."""
    if definitions := _keywords(root.get("definitions")):
        root["$defs"] = definitions | _keywords(root.get("$defs"))


def _look_up(reference: Any, resolver: Any, root: Any) -> Any:
    """Return the library's result for a reference, or None if it does not lead to a schema.

    Below an ``$id``, a pointer is relative to that subschema. Confluent's registry also tries the
    root, and generated schemas rely on it.
    """
    for each in (resolver, root) if str(reference).startswith("#/") else (resolver,):
        with suppress(Unresolvable, *_MALFORMED):
            target = each.lookup(reference)
            return target if isinstance(target.contents, dict | bool) else None
    return None


@contextmanager
def _as_invalid_json() -> Iterator[None]:
    try:
        yield
    except (ValueError, TypeError) as error:
        raise InvalidRecord(f"invalid JSON: {shorten(str(error))}") from None


def _to_json(value: Any) -> Any:
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    raise TypeError(f"a value of type {type(value).__name__} has no JSON form")
