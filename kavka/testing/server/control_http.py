"""The HTTP control API of ``kavka serve --ephemeral``, for tests in any language.

It listens on loopback only and rejects requests from browsers. Bodies are JSON, and bytes that are
not valid UTF-8 are written as ``{"base64": "..."}``. ``docs/testing.md`` lists the routes.
"""

import json
import socket
from collections.abc import Callable, Mapping, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from kavka.broker.controlled_time import total_seconds
from kavka.broker.server import StartupError
from kavka.protocol.errors import KafkaError
from kavka.runtime.exact_json import as_written
from kavka.testing.faults.fault_rules import ERROR, Plan
from kavka.testing.fixtures import waiting
from kavka.testing.fixtures.base import settings_as_text
from kavka.testing.records import (
    EncodedRecord,
    bytes_to_json,
    encode_seeds,
    record_to_json,
    seed_from_json,
)

if TYPE_CHECKING:
    from kavka.testing.control import Control

BODY_BYTES_MAX: Final = 16 << 20
_LOCAL_HOSTS: Final = frozenset({"127.0.0.1", "localhost"})
_WAIT_SECONDS_MAX: Final = 60.0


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


class _HttpError(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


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
            status, result = 200, self._route(self._read_body())
        except _HttpError as error:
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
        host = (self.headers.get("Host") or "").rpartition(":")[0]
        if host not in _LOCAL_HOSTS or self.headers.get("Origin"):
            self.close_connection = True  # the body has not been read
            raise _HttpError(403, "the control API accepts only local, non-browser requests")

    def _read_body(self) -> dict[str, Any]:
        length = self.headers.get("Content-Length") or "0"
        if not length.isdecimal() or int(length) > BODY_BYTES_MAX:
            self.close_connection = True
            raise _HttpError(
                413, f"Content-Length must be a number no larger than {BODY_BYTES_MAX}"
            )
        number = as_written if urlsplit(self.path).path == "/seed" else float
        body = json.loads(self.rfile.read(int(length)) or b"{}", parse_float=number)
        if not isinstance(body, dict):
            raise _HttpError(400, "the body must be a JSON object")
        return body

    def _route(self, body: dict[str, Any]) -> object:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        path = [unquote(part) for part in url.path.split("/")[1:]]
        if self.command != "GET":
            _refuse_unused_input(self.command, path, url.query, body)
        control = self.control
        match self.command, path:
            case "POST", ["topics"]:
                self._create_topic(**body)
            case "POST", ["topics", topic, "partitions"]:
                control.add_partitions(topic, **body)
            case "POST", ["topics", topic, "delete-records"]:
                control.delete_records(topic, **body)
            case "POST", ["topics", topic, "marker"]:
                control.add_marker(topic, **body)
            case "POST", ["seed"]:
                control.seed({topic: _seeds(topic, items) for topic, items in body.items()})
            case "GET", ["records", topic]:
                found = waiting.for_records(control, topic, 0, 0, query.get("missing_ok") == "true")
                return [record_to_json(each) for each in found]
            case "GET", ["groups", group]:
                return self._group(group, **query)
            case "POST", ["groups", group, "config"]:
                control.configure_group(group, settings_as_text(body))
            case "POST", ["groups", group, "rebalance"]:
                control.rebalance(group)
            case "POST", ["groups", group, "expel"]:
                control.expel(group, **body)
            case "POST", ["groups", group, "redeliver"]:
                control.redeliver(group, **body)
            case "POST", ["groups", group, "offsets"]:
                control.set_offsets(group, _offsets(body))
            case "POST", ["groups", group, "another-member"]:
                control.add_guest(group)
            case "DELETE", ["groups", group, "another-member"]:
                control.remove_guest(group)
            case "POST", ["producers", transactional_id, "fence"]:
                control.fence_producer(transactional_id)
            case "POST", ["chaos"]:
                return {"seed": control.start_chaos(**body)}
            case "POST", ["chaos", "mark"]:
                control.mark_chaos()
            case "POST", ["chaos", "settle"]:
                return {"settled": control.settle_chaos()}
            case "GET", ["chaos"]:
                return control.chaos()._asdict()
            case "GET", ["chaos", "outcome"]:
                return control.chaos_outcome()._asdict()
            case "DELETE", ["chaos"]:
                control.stop_chaos()
            case "GET", ["report"]:
                return control.report()
            case "GET", ["offsets", group]:
                return [each._asdict() for each in control.group_offsets(group, query.get("topic"))]
            case "POST", ["schema-registry"]:
                return {"url": control.schema_registry_url()}
            case "POST", ["reset"]:
                self.reset()
            case "POST", ["restart"]:
                control.restart()
            case "POST", ["outage"]:
                control.begin_outage()
            case "DELETE", ["outage"]:
                control.end_outage()
            case "GET", ["requests"]:
                return [each._asdict() for each in control.requests(query.get("api"))]
            case "GET", ["clock"]:
                return {"now_ms": control.now_ms()}
            case "POST", ["clock"]:
                control.advance(total_seconds(**body))
                return {"now_ms": control.now_ms()}
            case "POST", ["disk"]:
                control.disk(body.get("state", ""))
            case "POST", ["faults"]:
                added = control.add_fault(Plan(body.pop("action", ERROR), **body))
                warning = control.fault_warning(added)
                return {"id": added, "warning": warning} if warning else {"id": added}
            case "DELETE", ["faults"]:
                control.clear_faults()
            case method, ["faults", fault_id, *rest] if fault_id.isdecimal():
                return self._route_fault(method, int(fault_id), rest, query)
            case _:
                raise _HttpError(404, f"unknown route {self.command} {url.path}")
        return {}

    def _create_topic(
        self,
        name: str,
        partitions: int = 1,
        replication_factor: int = -1,
        config: Mapping[str, object] | None = None,
    ) -> None:
        self.control.create_topic(name, partitions, replication_factor, settings_as_text(config))

    def _group(self, group: str, members: str | None = None, seconds: str = "10") -> object:
        if members is None:
            status = self.control.group(group)
        else:
            timeout = min(float(seconds), _WAIT_SECONDS_MAX)
            status = waiting.until_assigned(self.control, group, int(members), timeout)
        described = [
            each._asdict()
            | {"assignment": [{"topic": t, "partition": p} for t, p in each.assignment]}
            for each in status.members
        ]
        return status._asdict() | {"members": described}

    def _route_fault(
        self, method: str, fault_id: int, rest: Sequence[str], query: Mapping[str, str]
    ) -> object:
        control = self.control
        try:
            state = control.fault(fault_id)
        except KeyError:
            raise _HttpError(404, f"fault {fault_id} does not exist") from None
        match method, rest:
            case "GET", []:
                if "fired" in query:
                    seconds = min(float(query.get("seconds", 10)), _WAIT_SECONDS_MAX)
                    control.wait_for_fault(fault_id, int(query["fired"]), seconds)
                    state = control.fault(fault_id)
                return state._asdict()
            case "POST", ["release"]:
                control.release_fault(fault_id)
            case "DELETE", []:
                control.remove_fault(fault_id)
            case _:
                raise _HttpError(404, f"unknown route {method} {self.path}")
        return {}


def _refuse_unused_input(method: str, path: list[str], query: str, body: Mapping[str, Any]) -> None:
    """Reject input that a changing route would ignore, such as ``dry_run``."""
    for name, _ in parse_qsl(query, keep_blank_values=True):
        raise _HttpError(400, f"unknown parameter {name!r}")
    match method, path:
        case "POST", ["topics", *_] | ["seed" | "clock" | "faults" | "chaos"]:
            return  # these routes check their fields themselves
        case "POST", ["groups", _, "config" | "expel" | "redeliver" | "offsets"]:
            return
    for name in body:
        if (path, name) != (["disk"], "state"):
            raise _HttpError(400, f"unknown field {name!r}")


def _offsets(body: Mapping[str, Any]) -> dict[tuple[str, int], int]:
    if not all(isinstance(each, dict) and all(map(str.isdecimal, each)) for each in body.values()):
        raise ValueError('give offsets by topic and partition, such as {"orders": {"0": 7}}')
    return {(topic, int(p)): offset for topic in body for p, offset in body[topic].items()}


def _seeds(topic: str, items: object) -> list[EncodedRecord]:
    if not isinstance(items, list):
        raise ValueError(f"the records for {topic!r} must be a list")
    return encode_seeds(topic, map(seed_from_json, items))


def _json_default(value: object) -> object:
    """Serialize the fields of recorded requests that JSON has no type for."""
    return bytes_to_json(value) if isinstance(value, bytes) else str(value)
