"""Parsing and comparing schemas in threads, with caches.

Stored schemas are parsed only when a request needs them. A cache key covers the content of a schema
and of all schemas that it references, so cache entries never become outdated.
"""

import asyncio
import hashlib
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, NamedTuple

from kavka.management.registry import subjects
from kavka.management.registry.decisions import invalid_schema, missing_reference
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.model import Content, Version
from kavka.management.registry.state import State
from kavka.schemas import (
    LEVELS,
    InvalidSchema,
    MissingLibrary,
    Schema,
    SchemaTooLarge,
    check_compatibility,
    json_text,
    parse_schema,
)
from kavka.schemas.errors import show
from kavka.schemas.limits import MAX_REFERENCE_DEPTH, MAX_REFERENCES

FORMATS: Final = {
    "default": None,
    "resolved": "AVRO",
    "serialized": "PROTOBUF",
    "ignore_extensions": "PROTOBUF",
}
"""The values of the query parameter ``format``, each with the schema type whose text it changes."""

_THREADS: Final = 2  # for small schemas
_SMALL_CHARACTERS: Final = 32 << 10
_SCHEMA_CACHE_CHARACTERS: Final = 8 << 20  # of schema text; a parsed schema is several times larger
_SCHEMA_OVERHEAD: Final = 2_000
_FINGERPRINTS_MAX: Final = 50_000
_VERDICTS_MAX: Final = 20_000  # cache weight: 1 per comparison, plus 10 or more per incompatibility
_REASON_CHARACTERS_PER_WEIGHT: Final = 256  # a reason can quote a schema's long names


class Parsed(NamedTuple):
    """A parsed schema, with a hash of its text and references."""

    schema: Schema
    key: bytes
    size: int  # characters, with the direct references


class _Node(NamedTuple):
    """An unparsed schema whose references have been looked up."""

    content: Content
    references: "dict[str, _Node]"
    key: bytes


class _Cache[T]:
    """An LRU cache with a limit on the total weight of its values."""

    def __init__(self, capacity: int) -> None:
        self._free = capacity
        self._entries: dict[Hashable, tuple[T, int]] = {}

    def get(self, key: Hashable) -> T | None:
        entry = self._entries.pop(key, None)
        if entry is None:
            return None
        self._entries[key] = entry
        return entry[0]

    def put(self, key: Hashable, value: T, weight: int = 1) -> None:
        if key not in self._entries:
            self._entries[key] = value, weight
            self._free -= weight
        while self._free < 0:
            self._free += self._entries.pop(next(iter(self._entries)))[1]


class Parser:
    """The registry's parser. Its methods run on the event loop and raise RegistryError.

    All results that a registration needs are cached. It asks for them again under the write lock,
    where waiting for a busy thread would hold up all other writes.
    """

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(_THREADS, "kavka-schemas")
        # A large schema can take seconds, so it must not occupy the threads of the small ones.
        self._large_thread = ThreadPoolExecutor(1, "kavka-large-schemas")
        self._schemas: _Cache[Parsed] = _Cache(_SCHEMA_CACHE_CHARACTERS)
        self._normalized: _Cache[str] = _Cache(_SCHEMA_CACHE_CHARACTERS)
        self._fingerprints: _Cache[bytes] = _Cache(_FINGERPRINTS_MAX)
        self._verdicts: _Cache[list[str]] = _Cache(_VERDICTS_MAX)

    def close(self) -> None:
        for each in (self._threads, self._large_thread):
            each.shutdown(cancel_futures=True)

    async def parse(
        self, state: State, subject: str, content: Content, *, strict: bool = False
    ) -> Parsed:
        """Parse a schema of ``subject``. Set ``strict`` if it is about to be registered."""
        return await self._parse(_resolve(state, subject, content, {}, 0), strict, {})

    async def text(self, parsed: Parsed, *, normalize: bool) -> str:
        """Return the text to store for a parsed schema, in normalized form if requested."""
        if not normalize:
            return parsed.schema.text
        text = self._normalized.get(parsed.key)
        if text is None:
            text = await self._run(lambda: parsed.schema.normalized_text, parsed.size)
            self._normalized.put(parsed.key, text, len(text) + _SCHEMA_OVERHEAD)
        return text

    async def formatted(self, state: State, version: Version, format: str | None) -> str:
        """Return a version's schema in the format that the query parameter ``format`` selects."""
        if format is None or FORMATS[format] != version.content.type:
            return version.content.text
        parsed = await self.parse(state, version.subject, version.content)
        return await self._run(partial(parsed.schema.formatted, format), parsed.size)

    async def fingerprint(
        self, parsed: Parsed, *, normalize: bool, rounded: bool = False, resolved: bool = False
    ) -> bytes:
        """Return a hash that is equal for schemas that count as the same version of a subject.

        With ``rounded``, the numbers of an Avro or JSON schema are first rounded to floats. With
        ``resolved``, the hash is that of the schema with its referenced types written out.
        """

        def compute() -> bytes:
            schema = parsed.schema
            if rounded and (text := json_text.rounded(schema.text)) != schema.text:
                schema = parse_schema(schema.type, text, schema.references, strict=False)
            if resolved:
                return _hash(schema.resolved_text(normalize=normalize))
            return _hash(schema.normalized_text if normalize else schema.identity)

        key = parsed.key, normalize, rounded, resolved
        fingerprint = self._fingerprints.get(key)
        if fingerprint is None:
            fingerprint = await self._run(compute, parsed.size)
            self._fingerprints.put(key, fingerprint)
        return fingerprint

    async def has_fingerprint(
        self, state: State, version: Version, wanted: bytes, *, normalize: bool, resolved: bool
    ) -> bool:
        """Return whether ``version`` holds the schema whose :meth:`fingerprint` is ``wanted``.

        The stored text cannot be compared directly, because another registry or an earlier release
        may have formatted it differently.
        """
        try:
            node = _resolve(state, version.subject, version.content, {}, 0)
            fingerprint = self._fingerprints.get((node.key, normalize, False, resolved))
            if fingerprint is None:
                parsed = await self._parse(node, False, {})
                fingerprint = await self.fingerprint(parsed, normalize=normalize, resolved=resolved)
        except RegistryError:
            return False
        return fingerprint == wanted

    async def has_message_indexes(self, state: State, version: Version, other: Parsed) -> bool:
        """Return whether the messages of ``version`` have the indexes of those in ``other``.

        A map field counts as a nested message, so its position changes the indexes of later ones.
        """
        if not other.schema.message_names:
            return True
        schema = (await self.parse(state, version.subject, version.content)).schema
        return all(
            schema.message_indexes(name) == other.schema.message_indexes(name)
            for name in other.schema.message_names
        )

    async def compare(self, state: State, level: str, new: Parsed, old: Version) -> list[str]:
        """Return the reasons why ``new`` is incompatible with ``old``, or an empty list."""
        if level not in LEVELS:
            return [f"The stored compatibility level {show(level)} is unknown"]
        try:
            parsed = await self.parse(state, old.subject, old.content)
        except RegistryError as error:
            return [
                f"Version {old.number} cannot be compared; to add a version anyway, set the "
                f"compatibility level to NONE. {error.message}"
            ]
        key = level, new.key, parsed.key, old.number
        reasons = self._verdicts.get(key)
        if reasons is None:
            versions = {old.number: parsed.schema}
            reasons = await self._run(
                partial(check_compatibility, level, new.schema, versions),
                max(new.size, parsed.size),
            )
            weight = sum(10 + len(each) // _REASON_CHARACTERS_PER_WEIGHT for each in reasons)
            self._verdicts.put(key, reasons, 1 + weight)
        return reasons

    async def _parse(self, node: _Node, strict: bool, done: dict[bytes, Schema]) -> Parsed:
        """Parse a schema and the schemas that it references.

        ``done`` collects the referenced schemas that have been parsed so far. The cache cannot
        serve this purpose, because it may evict them before parsing is finished.
        """
        parsed = self._schemas.get((node.key, strict))
        if parsed is None:
            for each in node.references.values():
                if each.key not in done:
                    done[each.key] = (await self._parse(each, False, done)).schema
            references = {name: done[each.key] for name, each in node.references.items()}
            content = node.content
            size = len(content.text) + sum(len(each.text) for each in references.values())
            schema = await self._run(
                partial(parse_schema, content.type, content.text, references, strict=strict), size
            )
            parsed = Parsed(schema, node.key, size)
            # The references count toward the weight, because a parsed schema keeps them in memory
            # even after the cache has evicted them.
            self._schemas.put((node.key, strict), parsed, size + _SCHEMA_OVERHEAD)
        return parsed

    async def _run[T](self, work: Callable[[], T], size: int) -> T:
        """Run ``work`` on schemas of ``size`` characters in a thread."""
        threads = self._threads if size <= _SMALL_CHARACTERS else self._large_thread
        try:
            return await asyncio.get_running_loop().run_in_executor(threads, work)
        except SchemaTooLarge as error:
            raise RegistryError(Code.TOO_LARGE, f"Invalid schema: {error}") from None
        except InvalidSchema as error:
            raise invalid_schema(str(error)) from None
        except MissingLibrary as error:
            raise RegistryError(Code.INVALID_SCHEMA, str(error)) from None


def _resolve(
    state: State, subject: str, content: Content, seen: dict[tuple[str, int], _Node], depth: int
) -> _Node:
    """Look up a schema's direct and indirect references.

    ``seen`` collects the referenced schemas that have been found so far, by subject and version.
    """
    references: dict[str, _Node] = {}
    for each in content.references:
        version = state.find(
            subjects.qualify(each.subject, subjects.context_of(subject)), each.version
        )
        if version is None:
            raise missing_reference(each)
        if version.key not in seen:
            if depth >= MAX_REFERENCE_DEPTH:  # also stops cycles that another registry stored
                raise invalid_schema(
                    f"references are nested more than {MAX_REFERENCE_DEPTH} levels deep"
                )
            if len(seen) >= MAX_REFERENCES:
                raise invalid_schema(f"the schema has more than {MAX_REFERENCES} references")
            seen[version.key] = _resolve(state, version.subject, version.content, seen, depth + 1)
        node = seen[version.key]
        if references.setdefault(each.name, node).key != node.key:
            raise invalid_schema(f"two different references have the name {show(each.name)}")
    key = hashlib.sha256(b"".join((content.digest, *(each.key for each in references.values()))))
    return _Node(content, references, key.digest())


def _hash(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()
