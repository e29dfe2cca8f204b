"""The registry's ASGI application, which uses the same security middleware as the console."""

import asyncio
from codecs import BOM_UTF8
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final

import msgspec
from starlette.datastructures import QueryParams
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from kavka.audit.files import audit_synced
from kavka.config.registry_image import SERVICE_NAMES
from kavka.management.http.guards import SAFE_METHODS, SecurityMiddleware
from kavka.management.http.signature import refuse_dry_run
from kavka.management.problems import Problem, problem_of
from kavka.management.registry import limits
from kavka.management.registry.api import error_reply, respond
from kavka.management.registry.calls import Caller
from kavka.management.registry.cors import Cors
from kavka.management.registry.errors import Code
from kavka.management.registry.service import Registry

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

_MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"


def application(
    registry: Registry,
    authenticate: Callable[[Request], Awaitable[Caller]],
    hosts: Collection[str],
    cors: Cors,
) -> "ASGIApp":
    """Build the registry's ASGI application.

    ``authenticate`` returns a request's caller, or raises Problem to reject the request. ``hosts``
    lists the host names that are accepted in the Host header.
    """

    slots = asyncio.Semaphore(limits.MAX_REQUESTS)
    running = asyncio.Semaphore(limits.MAX_RUNNING_REQUESTS)

    async def serve(scope: "Scope", receive: "Receive", send: "Send") -> None:
        if slots.locked():
            raise Problem(429, "TOO_MANY_REQUESTS", "Too many requests", retry_after="1")
        async with slots, running:
            await handle(scope, receive, send)

    async def handle(scope: "Scope", receive: "Receive", send: "Send") -> None:
        request = Request(scope, receive)
        try:
            caller = await authenticate(request)
            body = await _read_body(request)
            if body and "authorization" in request.headers:
                caller = await authenticate(request)  # a slow body can outlast the credentials
            if request.method not in SAFE_METHODS:
                # Confluent's API has no dry runs, and its clients send names that we do not know.
                refuse_dry_run([*request.query_params, *_field_names(body)])
        except ClientDisconnect:
            return
        except Exception as error:
            raise problem_of(error) or error from None
        target = b"?".join((scope["raw_path"], scope["query_string"])).decode(errors="replace")
        status, content = await respond(registry, caller, request.method, target, body)
        if request.method not in SAFE_METHODS:
            await audit_synced()
        await Response(content, status, media_type=_MEDIA_TYPE)(scope, receive, send)

    guarded = SecurityMiddleware(
        serve,
        hosts,
        _problem_response,
        allows_services=SERVICE_NAMES in hosts,
        allows_origin=cors.allows,
    )
    return cors.around(guarded)


async def _read_body(request: Request) -> bytes:
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > limits.MAX_BODY_BYTES:
            message = f"The request body is larger than {limits.MAX_BODY_BYTES:,} bytes"
            raise Problem(413, "CONTENT_TOO_LARGE", message)
    return bytes(body)


def _field_names(body: bytes) -> Iterable[str]:
    """Return the names in a JSON object, or else in a form, which is what ``curl -d`` may send."""
    try:
        return msgspec.json.decode(body.removeprefix(BOM_UTF8), type=dict[str, msgspec.Raw])
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return QueryParams(body)


def _problem_response(problem: Problem) -> Response:
    """Convert a Problem, the console's error type, to an error response in the registry's
    format.
    """
    status, code = problem.status, problem.status
    if status == 413:
        status, code = Code.TOO_LARGE.status, Code.TOO_LARGE
    body = error_reply(status, code, problem.message).body
    return Response(body, status, problem.headers, _MEDIA_TYPE)
