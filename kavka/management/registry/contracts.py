"""The metadata and rules of versions: what a new one gets, and what counts as the same."""

from dataclasses import replace
from functools import reduce
from typing import Final

import msgspec

from kavka.management.registry.model import (
    Config,
    Content,
    Metadata,
    RuleSet,
    SchemaRequest,
    Version,
)

_NUMBER: Final = "confluent:version"
"""The property in which Confluent's registry repeats a version's number."""


def property_of(content: Content, name: str) -> str | None:
    return ((content.metadata and content.metadata.properties) or {}).get(name)


def inherited(content: Content, latest: Content, number: int) -> Content:
    """Return the content of version ``number``, with what it lacks taken from the latest one."""
    if content.metadata is None and latest.metadata is not None:
        metadata = latest.metadata
        if property_of(latest, _NUMBER) is not None:
            metadata = metadata.updated(Metadata(properties={_NUMBER: str(number)}))
        content = replace(content, metadata=metadata)
    if content.rule_set is None:
        content = replace(content, rule_set=latest.rule_set)
    return content


def configured(content: Content, config: Config) -> Content:
    """Return ``content`` with the config's default and overriding metadata and rules."""
    metadata = config.default_metadata, content.metadata, config.override_metadata
    rules = config.default_rule_set, content.rule_set, config.override_rule_set
    return replace(
        content, metadata=_merged(Metadata(), *metadata), rule_set=_merged(RuleSet(), *rules)
    )


def satisfies(content: Content, config: Config) -> bool:
    """Return whether ``content`` already has the metadata and rules that a config demands."""
    return configured(content, config) == configured(content, Config())


def matches(version: Version, request: SchemaRequest, content: Content) -> bool:
    """Return whether a version has the metadata and rules of a request with this ``content``.

    A request without metadata or rules matches any, because serializers do not send them.
    """
    if request.rule_set is not None and not _same(version.content.rule_set, content.rule_set):
        return False
    if request.metadata is None:
        return True
    number = property_of(version.content, _NUMBER) or str(version.number)
    has_number = property_of(content, _NUMBER) in (None, number)
    return has_number and _same(_without_number(version.content), _without_number(content))


def _merged[Part: (Metadata, RuleSet)](empty: Part, *parts: Part | None) -> Part | None:
    merged = reduce(lambda a, b: a if b is None else a.updated(b), parts, empty)
    return None if merged == empty else merged


def _without_number(content: Content) -> Metadata:
    metadata = content.metadata or Metadata()
    others = {name: text for name, text in (metadata.properties or {}).items() if name != _NUMBER}
    return msgspec.structs.replace(metadata, properties=others)


def _same[Part: (Metadata, RuleSet)](first: Part | None, second: Part | None) -> bool:
    """Return whether two metadata objects or two rule sets are equal, ignoring empty fields.

    Other registry implementations may store empty fields differently.
    """
    return _without_empty_fields(first) == _without_empty_fields(second)


def _without_empty_fields(part: Metadata | RuleSet | None) -> dict[str, object]:
    fields = {} if part is None else msgspec.structs.asdict(part)
    return {name: value for name, value in fields.items() if value}
