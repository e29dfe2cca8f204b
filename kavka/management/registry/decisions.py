"""The rules for changing the registry.

The functions take the current state and a request, and return the Kafka records to write to the
registry's topic. They do no I/O and do not change the state. They raise RegistryError to reject a
request.
"""

import re
from collections.abc import Container, Iterable, Sequence
from typing import Final, NamedTuple
from uuid import UUID

import msgspec

from kavka.management.registry import contracts, limits, records, subjects
from kavka.management.registry.contracts import property_of
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.model import (
    IMPORT,
    LATEST,
    MODES,
    READWRITE,
    Config,
    Content,
    Reference,
    SchemaRequest,
    Version,
)
from kavka.management.registry.records import Key, Record
from kavka.management.registry.state import State
from kavka.schemas import LEVELS
from kavka.schemas.errors import shorten, show
from kavka.schemas.limits import MAX_REFERENCES

_FRACTION: Final = re.compile(r"[0-9][.eE][-+0-9]")
_RECORD_OVERHEAD: Final = 100  # an upper bound for a record's framing and header


class Plan[T](NamedTuple):
    """The Kafka records to write atomically, and the result to return once they are written."""

    records: Sequence[Record]
    result: T


# -- registering --------------------------------------------------------------------------------


def content_of(state: State, subject: str, request: SchemaRequest) -> Content:
    """Return the schema that a request describes, without parsing it.

    The result includes the metadata and rules that the schema inherits from the subject's latest
    version and from the subject's config.
    """
    live = state.versions(subject)
    previous = live[-1].content if live else Content("AVRO", "")
    if request.schema or (request.metadata is None and request.rule_set is None):
        kind, text = request.schema_type or "AVRO", request.schema or ""
        references = _pinned(state, subject, request.references or ())
    else:  # the request changes only the metadata or rules
        kind, text, references = previous.type, previous.text, previous.references
    content = Content(kind, text, references, request.metadata, request.rule_set)
    if state.mode(subject) != IMPORT:
        content = contracts.inherited(content, previous, _next_number(state, subject))
        content = contracts.configured(content, state.config(subject))
    _check_contract_size("The metadata and rules are", content.contract)
    return content


def _pinned(state: State, subject: str, references: Sequence[Reference]) -> tuple[Reference, ...]:
    """Return ``references`` with each "latest" version replaced by the actual version number."""
    if len(references) > MAX_REFERENCES:
        raise invalid_schema(f"the schema has more than {MAX_REFERENCES} references")
    pinned = []
    for each in references:
        if each.version == LATEST:
            live = state.versions(subjects.qualify(each.subject, subjects.context_of(subject)))
            if not live:
                raise missing_reference(each)
            each = msgspec.structs.replace(each, version=live[-1].number)
        pinned.append(each)
    return tuple(pinned)


def _next_number(state: State, subject: str) -> int:
    existing = state.versions(subject, deleted=True)
    return existing[-1].number + 1 if existing else 1


def candidates(versions: list[Version], request: SchemaRequest, content: Content) -> list[Version]:
    """Return those of ``versions`` that may hold the request's schema, newest first.

    Everything except the schema's text and references is compared.
    """
    return [
        each
        for each in reversed(versions)
        if each.content.type == content.type
        and contracts.matches(each, request, content)
        and request.wanted_id in (None, each.id)
        and request.wanted_version in (None, each.number)
    ]


def reusable(state: State, subject: str, request: SchemaRequest) -> list[Version]:
    """Return the versions with which a registration may answer, instead of adding one."""
    versions = state.versions(subject)
    if request.version == LATEST:  # the schema must be the latest afterwards
        versions = versions[-1:]
    if state.mode(subject) == IMPORT:
        guid = _requested_guid(request)
        return [each for each in versions if guid in (None, each.guid)]
    config = state.config(subject)
    if not config.has_contract:
        return versions
    return [each for each in versions if contracts.satisfies(each.content, config)]


def versions_to_compare(state: State, subject: str, content: Content) -> list[Version]:
    """Return the versions that a new schema must be compatible with, newest first."""
    config = state.config(subject)
    level, group = config.compatibility_level or "", config.compatibility_group
    versions = [] if level == "NONE" else state.versions(subject)[::-1]
    if group:
        wanted = property_of(content, group)
        versions = [each for each in versions if property_of(each.content, group) == wanted]
    return versions if level.endswith("_TRANSITIVE") else versions[:1]


def is_checked_strictly(state: State, subject: str, content: Content) -> bool:
    """Return whether a schema must pass the checks for new schemas.

    A text that the subject already has is not new, whichever registry accepted it. As in
    Confluent's registry, ``validateNewSchemas=false`` skips the checks of Avro names and defaults.
    """
    if content.type == "AVRO" and state.config(subject).validate_new_schemas is False:
        return False
    return all(each.content.text != content.text for each in state.versions(subject))


def check_mode(state: State, subject: str, request: SchemaRequest) -> None:
    """Check that the subject's mode allows a request to add a version."""
    require_writable(state, subject)
    is_import = state.mode(subject) == IMPORT
    if is_import and request.wanted_id is None:
        raise _not_permitted(
            f"{_in_context(subject)} is not in read-write mode. IMPORT mode requires an id"
        )
    if not is_import and request.wanted_id is not None:
        raise _not_permitted(f"{_in_context(subject)} is not in import mode, so no id can be set")


def register(
    state: State, subject: str, request: SchemaRequest, content: Content, now_ms: int
) -> Plan[Version]:
    """Return the plan that adds a new version to a subject.

    The caller must already have checked the subject's mode, and that the schema is valid and
    compatible.
    """
    context = subjects.context_of(subject)
    existing = state.versions(subject, deleted=True)
    if len(existing) >= limits.MAX_VERSIONS:
        raise RegistryError(
            Code.TOO_LARGE,
            f"A subject can have at most {limits.MAX_VERSIONS:,} versions. "
            "Delete old ones permanently",
        )
    for each in content.references:
        target = state.find(subjects.qualify(each.subject, context), each.version)
        if target is None or (target.deleted and state.mode(subject) != IMPORT):
            raise missing_reference(each)
    next_number = _next_number(state, subject)
    number = request.wanted_version or next_number
    if request.wanted_id is not None:
        schema_id, guid = request.wanted_id, _imported_guid(state, subject, request, content)
        _check_import(state, Version(subject, number, schema_id, guid, content))
    elif number != next_number:
        raise RegistryError(
            Code.INVALID_SCHEMA,
            f"Version is not one more than previous version: it must be {next_number}",
        )
    elif same := state.with_content(context, content):
        schema_id, guid = same[0].id, same[0].guid
    else:
        schema_id, guid = state.highest_id(context) + 1, content.guid()
    if max(schema_id, number) > limits.MAX_NUMBER:
        raise _not_permitted(f"Ids and versions cannot exceed {limits.MAX_NUMBER}")

    has_fraction = content.type != "PROTOBUF" and _FRACTION.search(content.text) is not None
    version = Version(subject, number, schema_id, guid, content, now_ms, exact_numbers=has_fraction)
    written = [records.version_record(version)]
    if context != subjects.DEFAULT_CONTEXT and context not in state.contexts:
        written.append(records.context_record(context))
    _check_room(state, written)
    for old in existing:
        if old.deleted and old.id == schema_id and old.number < number and not state.referrers(old):
            written += state.tombstones(Key(records.SCHEMA, *old.key))
    return Plan(written, version)


def _requested_guid(request: SchemaRequest) -> UUID | None:
    try:
        return UUID(request.guid) if request.guid else None
    except ValueError:
        raise RegistryError(Code.INVALID_BODY, f"{show(request.guid)} is not a GUID") from None


def _imported_guid(state: State, subject: str, request: SchemaRequest, content: Content) -> UUID:
    guid = _requested_guid(request)
    if guid is None:
        same = state.with_content(subjects.context_of(subject), content)
        return same[0].guid if same else content.guid()
    if any(each.content.digest != content.digest for each in state.with_guid(guid)):
        raise RegistryError(Code.ID_TAKEN, f"GUID {guid} belongs to another schema")
    return guid


def _check_import(state: State, new: Version) -> None:
    holders = state.with_id(subjects.context_of(new.subject), new.id)
    if any(each.content.digest != new.content.digest for each in holders):
        raise RegistryError(
            Code.ID_TAKEN,
            f"Overwrite new schema with id {new.id} in context {subjects.context_of(new.subject)} "
            "is not permitted. The id belongs to another schema",
        )
    old = state.find(*new.key)
    if old is not None and old.id != new.id:
        raise _not_permitted(
            f"Version {new.number} of subject {show(new.subject)} already has the id {old.id}"
        )
    if old is not None and old.guid != new.guid:
        raise _not_permitted(
            f"Version {new.number} of subject {show(new.subject)} already has the GUID {old.guid}"
        )


# -- deleting -----------------------------------------------------------------------------------


def delete_version(state: State, subject: str, number: int, *, permanent: bool) -> Plan[int]:
    require_writable(state, subject)
    version = state.require_version(subject, number, deleted=permanent or number != LATEST)
    name = f"Subject {show(subject)} Version {version.number}"
    if version.deleted and not permanent:
        raise RegistryError(
            Code.VERSION_SOFT_DELETED,
            f"{name} was soft deleted. Set permanent=true to delete it permanently",
        )
    if permanent and not version.deleted:
        raise RegistryError(
            Code.VERSION_NOT_SOFT_DELETED,
            f"{name} was not deleted first. Delete it without permanent=true",
        )
    _require_unreferenced(state, [version], permanent=permanent)
    if permanent:
        return Plan(_purge(state, [version]), version.number)
    return Plan([records.version_record(version._replace(deleted=True))], version.number)


def delete_subject(state: State, subject: str, *, permanent: bool) -> Plan[list[int]]:
    require_writable(state, subject)
    versions, live = state.require_versions(subject, deleted=True), state.versions(subject)
    if not live and not permanent:
        raise RegistryError(
            Code.SUBJECT_SOFT_DELETED,
            f"Subject {show(subject)} was soft deleted. "
            "Set permanent=true to delete it permanently",
        )
    if live and permanent:
        raise RegistryError(
            Code.SUBJECT_NOT_SOFT_DELETED,
            f"Subject {show(subject)} was not deleted first. Delete it without permanent=true",
        )
    affected = versions if permanent else live
    _require_unreferenced(state, affected, permanent=permanent)
    numbers = [each.number for each in affected]
    if permanent:
        return Plan(_purge(state, versions), numbers)
    # Compaction keeps only a subject's last deletion record, so this record must also cover the
    # versions that earlier records deleted.
    return Plan([records.deletion_record(subject, versions[-1].number)], numbers)


def delete_context(state: State, context: str) -> Plan[None]:
    scope = subjects.join(context)
    require_writable(state, scope)
    if state.versions_in(scope):
        raise RegistryError(
            Code.CONTEXT_NOT_EMPTY, f"The specified context {show(context)} is not empty."
        )
    return Plan(state.tombstones(Key(records.CONTEXT, context)), None)


def _require_unreferenced(state: State, versions: Sequence[Version], *, permanent: bool) -> None:
    """Raise RegistryError if another version references one of ``versions``.

    A reference from a soft-deleted version counts only if ``permanent`` is true. Existing Kafka
    messages may still use the soft-deleted schema, and decoding them requires the versions that it
    references.
    """
    going = {each.key for each in versions}
    for version in versions:
        ids = {
            each.id
            for each in state.referrers(version)
            if each.key not in going and (permanent or not each.deleted)
        }
        if ids:
            listed = shorten(", ".join(map(str, sorted(ids))))
            raise RegistryError(
                Code.REFERENCED,
                f"One or more references exist to the schema in version {version.number} of "
                f"subject {show(version.subject)}, from these ids: {listed}",
            )


def _purge(
    state: State, versions: Sequence[Version], *, keep_settings: bool = False
) -> list[Record]:
    """Return the Kafka records that delete ``versions`` permanently."""
    going = {each.key for each in versions}
    names = sorted({each.subject for each in versions})
    contexts = sorted({subjects.context_of(each) for each in names})
    keys = [Key(records.SCHEMA, *each.key) for each in versions]
    for name in names:
        if all(each.key in going for each in state.versions(name, deleted=True)):
            keys.append(Key(records.DELETE_SUBJECT, name))
            keys += [] if keep_settings else [Key(records.CONFIG, name), Key(records.MODE, name)]
    return [
        *(records.highest_id_record(each, state.highest_id(each)) for each in contexts),
        *(tombstone for key in keys for tombstone in state.tombstones(key)),
    ]


# -- configs and modes --------------------------------------------------------------------------


def update_config(state: State, scope: str, changes: Config) -> Plan[None]:
    subjects.check_scope(scope)
    if changes.compatibility_level not in (None, *LEVELS):
        raise RegistryError(
            Code.INVALID_CONFIG, f"Invalid compatibility level. Use one of {', '.join(LEVELS)}"
        )
    if changes.compatibility_policy not in (None, "STRICT"):
        raise RegistryError(Code.INVALID_CONFIG, "Only compatibilityPolicy STRICT is supported")
    if changes.validate_fields:
        raise RegistryError(Code.INVALID_CONFIG, "validateFields is not supported")
    if changes.alias:
        if not subjects.is_subject(scope):
            raise RegistryError(Code.INVALID_CONFIG, "Only a subject can have an alias")
        subjects.check_subject(subjects.qualify(changes.alias, subjects.context_of(scope)))
    require_writable(state, scope)
    record = records.config_record(scope, state.configs.get(scope, Config()).updated(changes))
    _check_contract_size("The config is", record.value or b"")
    if scope not in state.configs or len(record.value or b"") > _config_size(state, scope):
        _check_room(state, [record])
    return Plan([record], None)


def _config_size(state: State, scope: str) -> int:
    return len(msgspec.json.encode(state.configs[scope]))


def delete_config(state: State, scope: str) -> Plan[Config]:
    """Return the plan that deletes the config of a subject or context.

    The plan's result is the config that applied before the deletion.
    """
    require_writable(state, scope)
    if scope not in state.configs and subjects.is_subject(scope):
        raise RegistryError(
            Code.SUBJECT_NOT_FOUND, f"Subject {show(scope)} not found. It has no config"
        )
    return Plan(state.tombstones(Key(records.CONFIG, scope)), state.config(scope))


def purged_by_mode(state: State, scope: str, mode: str, *, force: bool) -> list[Version]:
    """Return the versions that setting a mode would delete permanently.

    Entering IMPORT mode removes the soft-deleted versions, so that imports can use their ids and
    version numbers.
    """
    if mode != IMPORT or state.mode(scope) == IMPORT or force:
        return []
    versions = state.versions_in(scope)
    if not all(each.deleted for each in versions):
        raise _not_permitted(
            "Cannot import since found existing subjects. Delete them, or set force=true"
        )
    return versions


def set_mode(
    state: State, scope: str, mode: str, *, force: bool, deletable: Container[str]
) -> Plan[None]:
    """Return the plan that sets a mode. ``deletable`` are the subjects that it may purge."""
    subjects.check_scope(scope)
    if mode not in MODES:
        raise RegistryError(Code.INVALID_MODE, f"Invalid mode. Use one of {', '.join(MODES)}")
    written = [records.mode_record(scope, mode)]
    if scope and scope not in state.modes:  # a takeover sets the default mode, even when full
        _check_room(state, written)
    if versions := purged_by_mode(state, scope, mode, force=force):
        if any(each.subject not in deletable for each in versions):
            raise _not_permitted("A subject was deleted during this request. Send it again")
        _require_unreferenced(state, versions, permanent=True)
        written = [*_purge(state, versions, keep_settings=True), *written]
    return Plan(written, None)


def subjects_with_modes(state: State, scope: str) -> list[str]:
    """Return the subjects within a context that have a mode of their own."""
    inner = (each for each in state.modes if each != scope and subjects.is_subject(each))
    return sorted(each for each in inner if subjects.join(subjects.context_of(each)) == scope)


def delete_mode(state: State, scope: str, inner: Sequence[str]) -> Plan[str]:
    """Return the plan that deletes the mode of a subject or context, and of the ``inner`` subjects.

    The plan's result is the mode that applied before the deletion.
    """
    if scope not in state.modes and subjects.is_subject(scope):
        raise RegistryError(
            Code.SUBJECT_NOT_FOUND, f"Subject {show(scope)} not found. It has no mode"
        )
    keys = [Key(records.MODE, each) for each in (scope, *inner)]
    return Plan([each for key in keys for each in state.tombstones(key)], state.mode(scope))


def require_writable(state: State, scope: str) -> None:
    mode = state.mode(scope)
    if mode not in (READWRITE, IMPORT):  # other registries have more read-only modes
        name = _in_context(scope) if subjects.is_subject(scope) else "The registry"
        raise _not_permitted(f"{name} is in read-only mode ({mode})")


def _in_context(subject: str) -> str:
    return f"Subject {shorten(subject, 100)} in context {subjects.context_of(subject)}"


# -- limits and errors --------------------------------------------------------------------------


def check_write_size(written: Iterable[Record]) -> None:
    if _size(written) > limits.MAX_WRITE_BYTES:
        raise RegistryError(
            Code.TOO_LARGE,
            f"The request would write more than {limits.MAX_WRITE_BYTES:,} bytes at once",
        )


def _check_room(state: State, written: Sequence[Record]) -> None:
    if (
        state.entries + len(written) > limits.MAX_ENTRIES
        or state.stored_bytes + _size(written) > limits.MAX_STORED_BYTES
    ):
        raise RegistryError(
            Code.TOO_LARGE,
            f"The registry is full: it holds at most {limits.MAX_ENTRIES:,} versions and settings "
            f"and {limits.MAX_STORED_BYTES:,} bytes. Delete old versions permanently",
        )


def _size(written: Iterable[Record]) -> int:
    return sum(len(each.key) + len(each.value or b"") + _RECORD_OVERHEAD for each in written)


def _check_contract_size(what: str, data: bytes) -> None:
    if len(data) > limits.MAX_CONTRACT_BYTES:
        raise RegistryError(
            Code.TOO_LARGE, f"{what} larger than {limits.MAX_CONTRACT_BYTES:,} bytes"
        )


def invalid_schema(reason: str) -> RegistryError:
    return RegistryError(Code.INVALID_SCHEMA, f"Invalid schema: {reason}")


def missing_reference(reference: Reference) -> RegistryError:
    return invalid_schema(
        f"the reference {show(reference.name)} names version {reference.version} of subject "
        f"{show(reference.subject)}, which does not exist"
    )


def _not_permitted(message: str) -> RegistryError:
    return RegistryError(Code.NOT_PERMITTED, message)
