"""Binding of request data to handler arguments, based on the handler's type annotations.

::

    async def add(call: Call, topic: str, body: PartitionCount, *, dry_run: bool = False) -> None:

``body`` is the JSON body, ``query`` the query string and ``files`` a multipart upload. Any other
name is a path parameter. All are validated and converted before the handler runs. The OpenAPI
description is generated from the same types, so it always matches the validation.

A changing request, which is any but GET, may contain only what its handler declares. A handler that
declares ``dry_run`` gets that flag from the query string or the body, and must then validate the
request and change nothing. For all other handlers, a dry run is refused before they run.
"""

import inspect
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    NamedTuple,
    Protocol,
    get_origin,
    get_type_hints,
)
from urllib.parse import quote, unquote

import msgspec

from kavka.config.text_files import TextError, first_line
from kavka.management.http.time_parameters import as_timestamp, check_timestamp
from kavka.management.problems import Problem
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from starlette.requests import Request


COMMON_PARAMETERS: Final = ("lang", "note")
"""Query parameters that every route accepts: the language and the flash message."""

BODY: Final = "body"
QUERY: Final = "query"
FILES: Final = "files"
DRY_RUN: Final = "dry_run"
_CALL: Final = "call"
_ESCAPED: Final = {name: f",{name}" for name in ("", ".", "..")}
"""Escaped forms of the names that cannot be URL path segments: empty, ``.`` and ``..``.

Percent-encoding does not help, because browsers treat ``%2E`` like a dot when they normalize a
path. These names get a leading comma instead. That is unambiguous, because a comma that is part of
a name is encoded as ``%2C``.
"""
_UNESCAPED: Final = {part: name for name, part in _ESCAPED.items()}

Handler = Callable[..., Awaitable[object]]


class Signature(NamedTuple):
    """Types of a handler's arguments and response."""

    path: Mapping[str, Any]
    query: type[msgspec.Struct] | None
    body: Any  # None if the handler takes no body
    response: Any
    files: type[msgspec.Struct] | None = None
    has_dry_run: bool = False


def signature_of(handler: Handler) -> Signature:
    """Read the argument and response types from a handler's annotations."""
    hints = get_type_hints(handler, include_extras=True)
    names = [name for name in inspect.signature(handler).parameters if name != _CALL]
    path = {name: hints[name] for name in names if name not in (BODY, QUERY, FILES, DRY_RUN)}
    return Signature(
        path=path,
        query=hints.get(QUERY),
        body=hints.get(BODY),
        response=hints.get("return"),
        files=hints.get(FILES),
        has_dry_run=DRY_RUN in names,
    )


class Inputs(Protocol):
    """The parts of an HTTP request that arguments are made from."""

    is_page: bool

    @property
    def request(self) -> "Request": ...

    async def json(self, *, required: bool) -> object: ...

    async def files(self, *, is_page: bool) -> dict[str, bytes]: ...


async def arguments(call: Inputs, signature: Signature) -> dict[str, Any]:
    """Build a handler's keyword arguments from the request's path, query string and body.

    If a value is invalid, raises a Problem that names the field.
    """
    kwargs = {
        name: _convert(_decode_segment(call.request.path_params[name]), kind, name)
        for name, kind in signature.path.items()
    }
    if call.request.method not in ("GET", "HEAD"):
        if not call.is_page:
            return kwargs | await _change_arguments(call, signature)
        # A form is posted to the URL of its page, which may have any of that page's parameters.
        refuse_dry_run(call.request.query_params)
    if signature.query is not None:
        parameters = dict(call.request.query_params)
        if call.is_page and "filter" in parameters:  # typed text, of which any part may match
            parameters["filter"] = parameters["filter"].strip()
        kwargs[QUERY] = _parse_query(parameters, signature.query)
    return kwargs


async def _change_arguments(call: Inputs, signature: Signature) -> dict[str, Any]:
    """Build the arguments of a changing API request, apart from the path parameters."""
    kwargs: dict[str, Any] = {}
    dry_runs: set[bool] = set()  # the values of dry_run in the query string and in the body
    common = (DRY_RUN,) if signature.has_dry_run else ()
    parameters = _without_repeats(call.request.query_params.multi_items())
    if DRY_RUN in parameters:
        dry_runs.add(_parse_flag(parameters.pop(DRY_RUN)))
    if signature.query is not None:
        kwargs[QUERY] = _parse_query(parameters, signature.query, common)
        _refuse_null(kwargs[QUERY], parameters)
    else:
        _check_parameters(parameters, common)

    if signature.files is not None:
        parts = await call.files(is_page=False)
        if DRY_RUN in parts:
            dry_runs.add(_parse_flag(parts.pop(DRY_RUN).decode("latin-1").strip()))
        kwargs[FILES] = parse_upload(parts, signature.files)
    else:
        body = await call.json(required=signature.body is not None)
        if isinstance(body, dict) and DRY_RUN in body:
            dry_runs.add(_json_flag(body.pop(DRY_RUN)))
        if signature.body is not None:
            kwargs[BODY] = _parse_body(body, signature.body)
        elif body is not None:
            _check_fields(msgspec.convert(body, dict[str, Any]), common)

    if len(dry_runs) > 1:
        message = tr("dry_run has different values in the query string and in the body")
        raise Problem(400, "INVALID_REQUEST", message, DRY_RUN)
    if signature.has_dry_run:
        kwargs[DRY_RUN] = True in dry_runs
    elif True in dry_runs:
        raise _no_dry_run(DRY_RUN)
    return kwargs


def refuse_dry_run(names: Iterable[str]) -> None:
    """Raise Problem if one of ``names`` is ``dry_run`` in any spelling, such as ``dryRun``.

    This is for requests that have no dry run, but must tolerate other names that they do not know.
    """
    for name in names:
        if name.lower().replace("_", "").replace("-", "") == "dryrun":
            raise _no_dry_run(name)


def _no_dry_run(name: str) -> Problem:
    message = tr("This request does not support %(name)s. Nothing was changed", name=name)
    return Problem(400, "INVALID_REQUEST", message, name)


def _parse_flag(text: str) -> bool:
    return _json_flag({"true": True, "1": True, "false": False, "0": False}.get(text.lower()))


def _json_flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise Problem(400, "INVALID_REQUEST", tr("dry_run must be true or false"), DRY_RUN)
    return value


def _without_repeats(items: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return query parameters by name. Raises Problem if one has several different values."""
    parameters: dict[str, str] = {}
    for name, value in items:
        if parameters.setdefault(name, value) != value:
            message = tr("%(name)s is given more than once", name=repr(name))
            raise Problem(400, "INVALID_REQUEST", message, name)
    return parameters


def _parse_body(raw: object, kind: Any) -> Any:
    # Unlike decode(), convert() does not follow JSON's rules, such as strings for integer keys.
    body = msgspec.json.decode(msgspec.json.encode(raw), type=kind)
    _check_nested_fields(raw, body, "")
    return body


def _check_nested_fields(raw: Any, parsed: object, path: str) -> None:
    """Raise Problem if the JSON value ``raw`` has a field, at any depth, that ``parsed`` lacks.

    ``forbid_unknown_fields`` is not enough. It is easily forgotten, and a type that is also stored
    must accept the fields of newer versions.
    """
    prefix = f"{path}." if path else ""
    if isinstance(parsed, msgspec.Struct):
        fields = dict(zip(parsed.__struct_encode_fields__, parsed.__struct_fields__, strict=True))
        tag = parsed.__struct_config__.tag_field
        _check_fields((name for name in raw if name != tag), fields, prefix)
        for name in fields.keys() & raw.keys():
            _check_nested_fields(raw[name], getattr(parsed, fields[name]), prefix + name)
    elif isinstance(parsed, list | tuple):
        for index, (item, each) in enumerate(zip(raw, parsed, strict=False)):
            _check_nested_fields(item, each, f"{path}[{index}]")
    elif isinstance(parsed, dict):
        for (key, item), each in zip(raw.items(), parsed.values(), strict=False):
            _check_nested_fields(item, each, prefix + key)


def _check_fields(
    names: Iterable[str], valid: Collection[str], prefix: str = "", code: str = "INVALID_BODY"
) -> None:
    unknown = next((name for name in names if name not in valid), None)
    if unknown is not None:
        message = tr(
            "Unknown field %(name)s. Valid fields: %(choices)s",
            name=repr(unknown),
            choices=", ".join(valid) or "none",
        )
        raise Problem(400, code, message, prefix + unknown)


def segment(name: str) -> str:
    """Encode a name as a URL path segment."""
    return _ESCAPED.get(name, quote(name, safe=""))


def _decode_segment(part: str) -> str:
    return _UNESCAPED.get(part, unquote(part))


def parse_upload[S: msgspec.Struct](raw: Mapping[str, bytes], kind: type[S]) -> S:
    """Convert the parts of a multipart upload to the struct type ``kind``. Raises Problem.

    A struct field of type ``bytes`` receives the uploaded file unchanged. The parts for all other
    fields are passwords, which may come from a file, so their first line is taken.
    """
    fields = {field.name: field for field in msgspec.structs.fields(kind)}
    _check_fields(raw, fields, code="INVALID_REQUEST")
    values: dict[str, object] = {}
    for name, field in fields.items():
        data = raw.get(name, b"")
        if field.required and not data:
            message = tr("The %(name)s is missing", name=name.replace("_", " "))
            raise Problem(400, "INVALID_REQUEST", message, name)
        try:
            values[name] = data if field.type is bytes else first_line(data)
        except TextError:
            raise Problem(
                400, "INVALID_REQUEST", tr("%(name)s is not valid UTF-8", name=name), name
            ) from None
    return kind(**values)


def _check_parameters(names: Iterable[str], valid: Collection[str]) -> None:
    unknown = next((name for name in names if name not in (*valid, *COMMON_PARAMETERS)), None)
    if unknown is not None:
        message = tr(
            "Unknown parameter %(name)s. Valid parameters: %(choices)s",
            name=repr(unknown),
            choices=", ".join(valid) or "none",
        )
        raise Problem(400, "INVALID_REQUEST", message, unknown)


def _parse_query(
    raw: Mapping[str, str], kind: type[msgspec.Struct], others: Iterable[str] = ()
) -> msgspec.Struct:
    """Convert a query string to ``kind``. ``others`` are further names that the route accepts."""
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    _check_parameters(raw, (*fields, *others))
    values = {
        field.name: _convert(raw[name], field.type, name)
        for name, field in fields.items()
        if name in raw
    }
    missing = next((n for n, f in fields.items() if f.required and f.name not in values), None)
    if missing is not None:
        raise Problem(
            400, "INVALID_REQUEST", tr("Missing parameter %(name)s", name=missing), missing
        )
    return kind(**values)


def _refuse_null(query: msgspec.Struct, raw: Mapping[str, str]) -> None:
    """Reject ``null``, which a script sends after a failed lookup and which would mean "all"."""
    for field in msgspec.structs.fields(query):
        name = field.encode_name
        if name in raw and getattr(query, field.name) is None:
            message = tr("%(name)s cannot be null: give a value, or leave it out", name=name)
            raise Problem(400, "INVALID_REQUEST", message, name)


def _convert(text: str, kind: Any, name: str) -> Any:
    """Convert a path or query parameter to ``kind``. Lists are comma-separated."""
    try:
        value = msgspec.convert(text.split(",") if _is_list(kind) else text, kind, strict=False)
    except msgspec.ValidationError as error:
        timestamp = as_timestamp(text, kind, name)
        if timestamp is None:
            raise _invalid_value(name, error) from None
        try:
            return msgspec.convert(timestamp, kind)
        except msgspec.ValidationError as out_of_range:
            raise _invalid_value(name, out_of_range) from None
    check_timestamp(value, kind, name)
    return value


def _invalid_value(name: str, error: msgspec.ValidationError) -> Problem:
    message = str(error).partition(" - at `$")[0]
    return Problem(400, "INVALID_REQUEST", f"{name}: {message}", name)


def _is_list(kind: Any) -> bool:
    return list in (get_origin(kind), *(get_origin(each) for each in getattr(kind, "__args__", ())))
