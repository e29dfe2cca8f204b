"""The HTTP control API of ``kavka serve --ephemeral``, for tests in any language.

It listens on loopback only and rejects requests from browsers. Bodies are JSON, and bytes that are
not valid UTF-8 are written as ``{"base64": "..."}``. ``routes.py`` has the routes.
"""

import json
import socket
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from kavka.broker.server import StartupError
from kavka.protocol.errors import KafkaError
from kavka.runtime.addresses import split_port
from kavka.runtime.exact_json import as_written
from kavka.testing.records import (
    bytes_to_json,
)
from kavka.testing.server.routes import HttpError, Request, respond

if TYPE_CHECKING:
    from kavka.testing.control import Control

BODY_BYTES_MAX: Final = 16 << 20
_LOCAL_HOSTS: Final = frozenset({"127.0.0.1", "localhost"})


def serve_on(
    listener: socket.socket, control: "Control", reset: Callable[[], None] | None = None
) -> ThreadingHTTPServer:
    """Create the HTTP server on a socket that is already listening. ``reset`` serves /reset."""
    handler = type(
        "Handler", (_Handler,), {"control": control, "reset": staticmethod(reset or control.reset)}
    )
    server = ThreadingHTTPServer(listener.getsockname(), handler, bind_and_activate=False)
    server.socket.close()
    server.socket = listener
    server.daemon_threads = True
    return server


class _Handler(BaseHTTPRequestHandler):
    control: "Control"
    reset: Callable[[], None]
    protocol_version = "HTTP/1.1"
    # Headers and body are separate writes, so the body would wait 40 ms for a delayed ACK.
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self._handle()

    do_POST = do_DELETE = do_GET

    def log_message(self, format: str, *values: object) -> None:
        """Suppress the access log."""

    def _handle(self) -> None:
        try:
            self._check_origin()
            request = Request(self.command, urlsplit(self.path), self._read_body())
            status, result = 200, respond(self.control, self.reset, request)
        except HttpError as error:
            status, result = error.status, {"error": str(error)}
        except KafkaError as error:
            status, result = 400, {"error": str(error), "code": error.code.name}
        except TimeoutError as error:
            status, result = 504, {"error": str(error)}
        except (ValueError, TypeError, LookupError, StartupError) as error:
            status, result = 400, {"error": str(error)}
        data = json.dumps(result, default=_json_default).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def _check_origin(self) -> None:
        host, _ = split_port(self.headers.get("Host") or "")
        if host not in _LOCAL_HOSTS or self.headers.get("Origin"):
            self.close_connection = True  # the body has not been read
            raise HttpError(403, "the control API accepts only local, non-browser requests")

    def _read_body(self) -> dict[str, Any]:
        length = self.headers.get("Content-Length") or "0"
        if not length.isdecimal() or int(length) > BODY_BYTES_MAX:
            self.close_connection = True
            raise HttpError(413, f"Content-Length must be a number no larger than {BODY_BYTES_MAX}")
        number = as_written if urlsplit(self.path).path == "/seed" else float
        body = json.loads(self.rfile.read(int(length)) or b"{}", parse_float=number)
        if not isinstance(body, dict):
            raise HttpError(400, "the body must be a JSON object")
        return body


def _json_default(value: object) -> object:
    """Serialize the fields of recorded requests that JSON has no type for."""
    return bytes_to_json(value) if isinstance(value, bytes) else str(value)
