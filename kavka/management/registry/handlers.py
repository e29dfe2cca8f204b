"""The handlers of the REST API. Each returns a value to encode as JSON, or raw bytes."""

from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, Final
from uuid import UUID

import msgspec

from kavka import __version__
from kavka.management.registry import contracts, decisions, limits, subjects
from kavka.management.registry.calls import Call, Operation, positive_number, version_number
from kavka.management.registry.decisions import Plan
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.model import (
    LATEST,
    READONLY,
    READWRITE,
    Config,
    Json,
    Reference,
    SchemaRequest,
    Version,
)
from kavka.management.registry.state import State
from kavka.protocol.errors import ErrorCode
from kavka.schemas import SCHEMA_TYPES
from kavka.schemas.errors import shorten, show

JsonObject = dict[str, Any]

_subject_of: Final[Callable[[Version], str]] = attrgetter("subject")
_TAG_FIELDS: Final = ("schemaTagsToAdd", "schemaTagsToRemove", "propagateSchemaTags")


class _ConfigRequest(Config, frozen=True):
    compatibility: str | None = None  # the request's name for compatibilityLevel


class _ModeRequest(Json, frozen=True):
    mode: str | None = None


# -- schemas by id and GUID ---------------------------------------------------------------------


async def get_schema(call: Call, id: str) -> JsonObject:
    version = _preferred(call, await _with_id(call, id))
    response = await _formatted(call, version)
    if call.flag("fetchMaxId"):
        context = subjects.context_of(version.subject)
        response["maxId"] = call.registry.store.state.highest_id(context)
    return response


async def get_schema_text(call: Call, id: str) -> bytes:
    return str((await get_schema(call, id))["schema"]).encode()


async def get_schema_by_guid(call: Call, guid: str) -> JsonObject:
    return await _formatted(call, _preferred(call, await _with_guid(call, guid)))


async def list_schema_ids(call: Call, guid: str) -> Sequence[JsonObject]:
    await call.state()
    ids = {(subjects.context_of(each.subject), each.id) for each in await _with_guid(call, guid)}
    return call.page([{"context": context, "id": id} for context, id in sorted(ids)])


async def list_schema_versions(call: Call, id: str) -> Sequence[JsonObject]:
    keys = sorted(each.key for each in await _uses_of(call, id))
    return call.page([{"subject": subject, "version": number} for subject, number in keys])


async def list_schema_subjects(call: Call, id: str) -> Sequence[str]:
    return call.page(sorted({each.subject for each in await _uses_of(call, id)}))


async def list_schemas(call: Call) -> list[JsonObject]:
    state = await call.state()
    if _selects_associated(call):
        return []
    deleted, start = call.flag("deleted"), -1 if call.flag("latestOnly") else 0
    aliases = await _aliases(call, state) if call.flag("aliases") else {}
    names = {*await _listed_subjects(call, state.subjects(deleted=deleted)), *aliases}
    versions = [
        each for name in sorted(names) for each in state.versions(name, deleted=deleted)[start:]
    ]
    if rule_type := call.text("ruleType"):
        versions = [each for each in versions if _has_rule(each, rule_type)]
    return [
        _describe(each) | ({"aliases": aliases[each.subject]} if each.subject in aliases else {})
        for each in call.page(versions, limits.MAX_LISTED_SCHEMAS)
    ]


def _selects_associated(call: Call) -> bool:
    """Return whether a listing is only for subjects with an association, which none has."""
    is_filtered = any(map(call.text, ("resourceType", "associationType", "lifecycle")))
    return is_filtered and "NONE" not in map(str.upper, call.query.get("lifecycle", ()))


def _has_rule(version: Version, rule_type: str) -> bool:
    return version.content.rule_set is not None and version.content.rule_set.has_type(rule_type)


async def _aliases(call: Call, state: State) -> dict[str, list[str]]:
    """Return the aliases that a listing selects, by their subject. The caller may read both."""
    names = sorted(name for name, config in state.configs.items() if config.alias)
    aliases: dict[str, list[str]] = {}
    for name in await call.visible(await _listed_subjects(call, names), state.resolve_alias):
        aliases.setdefault(state.resolve_alias(name), []).append(name)
    return aliases


async def _uses_of(call: Call, id: str) -> list[Version]:
    await call.state()  # sync: a known id may have been added to another subject
    return [each for each in await _with_id(call, id) if call.flag("deleted") or not each.deleted]


async def _with_id(call: Call, id: str) -> list[Version]:
    number = positive_number(id) or 0
    hint = call.qualify(call.text("subject") or "")

    def search(state: State) -> list[Version]:
        return state.search_id(number, state.resolve_alias(hint))

    found = await call.registry.read_by_id(search)
    # Another broker may just have given this id to the subject, in a context that comes earlier.
    state = call.registry.store.state
    if len(state.namesakes(state.resolve_alias(hint))) > 1:
        found = search(await call.state())
    return await _readable(call, found, id)


async def _with_guid(call: Call, guid: str) -> list[Version]:
    try:
        parsed = UUID(guid)
    except ValueError:
        return await _readable(call, [], guid)
    found = await call.registry.read_by_id(lambda state: state.with_guid(parsed))
    return await _readable(call, found, guid)


async def _readable(call: Call, versions: list[Version], name: str) -> list[Version]:
    """Return the versions of a schema that the caller may read.

    Raises RegistryError if ``versions`` is empty or the caller may read none of them. ``name`` is
    the schema's id or GUID, for the error message and the audit log.
    """
    if not versions:
        raise RegistryError(Code.SCHEMA_NOT_FOUND, f"Schema {shorten(name, 100)} not found")
    if visible := await call.visible(versions, _subject_of):
        return visible
    needs = "DESCRIBE on the topic of one of the schema's subjects"
    raise call.denied(f"Schema:{name}", needs, ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def _preferred(call: Call, versions: list[Version]) -> Version:
    hint = call.qualify(call.text("subject") or "")
    return min(versions, key=lambda each: (each.subject != hint, each.deleted, each.key))


# -- subjects and versions ----------------------------------------------------------------------


async def list_subjects(call: Call) -> Sequence[str]:
    state = await call.state()
    names = state.subjects(deleted=call.flag("deleted") or call.flag("deletedOnly"))
    if call.flag("deletedOnly"):
        names = [each for each in names if not state.versions(each)]
    return call.page(await _listed_subjects(call, names))


async def _listed_subjects(call: Call, names: list[str]) -> list[str]:
    prefix = call.text("subjectPrefix")
    if call.context != subjects.DEFAULT_CONTEXT:
        prefix = call.qualify((prefix or "").removeprefix(subjects.ALL_CONTEXTS))
    if prefix is not None:
        names = [each for each in names if subjects.has_prefix(each, prefix)]
    return await call.visible(names, str)


async def list_versions(call: Call, subject: str) -> Sequence[int]:
    only_deleted = call.flag("deletedOnly")
    deleted = only_deleted or call.flag("deleted")
    subject = await _authorized(call, "DESCRIBE", subject)
    state = await call.state()
    versions = state.require_versions(subject, deleted=deleted)
    if call.flag("deletedAsNegative"):
        versions = state.versions(subject, deleted=True)
        return call.page([-each.number if each.deleted else each.number for each in versions])
    return call.page([each.number for each in versions if each.deleted or not only_deleted])


async def get_version(call: Call, subject: str, version: str) -> JsonObject:
    number, deleted = version_number(version), call.flag("deleted")
    state = await call.state()
    if number != LATEST:  # a reference says nothing about a subject's other versions
        found = state.search(state.resolve_alias(call.qualify(subject)), number, deleted=deleted)
        if found is not None and await _may_read(call, state, found):
            return await _formatted(call, found)
    return await _formatted(call, await _version(call, subject, number, deleted=deleted))


async def _may_read(call: Call, state: State, version: Version) -> bool:
    """Return whether the caller may read a version's subject, or a schema that references it."""
    if await call.visible([version], _subject_of):
        return True
    return bool(await call.visible(list(state.dependent_subjects(version)), str))


async def get_version_text(call: Call, subject: str, version: str) -> bytes:
    return str((await get_version(call, subject, version))["schema"]).encode()


async def list_referrers(call: Call, subject: str, version: str) -> Sequence[int]:
    number, deleted = version_number(version), call.flag("deleted")
    target = await _version(call, subject, number, deleted=deleted or number != LATEST)
    found = (await call.state()).referrers(target)
    return call.page(sorted({each.id for each in found if deleted or not each.deleted}))


async def get_version_by_metadata(call: Call, subject: str) -> JsonObject:
    wanted = list(zip(call.query.get("key", ()), call.query.get("value", ()), strict=False))
    subject = await _authorized(call, "DESCRIBE", subject)
    versions = (await call.state()).require_versions(subject, deleted=call.flag("deleted"))
    for each in reversed(versions):
        if all(contracts.property_of(each.content, key) == value for key, value in wanted):
            return await _formatted(call, each)
    raise RegistryError(Code.SCHEMA_NOT_FOUND, "No version has this metadata")


async def register_schema(call: Call, subject: str) -> JsonObject:
    subjects.check_subject(call.qualify(subject))
    subject = await _authorized(call, "WRITE", subject)
    request = await _schema_request(call, subject)
    if request.wanted_id is not None:
        await call.require_cluster(subject)  # ids are shared by all subjects
    if force := call.flag("force"):
        await call.require("ALTER_CONFIGS", subject)  # as for setting the level to NONE
    format = _format_for(call, request)  # a request with a wrong one must not add a version
    with call.auditing_failure(subject):
        version, is_new = await call.registry.register(
            await call.state(), subject, request, normalize=call.flag("normalize"), force=force
        )
    if is_new:
        call.audit_success(subject, version.number)
    response = await _formatted(call, version, format)
    del response["subject"]
    return {**response, "isNew": is_new}


async def look_up_schema(call: Call, subject: str) -> JsonObject:
    subject = await _authorized(call, "DESCRIBE", subject)
    request = await _schema_request(call, subject)
    normalize, deleted = call.flag("normalize"), call.flag("deleted")
    version = await call.registry.look_up(
        await call.state(), subject, request, normalize=normalize, deleted=deleted
    )
    return await _formatted(call, version, _format_for(call, request))


async def check_compatibility(call: Call, subject: str, version: str | None = None) -> JsonObject:
    number = None if version is None else version_number(version)
    subject = await _authorized(call, "DESCRIBE", subject)
    request = await _schema_request(call, subject)
    state = await call.state()
    against = None
    if number == LATEST:
        against = state.versions(subject)[-1:]
    elif number is not None:
        against = [each for each in state.versions(subject) if each.number == number]
        if not against:
            raise RegistryError(Code.VERSION_NOT_FOUND, f"Version {number} not found.")
    try:
        reasons = await call.registry.check(state, subject, request, against)
    except RegistryError as error:
        if error.code is not Code.INVALID_SCHEMA or not call.flag("verbose"):
            raise
        reasons = [error.message]
    return {"is_compatible": not reasons, **({"messages": reasons} if call.flag("verbose") else {})}


async def delete_subject(call: Call, subject: str) -> list[int]:
    subject, permanent = await _authorized(call, "DELETE", subject), call.flag("permanent")
    with call.auditing_failure(subject):
        numbers = await call.registry.write(
            lambda state: decisions.delete_subject(state, subject, permanent=permanent)
        )
    call.audit_success(subject, "permanent" if permanent else None)
    return numbers


async def delete_schema_version(call: Call, subject: str, version: str) -> int:
    number, permanent = version_number(version), call.flag("permanent")
    subject = await _authorized(call, "DELETE", subject)
    with call.auditing_failure(subject):
        deleted = await call.registry.write(
            lambda state: decisions.delete_version(state, subject, number, permanent=permanent)
        )
    call.audit_success(subject, f"{deleted}:permanent" if permanent else deleted)
    return deleted


async def _authorized(call: Call, operation: Operation, subject: str) -> str:
    """Return the subject that a URL names, after checking that the caller may access it.

    If the name is an alias, the subject that it points to is checked and returned.
    """
    subject = call.qualify(subject)
    if not subjects.is_subject(subject):
        raise RegistryError(Code.SUBJECT_NOT_FOUND, f"Subject {show(subject)} not found.")
    subject = (await call.state()).resolve_alias(subject)
    await call.require(operation, subject)
    return subject


async def _version(call: Call, subject: str, number: int, *, deleted: bool) -> Version:
    """Return a version of a subject or of its namesakes, which all follow the same topic's ACLs."""
    subject = await _authorized(call, "DESCRIBE", subject)
    state = await call.state()
    found = state.search(subject, number, deleted=deleted)
    return found or state.require_version(subject, number, deleted=deleted)


async def _schema_request(call: Call, subject: str) -> SchemaRequest:
    """Parse the request body, and check that the caller may read the subjects that it references.

    Without this check, an error message could reveal the content of the referenced schemas, and
    registering a reference would make any schema readable.
    """
    request = call.body(SchemaRequest)
    call.refuse_fields(Code.INVALID_SCHEMA, _TAG_FIELDS.__contains__)
    context = subjects.context_of(subject)
    names = {subjects.qualify(each.subject, context) for each in request.references or ()}
    await call.require("DESCRIBE", *names)
    return request


def _describe(version: Version) -> JsonObject:
    fields = {
        "subject": version.subject,
        "version": version.number,
        "id": version.id,
        "guid": version.guid,
        **version.content.to_json(),
        "deleted": version.deleted,
    }
    return fields if version.timestamp is None else {**fields, "ts": version.timestamp}


def _format_for(call: Call, request: SchemaRequest) -> str | None:
    # confluent-kafka caches the schema in the response, and can read Protobuf only as a base64
    # descriptor. A client that sent a descriptor therefore gets one back.
    return call.format() or ("serialized" if request.is_descriptor else None)


async def _formatted(call: Call, version: Version, format: str | None = None) -> JsonObject:
    """Describe a version as the query's parameters demand. ``format`` replaces theirs."""
    registry = call.registry
    text = await registry.parser.formatted(registry.store.state, version, format or call.format())
    response = {**_describe(version), "schema": text}
    if call.text("referenceFormat") == "qualified" and version.content.references:
        context = subjects.context_of(version.subject)
        response["references"] = [_qualified(each, context) for each in version.content.references]
    return response


def _qualified(reference: Reference, context: str) -> Reference:
    if reference.subject.startswith(":."):  # without its prefix, ":.:" would mean ``context``
        return reference
    return msgspec.structs.replace(reference, subject=subjects.join(context, reference.subject))


# -- configs, modes and contexts ----------------------------------------------------------------


async def get_schema_config(call: Call, scope: str = "") -> Config:
    scope = call.qualify(scope)
    await call.require("DESCRIBE", scope)
    state = await call.state()
    config = state.config(scope)
    if not subjects.is_subject(scope) or call.flag("defaultToGlobal"):
        return config
    if scope not in state.configs:
        raise RegistryError(
            Code.CONFIG_NOT_FOUND,
            f"Subject {show(scope)} does not have subject-level compatibility configured",
        )
    return Config(config.compatibility_level).updated(state.configs[scope])


async def alter_schema_config(call: Call, scope: str = "") -> _ConfigRequest:
    request = call.body(_ConfigRequest)
    call.refuse_fields(
        Code.INVALID_CONFIG, lambda name: name not in _ConfigRequest.__struct_encode_fields__
    )
    fields = msgspec.structs.asdict(request)
    level = fields.pop("compatibility") or request.compatibility_level
    changes = Config(**{**fields, "compatibility_level": level and level.upper()})
    await _configure(
        call, scope, level, lambda state, name: decisions.update_config(state, name, changes)
    )
    return msgspec.structs.replace(
        request, compatibility=changes.compatibility_level, compatibility_level=None
    )


async def delete_schema_config(call: Call, scope: str = "") -> Config:
    return await _configure(call, scope, None, decisions.delete_config)


async def get_schema_mode(call: Call, scope: str = "") -> JsonObject:
    scope = call.qualify(scope)
    await call.require("DESCRIBE", scope)
    state = await call.state()
    if subjects.is_subject(scope) and scope not in state.modes and not call.flag("defaultToGlobal"):
        raise RegistryError(
            Code.MODE_NOT_FOUND,
            f"Subject {show(scope)} does not have subject-level mode configured",
        )
    return {"mode": READONLY if call.registry.store.is_foreign else state.mode(scope)}


async def alter_schema_mode(call: Call, scope: str = "") -> JsonObject:
    mode, force = (call.body(_ModeRequest).mode or "").upper(), call.flag("force")
    name = call.qualify(scope)
    await call.require("ALTER_CONFIGS", name)  # first, because the next error describes the subject
    with call.auditing_failure(name):
        purged = decisions.purged_by_mode(await call.state(), name, mode, force=force)
    deletable = {each.subject for each in purged}
    await call.require("DELETE", *sorted(deletable))
    await _configure(
        call,
        scope,
        mode,
        lambda state, _: decisions.set_mode(state, name, mode, force=force, deletable=deletable),
        take_over=force and mode == READWRITE and not name,
    )
    return {"mode": mode}


async def delete_schema_mode(call: Call, scope: str = "") -> JsonObject:
    inner: list[str] = []
    if call.flag("recursive"):
        name = call.qualify(scope)
        await call.require("ALTER_CONFIGS", name)  # first, because the next error names a subject
        inner = decisions.subjects_with_modes(await call.state(), name)
        await call.require("ALTER_CONFIGS", *inner)
    detail = "recursive" if inner else None
    return {
        "mode": await _configure(call, scope, detail, partial(decisions.delete_mode, inner=inner))
    }


async def list_contexts(call: Call) -> Sequence[str]:
    contexts, prefix = (await call.state()).all_contexts(), call.text("contextPrefix") or ""
    return call.page([each for each in contexts if each.startswith(prefix)])


async def delete_schema_context(call: Call, context: str) -> None:
    context = subjects.context_named(context)
    await _configure(
        call, f":{context}:", None, lambda state, _: decisions.delete_context(state, context)
    )


async def _configure[T](
    call: Call,
    scope: str,
    detail: str | None,
    decide: Callable[[State, str], Plan[T]],
    *,
    take_over: bool = False,
) -> T:
    scope = call.qualify(scope)
    await call.require("ALTER_CONFIGS", scope)
    with call.auditing_failure(scope):
        result = await call.registry.write(lambda state: decide(state, scope), take_over=take_over)
    call.audit_success(scope, detail)
    return result


# -- the server ---------------------------------------------------------------------------------


async def get_root(call: Call) -> JsonObject:
    return {}


async def list_schema_types(call: Call) -> Sequence[str]:
    return SCHEMA_TYPES


async def list_associations(call: Call, namespace: str, resource: str) -> list[JsonObject]:
    """Return an empty list of associations between topics and subjects.

    Serializers that find no association derive the subject name from the topic name.
    """
    return []


async def get_cluster_id(call: Call) -> JsonObject:
    clusters = {
        "kafka-cluster": call.registry.cluster_id,
        "schema-registry-cluster": "schema-registry",
    }
    return {"scope": {"path": [], "clusters": clusters}}


async def get_server_version(call: Call) -> JsonObject:
    return {"version": __version__, "commitId": "kavka"}
