"""The HTTP control API of ``kavka serve --ephemeral``, for tests in any language.

It listens on loopback only and rejects requests from browsers. Bodies are JSON, and bytes that are
not valid UTF-8 are written as ``{"base64": "..."}``. ``routes.py`` has the routes.
"""

import json
import socket
from collections.abc import Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final
from urllib.parse import urlsplit

from kavka.broker.server import StartupError
from kavka.protocol.errors import KafkaError
from kavka.runtime import exact_json
from kavka.runtime.addresses import split_port
from kavka.runtime.loggers import get_logger
from kavka.testing.fixtures.base import BrokerFixture
from kavka.testing.records import bytes_to_json
from kavka.testing.server.dispatch import HttpError, Request, Route, respond, without_repeats

log = get_logger("kavka.server")

BODY_BYTES_MAX: Final = 16 << 20
_LINE_BYTES_MAX: Final = 1 << 10
_LOCAL_HOSTS: Final = frozenset({"127.0.0.1", "localhost"})


def serve_on(
    listener: socket.socket, fixture: BrokerFixture, routes: Sequence[Route]
) -> ThreadingHTTPServer:
    """Create the HTTP server on a socket that is already listening."""
    handler = type("Handler", (_Handler,), {"fixture": fixture, "routes": routes})
    server = ThreadingHTTPServer(listener.getsockname(), handler, bind_and_activate=False)
    server.socket.close()
    server.socket = listener
    server.daemon_threads = True
    return server


class _Handler(BaseHTTPRequestHandler):
    fixture: BrokerFixture
    routes: Sequence[Route]
    protocol_version = "HTTP/1.1"
    # Headers and body are separate writes, so the body would wait 40 ms for a delayed ACK.
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        status, result = self._result()
        data = exact_json.dumps(result, default=_json_default).encode()
        try:
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)
        except ConnectionError:  # the test has stopped waiting
            self.close_connection = True

    do_POST = do_DELETE = do_GET

    def log_message(self, format: str, *values: object) -> None:
        """Suppress the access log."""

    def _result(self) -> tuple[int, object]:
        try:
            request = Request(self.command, urlsplit(self.path), _parse(self._read_body()))
            return HTTPStatus.OK, respond(self.routes, self.fixture, request)
        except HttpError as error:
            return error.status, {"error": str(error)}
        except KafkaError as error:
            return HTTPStatus.BAD_REQUEST, {"error": str(error), "code": error.code.name}
        except TimeoutError as error:
            return HTTPStatus.GATEWAY_TIMEOUT, {"error": str(error) or "no broker has responded"}
        except (ValueError, TypeError, LookupError, StartupError) as error:
            return HTTPStatus.BAD_REQUEST, {"error": str(error)}
        except AssertionError as error:  # the fixture's error for a broker in the wrong state
            return HTTPStatus.CONFLICT, {"error": str(error)}
        except Exception as error:
            log.exception("The control API failed at %s %s", self.command, self.path)
            return HTTPStatus.INTERNAL_SERVER_ERROR, {"error": repr(error)}

    def _read_body(self) -> bytes:
        try:
            self._check_origin()
            if self.headers.get("Transfer-Encoding", "").lower() == "chunked":
                return self._read_chunks()
            return self.rfile.read(_length(self.headers.get("Content-Length") or "0"))
        except HttpError:
            self.close_connection = True  # the body has not been read
            raise

    def _check_origin(self) -> None:
        host, _ = split_port(self.headers.get("Host") or "")
        if host not in _LOCAL_HOSTS or self.headers.get("Origin"):
            problem = "the control API accepts only local, non-browser requests"
            raise HttpError(HTTPStatus.FORBIDDEN, problem)

    def _read_chunks(self) -> bytes:
        body = bytearray()
        while True:
            line = self.rfile.readline(_LINE_BYTES_MAX).decode("latin-1")
            size = _length(line, base=16, limit=BODY_BYTES_MAX - len(body))
            body += self.rfile.read(size)
            self.rfile.readline(_LINE_BYTES_MAX)  # the end of the chunk's line
            if not size:
                return bytes(body)


def _length(text: str, base: int = 10, limit: int = BODY_BYTES_MAX) -> int:
    try:
        length = int(text, base)
    except ValueError:
        length = -1
    if not 0 <= length <= limit:
        problem = f"the length of the body must be a number no larger than {BODY_BYTES_MAX}"
        raise HttpError(HTTPStatus.CONTENT_TOO_LARGE, problem)
    return length


def _parse(data: bytes) -> dict[str, Any]:
    body = json.loads(
        data or b"{}", parse_float=exact_json.as_written, object_pairs_hook=without_repeats
    )
    if not isinstance(body, dict):
        raise ValueError("the body must be a JSON object")
    return body


def _json_default(value: object) -> object:
    """Serialize the fields of records and recorded requests that JSON has no type for."""
    return bytes_to_json(value) if isinstance(value, bytes) else str(value)
