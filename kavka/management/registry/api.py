"""The routes of the REST API, independent of an HTTP server."""

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple
from urllib.parse import parse_qs, unquote

import msgspec

from kavka.management.registry import handlers, subjects
from kavka.management.registry.calls import Call, Caller
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.service import Registry
from kavka.protocol.errors import KafkaError
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import plain
from kavka.runtime.tracebacks import without_frames
from kavka.schemas.errors import show
from kavka.wire_client import BrokerUnavailable

log = get_logger("kavka.management")

_Handler = Callable[..., Awaitable[object]]

_CONFIG: Final[dict[str, _Handler]] = {
    "GET": handlers.get_schema_config,
    "PUT": handlers.alter_schema_config,
    "DELETE": handlers.delete_schema_config,
}
_MODE: Final[dict[str, _Handler]] = {
    "GET": handlers.get_schema_mode,
    "PUT": handlers.alter_schema_mode,
    "DELETE": handlers.delete_schema_mode,
}
_ROUTES: Final[dict[str, dict[str, _Handler]]] = {
    "schemas/ids/*": {"GET": handlers.get_schema},
    "schemas/ids/*/schema": {"GET": handlers.get_schema_text},
    "schemas/ids/*/subjects": {"GET": handlers.list_schema_subjects},
    "schemas/ids/*/versions": {"GET": handlers.list_schema_versions},
    "schemas/guids/*": {"GET": handlers.get_schema_by_guid},
    "schemas/guids/*/ids": {"GET": handlers.list_schema_ids},
    "schemas/types": {"GET": handlers.list_schema_types},
    "schemas": {"GET": handlers.list_schemas},
    "subjects": {"GET": handlers.list_subjects},
    "subjects/*": {"POST": handlers.look_up_schema, "DELETE": handlers.delete_subject},
    "subjects/*/metadata": {"GET": handlers.get_version_by_metadata},
    "subjects/*/versions": {"GET": handlers.list_versions, "POST": handlers.register_schema},
    "subjects/*/versions/*": {
        "GET": handlers.get_version,
        "DELETE": handlers.delete_schema_version,
    },
    "subjects/*/versions/*/schema": {"GET": handlers.get_version_text},
    "subjects/*/versions/*/referencedby": {"GET": handlers.list_referrers},
    "compatibility/subjects/*/versions": {"POST": handlers.check_compatibility},
    "compatibility/subjects/*/versions/*": {"POST": handlers.check_compatibility},
    "config": _CONFIG,
    "config/*": _CONFIG,
    "mode": _MODE,
    "mode/*": _MODE,
    "contexts": {"GET": handlers.list_contexts},
    "contexts/*": {"DELETE": handlers.delete_schema_context},
    "associations/resources/*/*": {"GET": handlers.list_associations},
    "v1/metadata/id": {"GET": handlers.get_cluster_id},
    "v1/metadata/version": {"GET": handlers.get_server_version},
    "": {"GET": handlers.get_root, "POST": handlers.get_root},
}
"""Handlers by path and HTTP method.

Each ``*`` matches one path segment, which is passed to the handler as an argument. The audit log
names the action after the handler: ``register_schema`` is logged as RegisterSchema.
"""
_PATTERNS: Final = [(path.split("/") if path else [], each) for path, each in _ROUTES.items()]
_QUERY_FIELDS_MAX: Final = 200
# The names under which confluent-kafka for Python sends two parameters.
_SPELLINGS: Final = {"deleted_only": "deletedOnly", "reference_format": "referenceFormat"}


class Reply(NamedTuple):
    """An HTTP status and a body."""

    status: int
    body: bytes


async def respond(
    registry: Registry, caller: Caller, method: str, target: str, body: bytes = b""
) -> Reply:
    """Handle an API request. ``target`` is the URL's percent-encoded path and query string."""
    try:
        segments, query = _parse(target)
        context = subjects.DEFAULT_CONTEXT
        if len(segments) > 2 and segments[0] == "contexts":
            context, segments = subjects.context_named(segments[1]), segments[2:]
        handler, arguments = _route(method, segments)
        if any(query.get("findTags", ())):
            raise RegistryError(Code.BAD_REQUEST, "findTags is not supported")
        action = handler.__name__.title().replace("_", "")
        call = Call(registry, caller, action, context, query, body)
        with call.doubting_absence():
            result = await handler(call, *arguments)
    except RegistryError as error:
        without_frames(error)
        return error_reply(error.code.status, error.code, error.message)
    except (KafkaError, BrokerUnavailable) as error:
        without_frames(error)
        return error_reply(500, Code.STORE_FAILED, f"The broker is unavailable: {error}")
    except Exception:  # clients expect the registry's error format even for a bug
        log.exception("Schema registry request failed method=%s", method)
        return error_reply(500, Code.INTERNAL, "Internal error. See the broker's log for details")
    if result is None:
        return Reply(204, b"")
    return Reply(200, result if isinstance(result, bytes) else msgspec.json.encode(result))


def error_reply(status: int, code: int, message: str) -> Reply:
    return Reply(
        status, msgspec.json.encode({"error_code": int(code), "message": message}, enc_hook=plain)
    )


def _parse(target: str) -> tuple[list[str], dict[str, list[str]]]:
    """Split a URL's path and query string into path segments and query parameters.

    The path is split before it is percent-decoded, because subject names can contain slashes.
    """
    path, _, query = target.partition("?")
    try:
        segments = [unquote(each, errors="strict") for each in path.split("/") if each]
        parameters = parse_qs(
            query, keep_blank_values=True, errors="strict", max_num_fields=_QUERY_FIELDS_MAX
        )
    except ValueError as error:
        raise RegistryError(Code.BAD_REQUEST, f"The URL is malformed: {error}") from None
    return segments, {_SPELLINGS.get(name, name): values for name, values in parameters.items()}


def _route(method: str, segments: list[str]) -> tuple[_Handler, list[str]]:
    for pattern, methods in _PATTERNS:
        if len(pattern) != len(segments):
            continue
        pairs = list(zip(pattern, segments, strict=True))
        if all(expected in ("*", actual) for expected, actual in pairs):
            handler = methods.get("GET" if method == "HEAD" else method)
            if handler is None:
                raise RegistryError(
                    Code.METHOD_NOT_ALLOWED, f"This path supports only {', '.join(methods)}"
                )
            return handler, [actual for expected, actual in pairs if expected == "*"]
    raise RegistryError(Code.NO_SUCH_PATH, f"Path not found: {show('/' + '/'.join(segments))}")
