"""``/openapi.json``: the API description, generated from the types that validate requests."""

from functools import cache
from typing import Any, Final, get_args

import msgspec
from starlette.responses import Response

from kavka import __version__
from kavka.management.api.resources import all_routes, path_of
from kavka.management.http.proxies import PREFIX
from kavka.management.http.routes import Call, Route, get
from kavka.management.http.signature import DRY_RUN
from kavka.management.problems import ErrorResponse

_SCHEMAS: Final = "#/components/schemas/{name}"
_JSON: Final = "application/json"
_DRY_RUN_SCHEMA: Final = {"type": "boolean"}


@get("/openapi.json", needs_login=False)
async def document(call: Call) -> Response:
    """Get the OpenAPI 3.1 description of this API."""
    body = description()
    if prefix := call.request.scope[PREFIX]:
        body = msgspec.json.encode({**msgspec.json.decode(body), "servers": [{"url": prefix}]})
    return Response(body, media_type=_JSON)


@cache
def description() -> bytes:
    """Return the OpenAPI document as JSON."""
    routes = all_routes()
    schemas, components = msgspec.json.schema_components(_types(routes), ref_template=_SCHEMAS)
    by_type = dict(zip(map(repr, _types(routes)), schemas, strict=True))
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        paths.setdefault(path_of(route), {})[route.method.lower()] = _operation(route, by_type)
        if route.signature.has_dry_run and route.signature.body is not None:
            name = by_type[repr(route.signature.body)]["$ref"].rpartition("/")[2]
            components[name]["properties"][DRY_RUN] = _DRY_RUN_SCHEMA
    return msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {"title": "Kavka", "version": __version__},
            "paths": paths,
            "components": {
                "schemas": components,
                "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            },
            "security": [{"token": []}],
        }
    )


def _types(routes: list[Route]) -> list[Any]:
    types: list[Any] = [ErrorResponse]
    for route in routes:
        signature = route.signature
        types += [*signature.path.values(), signature.body, _without_none(signature.response)]
        if signature.query is not None:
            types += [field.type for field in msgspec.structs.fields(signature.query)]
    unique = {repr(each): each for each in types if each is not None and _is_json(each)}
    return list(unique.values())


def _without_none(kind: Any) -> Any:
    """Return ``T`` for the response type ``T | None``, and any other type unchanged."""
    return get_args(kind)[0] if get_args(kind)[1:] == (type(None),) else kind


def _is_json(kind: Any) -> bool:
    return kind is not object and not (isinstance(kind, type) and issubclass(kind, Response))


def _operation(route: Route, schemas: dict[str, Any]) -> dict[str, Any]:
    signature = route.signature
    text = " ".join((route.handler.__doc__ or "").split())
    parameters = [
        {"name": name, "in": "path", "required": True, "schema": schemas[repr(kind)]}
        for name, kind in signature.path.items()
    ]
    if signature.query is not None:
        parameters += [
            {
                "name": field.encode_name,
                "in": "query",
                "required": field.required,
                "schema": schemas[repr(field.type)],
                "style": "form",
                "explode": False,
            }
            for field in msgspec.structs.fields(signature.query)
        ]
    if signature.has_dry_run:
        parameters.append(
            {"name": DRY_RUN, "in": "query", "required": False, "schema": _DRY_RUN_SCHEMA}
        )
    operation: dict[str, Any] = {
        "operationId": f"{route.handler.__module__.rpartition('.')[2]}_{route.handler.__name__}",
        "summary": text,
        "parameters": parameters,
        "responses": {
            **_responses(signature.response, schemas),
            "default": {"description": "Error", "content": _content(schemas[repr(ErrorResponse)])},
        },
    }
    if signature.body is not None:
        body = schemas[repr(signature.body)]
        operation["requestBody"] = {"required": True, "content": _content(body)}
    if signature.files is not None:
        content = {"multipart/form-data": {"schema": _form(signature.files)}}
        operation["requestBody"] = {"required": True, "content": content}
    if not route.needs_login:
        operation["security"] = []
    return operation


def _responses(kind: Any, schemas: dict[str, Any]) -> dict[str, Any]:
    if kind is None or kind is type(None):
        return {"204": {"description": "Success"}}
    if (value := _without_none(kind)) is not kind:
        return _responses(value, schemas) | {"204": {"description": "Success of a dry run"}}
    if not _is_json(kind):
        return {"200": {"description": "Non-JSON response"}, "204": {"description": "Success"}}
    return {"200": {"description": "Success", "content": _content(schemas[repr(kind)])}}


def _form(kind: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the schema of a multipart form with file and text fields."""
    fields = msgspec.structs.fields(kind)
    file = {"type": "string", "contentMediaType": "application/octet-stream"}
    return {
        "type": "object",
        "description": " ".join((kind.__doc__ or "").split()),
        "properties": {
            field.name: file if field.type is bytes else {"type": "string"} for field in fields
        },
        "required": [field.name for field in fields if field.required],
        "additionalProperties": False,
    }


def _content(schema: Any) -> dict[str, Any]:
    return {_JSON: {"schema": schema}}
