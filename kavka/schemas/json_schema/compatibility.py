"""The compatibility check for JSON schemas, which compares two schemas keyword by keyword.

The check determines whether the reader's schema accepts all data that the writer's schema accepts.
It follows the rules of Confluent's registry, which are conservative: a change that cannot be proven
safe, such as a different ``pattern``, counts as incompatible. Three unsafe changes are allowed
nevertheless: a property may become required if it has a default, ``oneOf`` may gain a branch that
overlaps another branch, and Kafka Connect's decimals may change their type.
"""

import math
import re
from collections.abc import Iterator
from decimal import Decimal
from itertools import chain, islice
from typing import Any, Final

from kavka.runtime.exact_json import Number
from kavka.schemas.errors import shorten, show
from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.json_schema import error_types
from kavka.schemas.json_schema.equivalence import Equivalence
from kavka.schemas.json_schema.keywords import TYPES, Keywords
from kavka.schemas.json_schema.patterns import Patterns
from kavka.schemas.json_schema.validation import Targets
from kavka.schemas.json_schema.values import equality_key, is_multiple
from kavka.schemas.json_text import pointer
from kavka.schemas.limits import MAX_REASONS, Budget

_PYTHON_TYPES: Final = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    Number: "number",
    str: "string",
    list: "array",
    dict: "object",
}
_CONSTRAINTS: Final = frozenset(
    (
        "type", "enum", "const", "not", "if", "then", "else", "allOf", "anyOf", "oneOf",
        "minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf",
        "minLength", "maxLength", "pattern",
        "items", "prefixItems", "additionalItems", "unevaluatedItems", "uniqueItems",
        "minItems", "maxItems", "contains", "minContains", "maxContains",
        "properties", "patternProperties", "additionalProperties", "unevaluatedProperties",
        "required", "propertyNames", "minProperties", "maxProperties",
        "dependencies", "dependentRequired", "dependentSchemas",
    )
)  # fmt: skip
_COMBINATORS: Final = ("allOf", "anyOf", "oneOf")
_LITERAL_PREFIX: Final = re.compile(r"\^[\w-]*(?![*?{])")
_ANYTHING: Final[Keywords] = {}
_NOTHING: Final[Keywords] = {"type": []}


class Comparison:
    """One comparison of two schemas. Results are cached for each pair of subschemas."""

    def __init__(self, targets: Targets, budget: Budget, ignores_siblings: bool) -> None:
        """Create the comparison. With ``ignores_siblings``, keywords beside a ``$ref`` are void."""
        self._ignores_siblings = ignores_siblings
        self._equivalence = Equivalence(self._resolve, budget)
        self._targets = targets
        self._budget = budget
        self._patterns = Patterns(budget)
        # These caches are keyed by the id() of subschemas. _resolved also keeps the subschemas
        # alive, so that Python does not reuse their ids.
        self._resolved: dict[int, tuple[Any, Keywords]] = {id(_NOTHING): (_NOTHING, _NOTHING)}
        self._splits: dict[int, list[Any]] = {}
        self._names: dict[int, str] = {}
        self._branches: dict[int, dict[str, list[int]]] = {}  # the indexes for each _likeness
        self._last_choice: dict[int, int] = {}
        self._failed: dict[tuple[int, int], list[Incompatibility]] = {}
        self._assumed: dict[tuple[int, int], None] = {}

    def compare(self, reader: Any, writer: Any, place: str = "#") -> list[Incompatibility]:
        """Return the reasons why ``reader`` may reject a value that ``writer`` accepts."""
        self._budget.spend()
        reader, writer = self._resolve(reader), self._resolve(writer)
        pair = id(reader), id(writer)
        if not reader or writer is _NOTHING or pair in self._assumed:
            return []
        if pair not in self._failed:
            if self._equivalence.holds(reader, writer):
                return []
            # With recursive schemas, this pair can come up again while it is being compared, so
            # assume for now that it is compatible. If it turns out not to be, discard the results
            # obtained in the meantime, because they may depend on that assumption.
            count = len(self._assumed)
            self._assumed[pair] = None
            reasons = list(islice(self._reasons(reader, writer, shorten(place)), MAX_REASONS))
            if not reasons:
                return []
            while len(self._assumed) > count:
                self._assumed.popitem()
            self._failed[pair] = reasons
        return self._failed[pair]

    def _resolve(self, schema: Any) -> Keywords:
        """Return a subschema's validation keywords, with ``$ref`` resolved and annotations removed.

        Repeated calls for the same subschema return the same object.
        """
        aliases: dict[int, Any] = {}  # the subschemas so far that only point to another
        while isinstance(schema, dict) and id(schema) not in self._resolved:
            resolved = {key: value for key, value in schema.items() if key in _CONSTRAINTS}
            target = self._targets.get(id(schema))
            if target is not None and (self._ignores_siblings or not resolved):
                aliases[id(schema)] = schema
                schema = True if id(target) in aliases else target
                continue
            if target is not None:
                resolved = {"allOf": [target, resolved]}
            elif "$ref" in schema:
                resolved["$ref"] = schema["$ref"]
            if resolved and schema.get("connect.type") == "bytes":
                resolved["connect.type"] = "bytes"
            resolved = resolved or _ANYTHING
            self._resolved[id(schema)] = schema, resolved
            self._resolved[id(resolved)] = resolved, resolved
            if isinstance(schema.get("title"), str):
                self._names[id(resolved)] = schema["title"]
        if isinstance(schema, bool):
            resolved = _ANYTHING if schema else _NOTHING
        else:
            resolved = self._resolved[id(schema)][1]
        for key, alias in aliases.items():
            self._resolved[key] = alias, resolved
            self._names.setdefault(id(resolved), str(alias.get("$ref")))
        return resolved

    def _reasons(self, reader: Keywords, writer: Keywords, place: str) -> Iterator[Incompatibility]:
        choices = _choices(reader)
        self._budget.spend(
            3 + _size(writer) + (0 if choices and len(reader) == 1 else _size(reader))
        )
        if reader is _NOTHING:
            yield Incompatibility(
                f"{place}: the reader allows no value here, but the writer does", "TYPE_CHANGED"
            )
        elif parts := self._parts(reader):
            for part in parts:
                yield from self.compare(part, writer, place)
        elif parts := self._parts(writer):
            # The writer's data satisfies all parts, so it is enough that the reader accepts one.
            attempts = [self.compare(reader, part, place) for part in parts]
            if all(attempts) and (not choices or self._choose(choices, writer, place)):
                yield from min(attempts, key=len)
        elif branches := _choices(writer) or (choices and self._by_type(writer)):
            error_type = "SUM_TYPE_NARROWED" if 0 < len(choices) < len(branches) else None
            for branch in branches:
                yield from error_types.renamed(self.compare(reader, branch, place), error_type)
            may_overlap = "anyOf" in writer and "oneOf" in reader and self._overlap(choices)
            if may_overlap and self._choose(choices, writer, place):
                yield Incompatibility(
                    f"{place}: the writer's anyOf may match the reader's oneOf more than once",
                    "COMBINED_TYPE_CHANGED",
                )
        elif choices:
            yield from self._choose(choices, writer, place)
        else:
            yield from self._keywords(reader, writer, place)

    def _parts(self, schema: Keywords) -> list[Any]:
        """Split a schema into simpler schemas, all of which a value must match.

        Returns an empty list if the schema cannot be split further.
        """
        combinators = [keyword for keyword in _COMBINATORS if keyword in schema]
        if not combinators or (len(schema) == 1 and "allOf" not in schema):
            return []
        if id(schema) not in self._splits:
            self._splits[id(schema)] = [
                {key: value for key, value in schema.items() if key not in combinators},
                *schema.get("allOf", ()),
                *({key: schema[key]} for key in combinators if key != "allOf"),
            ]
        return self._splits[id(schema)]

    def _by_type(self, schema: Keywords) -> list[Any]:
        """Split a schema whose ``type`` is a list into one schema for each listed type.

        Returns an empty list if ``type`` is not a list.
        """
        if not isinstance(schema.get("type"), list):
            return []
        if id(schema) not in self._splits:
            self._splits[id(schema)] = [{**schema, "type": each} for each in schema["type"]]
        return self._splits[id(schema)]

    def _overlap(self, branches: list[Any]) -> bool:
        self._budget.spend(len(branches) // 10)
        types = [each for branch in branches for each in self._types(branch)]
        return len(set(types)) < len(types)

    def _types(self, schema: Any) -> set[str]:
        resolved = self._resolve(schema)
        self._budget.spend(len(resolved.get("enum", ())) // 10)
        return _types(resolved)

    def _choose(self, branches: list[Any], writer: Keywords, place: str) -> list[Incompatibility]:
        """Return the reasons why none of the reader's ``branches`` accepts the writer's data."""
        closest: list[Incompatibility] = []
        for index in self._likeliest_first(branches, writer):
            if not (reasons := self.compare(branches[index], writer, place)):
                self._last_choice[id(branches)] = index
                return []
            if not closest and self._types(branches[index]) & self._types(writer):
                closest = reasons
        return [
            Incompatibility(
                f"{place}: no alternative of the reader accepts the writer's data",
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
            ),
            *closest,
        ]

    def _likeliest_first(self, branches: list[Any], writer: Keywords) -> Iterator[int]:
        """Yield all indexes of ``branches``, some of them twice.

        Trying each of the reader's branches for each of the writer's would take quadratic time. So
        a branch that looks like the writer goes first, and then the one after the previous match.
        """
        if id(branches) not in self._branches:
            indexes = self._branches[id(branches)] = {}
            for index, branch in enumerate(branches):
                indexes.setdefault(self._likeness(self._resolve(branch)), []).append(index)
        alike = self._branches[id(branches)].get(self._likeness(writer), [])
        start = self._last_choice.get(id(branches), -1) + 1
        return chain(alike if len(alike) == 1 else (), range(start, len(branches)), range(start))

    def _likeness(self, schema: Keywords) -> str:
        """Return a text that tends to stay the same when a branch changes compatibly."""
        if id(schema) in self._names:
            return self._names[id(schema)]
        self._budget.spend(_size(schema) // 10)
        parts = [schema, *map(self._resolve, schema.get("allOf", ()))]
        properties = [each for part in parts for each in part.get("properties", {}).items()]
        constants = [
            (name, values)
            for name, each in [("", schema), *properties]
            if len(values := _values(self._resolve(each)) or ()) == 1
        ]
        return repr(constants or [name for name, _ in properties])

    def _keywords(
        self, reader: Keywords, writer: Keywords, place: str
    ) -> Iterator[Incompatibility]:
        types = _types(writer)
        if "connect.type" in reader and "connect.type" in writer and not types & _types(reader):
            return  # Kafka Connect reads a decimal both as a number and as a base64 string
        allowed = _types({"type": reader["type"]} if "type" in reader else {})
        if missing := types - allowed:
            names = ", ".join(sorted(missing - {"integer"} if "number" in missing else missing))
            yield Incompatibility(
                f"{place}: the writer allows the type {names}, but the reader does not",
                error_types.of_types(reader, writer),
            )
        types &= allowed
        yield from self._enum(reader, writer, place)
        if "$ref" in reader and reader["$ref"] != writer.get("$ref"):
            yield Incompatibility(
                f"{place}: the reader's $ref {show(reader['$ref'])} has no target"
            )
        yield from self._conditions(reader, writer, place)
        if "integer" in types:
            yield from _numbers(reader, writer, place)
        if "string" in types:
            yield from _strings(reader, writer, place)
        if "array" in types:
            yield from self._arrays(reader, writer, place)
        if "object" in types:
            yield from self._properties(reader, writer, place)
            yield from self._unlisted_properties(reader, writer, place)
            yield from self._objects(reader, writer, place)

    def _conditions(
        self, reader: Keywords, writer: Keywords, place: str
    ) -> Iterator[Incompatibility]:
        if "not" in reader and self.compare(writer.get("not", False), reader["not"], place):
            yield Incompatibility(
                f"{place}: the reader's 'not' excludes more than the writer's",
                "NOT_TYPE_EXTENDED" if "not" in writer else "TYPE_CHANGED",
            )
        if "if" in reader:
            is_same = "if" in writer and self._equivalent(reader["if"], writer["if"], place)
            for keyword in ("then", "else"):
                written = writer.get(keyword, True) if is_same else writer
                yield from self.compare(reader.get(keyword, True), written, pointer(place, keyword))

    def _equivalent(self, first: Any, second: Any, place: str) -> bool:
        return not self.compare(first, second, place) and not self.compare(second, first, place)

    def _enum(self, reader: Keywords, writer: Keywords, place: str) -> Iterator[Incompatibility]:
        if (allowed := _values(reader)) is None:
            return
        if (written := _values(writer)) is None:
            yield Incompatibility(
                f"{place}: the reader allows only {show(allowed)}, but the writer allows more",
                "TYPE_CHANGED",
            )
            return
        keys = {equality_key(value, self._budget) for value in allowed}
        written_keys = [equality_key(value, self._budget) for value in written]
        pairs = zip(written, written_keys, strict=True)
        if missing := [value for value, key in pairs if key not in keys]:
            yield Incompatibility(
                f"{place}: the writer allows the values {show(missing)}, but the reader does not",
                "ENUM_ARRAY_NARROWED" if keys.issubset(written_keys) else "ENUM_ARRAY_CHANGED",
            )

    def _arrays(self, reader: Keywords, writer: Keywords, place: str) -> Iterator[Incompatibility]:
        yield from _counts(reader, writer, "Items", place)
        if reader.get("uniqueItems") and not writer.get("uniqueItems"):
            yield _stricter(reader, writer, "uniqueItems", place)
        if "contains" in reader and "contains" not in writer:
            yield _stricter(reader, writer, "contains", place)
        elif "contains" in reader:
            yield from _counts(reader, writer, "Contains", place, least=1)
            inner = pointer(place, "contains")
            yield from self.compare(reader["contains"], writer["contains"], inner)
            if "maxContains" in reader:  # a broader "contains" could match too many items
                yield from self.compare(writer["contains"], reader["contains"], inner)
        (read, read_rest), (written, written_rest) = _items(reader), _items(writer)
        for index in range(max(len(read), len(written))):
            is_added = index >= len(written)
            is_removed = index >= len(read)
            rule = read_rest if is_removed else read[index]
            source = written_rest if is_added else written[index]
            reasons = self.compare(rule, source, pointer(place, "items", index))
            error_type = error_types.of_member(
                "ITEM", rule, source, is_added=is_added, is_removed=is_removed
            )
            yield from error_types.renamed(reasons, error_type)
        reasons = self.compare(read_rest, written_rest, pointer(place, "items"))
        error_type = error_types.of_later_items(read_rest, written_rest, is_tuple=bool(read))
        yield from error_types.renamed(reasons, error_type)

    def _properties(
        self, reader: Keywords, writer: Keywords, place: str
    ) -> Iterator[Incompatibility]:
        read, written = reader.get("properties", {}), writer.get("properties", {})
        for name in {**read, **written}:
            inner = pointer(place, "properties", name)
            sources = self._rules_for(writer, name, unsupported_match=False)
            for rule in self._rules_for(reader, name, unsupported_match=True):
                attempts = [self.compare(rule, source, inner) for source in sources]
                if not all(attempts):
                    continue
                error_type = error_types.of_member(
                    "PROPERTY",
                    rule,
                    sources[0],
                    is_added=name not in written,
                    is_removed=name not in read,
                )
                if name not in written and not self._resolve(sources[0]):
                    yield Incompatibility(
                        f"{inner}: the reader adds this property, but the writer allows any value "
                        "for it because its additionalProperties is not false",
                        error_types.of_addition_to_open(reader, name),
                    )
                elif name not in read and rule is False:
                    yield Incompatibility(
                        f"{inner}: the writer has this property, but the reader does not allow it",
                        error_type,
                    )
                else:
                    yield from error_types.renamed(attempts[0], error_type)

    def _unlisted_properties(
        self, reader: Keywords, writer: Keywords, place: str
    ) -> Iterator[Incompatibility]:
        read, written = reader.get("patternProperties", {}), writer.get("patternProperties", {})
        for pattern in {**read, **written}:
            rule, inner = (
                read.get(pattern, _rest(reader)),
                pointer(place, "patternProperties", pattern),
            )
            yield from self.compare(rule, written.get(pattern, _rest(writer)), inner)
            if pattern not in written:
                self._budget.spend(len(written))
                for other, source in written.items():
                    if _may_overlap(pattern, other):
                        yield from self.compare(rule, source, inner)
        rests = _rest(reader), _rest(writer)
        reasons = self.compare(*rests, pointer(place, "additionalProperties"))
        yield from error_types.renamed(reasons, error_types.of_rest("PROPERTIES", *rests))

    def _rules_for(self, schema: Keywords, name: str, unsupported_match: bool) -> list[Any]:
        """Return the subschemas of ``schema`` that apply to the property ``name``.

        If ``unsupported_match`` is true, a pattern that cannot be evaluated counts as matching the
        name, unless another subschema has already been found.
        """
        rules = [schema["properties"][name]] if name in schema.get("properties", ()) else []
        for pattern, rule in schema.get("patternProperties", {}).items():
            found = self._patterns.search(pattern, name)
            if found or (found is None and unsupported_match and not rules):
                rules.append(rule)
        return rules or [_rest(schema)]

    def _objects(self, reader: Keywords, writer: Keywords, place: str) -> Iterator[Incompatibility]:
        yield from _counts(reader, writer, "Properties", place)
        required = set(writer.get("required", ()))
        for name in reader.get("required", ()):
            if name not in required and not self._has_default(
                reader.get("properties", {}).get(name)
            ):
                yield Incompatibility(
                    f"{place}: the reader requires the property {show(name)} and has no default "
                    "for it, but the writer may omit it",
                    error_types.of_required(reader, writer, name, was_open=_rest(writer) is True),
                )
        names = reader.get("propertyNames", True), writer.get("propertyNames", True)
        yield from self.compare(*names, pointer(place, "propertyNames"))
        for keyword in ("dependencies", "dependentRequired", "dependentSchemas"):
            for name, rule in reader.get(keyword, {}).items():
                inner = pointer(place, keyword, name)
                written = _dependencies(writer, name)
                if not isinstance(rule, list):
                    source = next((each for each in written if not isinstance(each, list)), True)
                    error_type = "DEPENDENCY_SCHEMA_ADDED" if source is True else None
                    yield from error_types.renamed(self.compare(rule, source, inner), error_type)
                    continue
                lists = [each for each in written if isinstance(each, list)]
                if missing := sorted(set(rule).difference(*lists) - required):
                    yield Incompatibility(
                        f"{inner}: the reader requires {show(missing)}, but the writer does not",
                        error_types.of_dependency(rule, lists),
                    )

    def _has_default(self, schema: Any) -> bool:
        seen = set()
        while isinstance(schema, dict) and "default" not in schema:
            self._budget.spend()
            seen.add(id(schema))
            target = self._targets.get(id(schema))
            schema = None if id(target) in seen else target
        return isinstance(schema, dict)


def _choices(schema: Keywords) -> list[Any]:
    choices: list[Any] = schema.get("anyOf") or schema.get("oneOf") or []
    return choices


def _size(schema: Keywords) -> int:
    return sum(len(each) for each in schema.values() if isinstance(each, dict | list))


def _may_overlap(first: str, second: str) -> bool:
    """Return whether two patterns may match the same text, judging by their literal prefixes."""
    prefixes = [_LITERAL_PREFIX.match(each) for each in (first, second) if "|" not in each]
    literals = sorted(prefix[0] for prefix in prefixes if prefix)
    return len(literals) < 2 or literals[1].startswith(literals[0])


def _values(schema: Keywords) -> list[Any] | None:
    return [schema["const"]] if "const" in schema else schema.get("enum")


def _types(schema: Keywords) -> set[str]:
    """Return the JSON types that a schema allows. If it allows "number", "integer" is included."""
    declared = schema.get("type", TYPES)
    types = {declared} if isinstance(declared, str) else set(declared)
    if "number" in types:
        types.add("integer")
    if (values := _values(schema)) is not None:
        listed = {_PYTHON_TYPES[type(value)] for value in values}
        types &= listed | {"integer"} if "number" in listed else listed
    return types


def _items(schema: Keywords) -> tuple[list[Any], Any]:
    """Return an array schema's subschemas as ``(positional, rest)``.

    ``positional`` has one subschema for each leading item, and ``rest`` applies to all later items.
    """
    rest = schema.get("unevaluatedItems", True)
    if isinstance(schema.get("items"), list):
        return schema["items"], schema.get("additionalItems", rest)
    return schema.get("prefixItems", []), schema.get("items", rest)


def _rest(schema: Keywords) -> Any:
    return schema.get("additionalProperties", schema.get("unevaluatedProperties", True))


def _dependencies(schema: Keywords, name: str) -> list[Any]:
    keywords = ("dependencies", "dependentRequired", "dependentSchemas")
    return [schema[keyword][name] for keyword in keywords if name in schema.get(keyword, ())]


def _stricter(reader: Keywords, writer: Keywords, keyword: str, place: str) -> Incompatibility:
    written = show(writer[keyword]) if keyword in writer else "none"
    return Incompatibility(
        f"{place}: the reader has {keyword} {show(reader.get(keyword))}, "
        f"but the writer has {written}",
        error_types.of_keyword(reader, writer, keyword),
    )


def _counts(
    reader: Keywords, writer: Keywords, what: str, place: str, least: int = 0
) -> Iterator[Incompatibility]:
    if reader.get(f"min{what}", least) > writer.get(f"min{what}", least):
        yield _stricter(reader, writer, f"min{what}", place)
    if reader.get(f"max{what}", math.inf) < writer.get(f"max{what}", math.inf):
        yield _stricter(reader, writer, f"max{what}", place)


def _strings(reader: Keywords, writer: Keywords, place: str) -> Iterator[Incompatibility]:
    yield from _counts(reader, writer, "Length", place)
    if "pattern" in reader and reader["pattern"] != writer.get("pattern"):
        yield _stricter(reader, writer, "pattern", place)


def _numbers(reader: Keywords, writer: Keywords, place: str) -> Iterator[Incompatibility]:
    for keywords in (("maximum", "exclusiveMaximum"), ("minimum", "exclusiveMinimum")):
        limit, inclusive = _bound(reader, *keywords)
        if (limit, inclusive) < _bound(writer, *keywords):
            keyword = keywords[0] if inclusive else keywords[1]
            yield _stricter(reader, writer, keyword, place)
    if "multipleOf" in reader and not (
        "multipleOf" in writer and is_multiple(writer["multipleOf"], reader["multipleOf"])
    ):
        yield _stricter(reader, writer, "multipleOf", place)


def _bound(schema: Keywords, inclusive: str, exclusive: str) -> tuple[float | Decimal, bool]:
    """Return a schema's upper or lower numeric bound, and whether that bound is inclusive.

    ``inclusive`` and ``exclusive`` are the keywords to read, such as "maximum" and
    "exclusiveMaximum". A lower bound is negated, so that a stricter bound always compares as
    smaller.
    """

    def signed(keyword: str) -> Decimal:
        number = Decimal(schema[keyword])
        return number if inclusive == "maximum" else number.copy_negate()  # "-" would round

    bounds: list[tuple[float | Decimal, bool]] = [(math.inf, True)]
    if inclusive in schema:  # in draft 4, the exclusive keyword is a boolean that modifies it
        bounds.append((signed(inclusive), schema.get(exclusive) is not True))
    if not isinstance(schema.get(exclusive, False), bool):
        bounds.append((signed(exclusive), False))
    return min(bounds)
