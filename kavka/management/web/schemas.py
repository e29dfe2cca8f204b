"""Schema pages: subjects, versions, differences, a compatibility check, registering and deleting.

The pages work with the built-in registry and with an external one. The registry client is imported
on first use.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import msgspec
from starlette.responses import RedirectResponse, Response

from kavka.client.registry.errors import NotFound, RegistryFailure, Rejected
from kavka.management.api.models import ListQuery, page_of
from kavka.management.http import auditing
from kavka.management.http.permissions import registry_for
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import segment
from kavka.management.problems import Problem, problem_of
from kavka.management.web.edits import editable, merge
from kavka.management.web.form_errors import error_text
from kavka.management.web.forms import chosen_name
from kavka.management.web.message_display import highlighted
from kavka.management.web.page import confirmation_page, page, redirect
from kavka.runtime.texts import tr
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.client.registry.client import Registered, RegistryClient


_CONCURRENT_REQUESTS: Final = 8
_HIGHLIGHTED_CHARACTERS: Final = 256 * 1024
_DIFF_LINES_MAX: Final = 5_000  # comparison time can be quadratic in the number of lines
_DIFF_CONTEXT: Final = 8
_DIFF_CLASSES: Final = {"+": "added", "-": "removed", "@": "hunk"}

_Version = Annotated[int, msgspec.Meta(ge=1, le=2**31 - 1)]


class SubjectsQuery(ListQuery, kw_only=True):
    """Query of the subject list."""

    limit: Annotated[int, msgspec.Meta(ge=1, le=100)] = 50  # each row costs a request
    deleted: bool = False


class _Row(NamedTuple):
    subject: str
    is_deleted: bool
    latest: "Registered | None"


@get("/schemas")
async def subjects(call: Call, query: SubjectsQuery) -> Response:
    """List the subjects, or explain how to turn a registry on."""
    return await _render_subjects(call, query)


async def _render_subjects(call: Call, query: SubjectsQuery, error: str = "") -> Response:
    from kavka.schemas import LEVELS

    if not call.app.has_registry:
        return page(call, "schemas_off")
    registry = await registry_for(call, "viewer")
    live = await registry.subjects()
    found = page_of(await registry.subjects(deleted=True) if query.deleted else live, query, str)
    deleted = set(found.items).difference(live)

    async def row(subject: str) -> _Row:
        latest = await _optional(registry.version(subject, deleted=subject in deleted))
        return _Row(subject, subject in deleted, latest)

    default = editable(await _level_inputs(registry, None))
    return page(
        call,
        "schemas",
        query=query,
        found=found,
        rows=await _map(row, found.items),
        count=len(live),
        level=default["level"],
        shown=default["shown"],
        mode=await _optional(registry.mode(None)),
        levels=LEVELS,
        error=error,
    )


async def _map[T](function: Callable[[str], Awaitable[T]], names: Iterable[str]) -> list[T]:
    slots = asyncio.Semaphore(_CONCURRENT_REQUESTS)

    async def limited(name: str) -> T:
        async with slots:
            return await function(name)

    return await asyncio.gather(*map(limited, names))


async def _optional[T](request: Awaitable[T]) -> T | None:
    """Await a registry request, and return its result, or None if it fails.

    Use this for details that a page can be shown without.
    """
    try:
        return await request
    except RegistryFailure:
        return None


@post("/schemas:level")
async def set_default_level(call: Call) -> Response:
    """Change the registry's default compatibility level."""
    fields = await call.form()
    try:
        note = await _set_level(await registry_for(call, "admin"), None, fields)
    except (RegistryFailure, Problem) as failure:
        return await _render_subjects(call, SubjectsQuery(), _form_error(failure))
    return redirect("/schemas", note)


async def _level_inputs(registry: "RegistryClient", subject: str | None) -> dict[str, str]:
    level = await _optional(registry.level(subject, inherited=subject is None))
    return {"level": level or ""}


async def _set_level(
    registry: "RegistryClient", subject: str | None, submitted: dict[str, str]
) -> str:
    """Save a subject's or the default level, if the user changed it. Return the note to show."""
    fields, changed = merge(submitted, await _level_inputs(registry, subject))
    if not changed:
        return "unchanged"
    await registry.set_level(subject, fields["level"] or None)
    return "changed"


def _form_error(failure: RegistryFailure | Problem) -> str:
    """Return the error message to show above a form, and mark the request as failed.

    Unlike ``form_error``, this does not re-raise server errors, so the user keeps the form's input
    when the registry is unavailable.
    """
    problem = problem_of(without_frames(failure))
    assert problem is not None
    auditing.set_failed(problem)
    return error_text(problem)


def _path(subject: str, version: int | None = None) -> str:
    return f"/schemas/{segment(subject)}" + (f"?version={version}" if version else "")


class FindQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Query for finding a schema by its id or GUID.

    If several subjects have the schema, ``subject`` is the preferred one.
    """

    id: str = ""
    subject: str = ""


@get("/schemas:find")
async def find(call: Call, query: FindQuery) -> Response:
    """Redirect to a subject version that has the given schema id or GUID."""
    from kavka.client.registry.schema_text import parse_id

    text = query.id.strip()
    if not text:
        return RedirectResponse("/schemas", 303)
    if (schema_id := parse_id(text)) is None:
        raise Rejected(tr("%(value)s is not a schema id or GUID", value=repr(text)))
    uses = await (await registry_for(call, "viewer")).uses(schema_id, query.subject)
    if not uses:
        raise NotFound(tr("No subject has schema %(id)s", id=schema_id))
    use = max(uses, key=lambda each: (each.subject == query.subject, each.version))
    return RedirectResponse(_path(use.subject, use.version), 303)


# -- one subject ------------------------------------------------------------------------------


class VersionQuery(msgspec.Struct, forbid_unknown_fields=True):
    """The version to show, by default the latest."""

    version: _Version | None = None


@get("/schemas/{subject}")
async def show(call: Call, subject: str, query: VersionQuery) -> Response:
    """Show one version of a subject, and list the subject's other versions."""
    return await _render_subject(call, subject, query.version)


async def _render_subject(
    call: Call, subject: str, version: int | None, error: str = ""
) -> Response:
    from kavka.client.registry.schema_text import readable
    from kavka.schemas import LEVELS

    registry = await registry_for(call, "viewer")
    versions = await registry.versions(subject, deleted=True)
    live = await registry.live(subject)
    shown = await registry.version(subject, version or (live or versions)[-1], deleted=True)
    text = await asyncio.to_thread(readable, shown)
    is_plain = shown.schema_type == "PROTOBUF" or len(text) > _HIGHLIGHTED_CHARACTERS
    topic, _, part = subject.rpartition("-")
    return page(
        call,
        "schema",
        subject=subject,
        shown=shown,
        text=text if is_plain else await asyncio.to_thread(highlighted, text),
        versions=versions,
        live=set(live),
        topic=topic if part in ("key", "value") and not topic.startswith(":") else "",
        level=await _optional(registry.level(subject)),
        own=editable(await _level_inputs(registry, subject)),
        levels=LEVELS,
        error=error,
    )


@post("/schemas/{subject}")
async def change(call: Call, subject: str, query: VersionQuery) -> Response:
    """Change a subject's compatibility level, or delete the subject or one of its versions.

    Deletion requires confirmation.
    """
    fields = await call.form()
    try:
        registry = await registry_for(call, "operator")
        if fields.get("do") == "level":
            await registry.versions(subject, deleted=True)  # raises if the subject is gone
            note = await _set_level(registry, subject, fields)
            return redirect(_path(subject, query.version), note)
        if fields.get("do") not in ("delete", "purge"):
            raise Rejected(tr("The form is malformed"))
        return await _delete(call, registry, subject, query.version, fields["do"] == "purge")
    except (RegistryFailure, Problem) as failure:
        return await _render_subject(call, subject, query.version, _form_error(failure))


async def _delete(
    call: Call, registry: "RegistryClient", subject: str, version: int | None, permanent: bool
) -> Response:
    name = subject
    if version is not None:
        name = tr("%(subject)s, version %(version)s", subject=subject, version=version)
    if permanent:
        action = tr("Delete permanently")
        effect = tr(
            "Messages that were written with a deleted schema can no longer be decoded, unless "
            "another subject has the same schema. This cannot be undone."
        )
    else:
        action = tr("Delete")
        effect = tr(
            "Producers and compatibility checks will no longer find it. Existing messages can "
            "still be decoded."
        )
    if confirmation := await confirmation_page(call, action, [name], effect):
        return confirmation
    await registry.delete(subject, version, permanent=permanent)
    remaining = await _optional(registry.versions(subject, deleted=True))
    return redirect(_path(subject) if version and remaining else "/schemas", "deleted")


class DiffQuery(msgspec.Struct, forbid_unknown_fields=True, rename={"old": "from", "new": "to"}):
    """The versions to compare, by default the latest and the one before it."""

    old: _Version | None = None
    new: _Version | None = None


@get("/schemas/{subject}/diff")
async def diff(call: Call, subject: str, query: DiffQuery) -> Response:
    """Show the differences between two versions."""
    from kavka.client.registry.schema_text import comparable_lines, differences

    registry = await registry_for(call, "viewer")
    versions = await registry.versions(subject, deleted=True)
    pair = await registry.pair(subject, query.old, query.new)
    old, new = (each.version for each in pair)

    def compare() -> list[tuple[str, str]] | None:
        before, after = map(comparable_lines, pair)
        if max(len(before), len(after)) > _DIFF_LINES_MAX:
            return None
        lines = differences(before, after, _DIFF_CONTEXT)
        return [(_DIFF_CLASSES.get(line[:1], "same"), line) for line in lines]

    lines = await asyncio.to_thread(compare)
    return page(
        call, "schema_diff", subject=subject, versions=versions, old=old, new=new, lines=lines
    )


# -- checking and registering -----------------------------------------------------------------


class NewQuery(VersionQuery):
    """Query that selects the subject and version with which the new-schema form is prefilled."""

    subject: str = ""


@get("/schemas:new")
async def form(call: Call, query: NewQuery) -> Response:
    """Show the form that checks and registers a schema."""
    from kavka.client.registry.schema_text import format_reference, readable

    if not call.app.has_registry:
        return page(call, "schemas_off")
    fields = {"subject": query.subject}
    if query.subject and query.version:
        registry = await registry_for(call, "viewer")
        start = await registry.version(query.subject, query.version, deleted=True)
        fields["type"] = start.schema_type
        fields["schema"] = await asyncio.to_thread(readable, start)
        fields["references"] = "\n".join(map(format_reference, start.references or ()))
    return page(call, "schema_new", given=fields, reasons=None, error="")


@post("/schemas:new")
async def submit(call: Call) -> Response:
    """Check a schema's compatibility or, with ``do=register``, register it."""
    from kavka.client.registry.client import Definition
    from kavka.client.registry.schema_text import guess_type, parse_references

    fields = await call.form()
    subject = fields.get("subject", "")
    text = fields.get("schema", "").replace("\r\n", "\n")
    normalize, reasons, error = "normalize" in fields, None, ""
    try:
        lines = fields.get("references", "").splitlines()
        spaced = await _spaced_subjects(call) if lines or subject != subject.strip() else []
        subject = chosen_name(subject, spaced)
        references = parse_references(lines, exact_subjects=spaced)
        definition = Definition(text, fields.get("type") or guess_type(text), references)
        if fields.get("do") == "register":
            auditing.set_action("Console", f"POST /schemas/{segment(subject)}")
            registry = await registry_for(call, "operator")
            before = await registry.live(subject) if call.app.has_external_registry else []
            registered = await registry.register(subject, definition, normalize=normalize)
            is_new = registered.is_new
            if is_new is None:
                is_new = registered.version not in before
            return redirect(_path(subject, registered.version), "created" if is_new else "known")
        registry = await registry_for(call, "viewer")
        reasons = await registry.incompatibilities(subject, definition, normalize=normalize)
    except (RegistryFailure, Problem) as failure:
        error = _form_error(failure)
    return page(call, "schema_new", given=fields, reasons=reasons, error=error)


async def _spaced_subjects(call: Call) -> list[str]:
    """Return the subjects whose names begin or end with a space."""
    registry = await registry_for(call, "viewer")
    return [each for each in await registry.subjects(deleted=True) if each != each.strip()]
