"""The routes of the HTTP control API, which ``docs/reference/control-api.md`` lists.

The first part of a path selects a function, which serves all routes of that resource.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import SplitResult, parse_qsl, unquote

from kavka.broker.controlled_time import total_seconds
from kavka.testing.faults.fault_rules import ERROR, Plan
from kavka.testing.fixtures import waiting
from kavka.testing.fixtures.base import settings_as_text
from kavka.testing.records import EncodedRecord, encode_seeds, record_to_json, seed_from_json

if TYPE_CHECKING:
    from kavka.testing.control import Control

_WAIT_SECONDS_MAX: Final = 60.0


class HttpError(Exception):
    """A request that is refused with an HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Request(NamedTuple):
    """A request with its decoded JSON body."""

    method: str
    url: SplitResult
    body: dict[str, Any]

    @property
    def path(self) -> list[str]:
        return [unquote(part) for part in self.url.path.split("/")[1:]]

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(self.url.query))

    def unknown_route(self) -> HttpError:
        return HttpError(404, f"unknown route {self.method} {self.url.path}")


def respond(control: "Control", reset: Callable[[], None], request: Request) -> object:
    """Carry out a request, and return the body of its response."""
    if request.method != "GET":
        _refuse_unused_input(request)
    match request.method, request.path:
        case "POST", ["reset"]:
            reset()
            return {}
        case _, ["topics" | "seed" | "records", *_]:
            return _topic_routes(control, request)
        case _, ["groups" | "offsets" | "producers", *_]:
            return _coordinator_routes(control, request)
        case _, ["chaos", *_]:
            return _chaos_routes(control, request)
        case _, ["faults", fault_id, *_] if fault_id.isdecimal():
            return _routes_of_one_fault(control, request, int(fault_id))
        case _, ["faults"]:
            return _fault_routes(control, request)
        case _, ["schema-registry", *_]:
            return _registry_routes(control, request)
        case _:
            return _broker_routes(control, request)


def _refuse_unused_input(request: Request) -> None:
    """Reject input that a changing route would ignore, such as ``dry_run``."""
    if parameters := parse_qsl(request.url.query, keep_blank_values=True):
        name, _ = parameters[0]
        raise HttpError(400, f"unknown parameter {name!r}")
    # These routes read a body, and check its fields themselves.
    match request.method, request.path:
        case "POST", ["topics", *_] | ["seed" | "clock" | "faults" | "chaos"]:
            return
        case "POST", ["groups", _, "config" | "expel" | "redeliver" | "offsets"]:
            return
    for name in request.body:
        if (request.path, name) != (["disk"], "state"):
            raise HttpError(400, f"unknown field {name!r}")


def _topic_routes(control: "Control", request: Request) -> object:
    match request.method, request.path:
        case "POST", ["topics"]:
            _create_topic(control, **request.body)
        case "POST", ["topics", topic, "partitions"]:
            control.add_partitions(topic, **request.body)
        case "POST", ["topics", topic, "delete-records"]:
            control.delete_records(topic, **request.body)
        case "POST", ["topics", topic, "marker"]:
            control.add_marker(topic, **request.body)
        case "POST", ["seed"]:
            control.seed({topic: _seeds(topic, items) for topic, items in request.body.items()})
        case "GET", ["records", topic]:
            found = waiting.for_records(
                control, topic, 0, 0, request.query.get("missing_ok") == "true"
            )
            return [record_to_json(each) for each in found]
        case _:
            raise request.unknown_route()
    return {}


def _create_topic(
    control: "Control",
    name: str,
    partitions: int = 1,
    replication_factor: int = -1,
    config: Mapping[str, object] | None = None,
) -> None:
    control.create_topic(name, partitions, replication_factor, settings_as_text(config))


def _seeds(topic: str, items: object) -> list[EncodedRecord]:
    if not isinstance(items, list):
        raise ValueError(f"the records for {topic!r} must be a list")
    return encode_seeds(topic, map(seed_from_json, items))


def _coordinator_routes(control: "Control", request: Request) -> object:
    match request.method, request.path:
        case "GET", ["groups", group]:
            return _group(control, group, **request.query)
        case "POST", ["groups", group, "config"]:
            control.configure_group(group, settings_as_text(request.body))
        case "POST", ["groups", group, "rebalance"]:
            control.rebalance(group)
        case "POST", ["groups", group, "expel"]:
            control.expel(group, **request.body)
        case "POST", ["groups", group, "redeliver"]:
            control.redeliver(group, **request.body)
        case "POST", ["groups", group, "offsets"]:
            control.set_offsets(group, _offsets(request.body))
        case "POST", ["groups", group, "another-member"]:
            control.add_guest(group)
        case "DELETE", ["groups", group, "another-member"]:
            control.remove_guest(group)
        case "POST", ["producers", transactional_id, "fence"]:
            control.fence_producer(transactional_id)
        case "GET", ["offsets", group]:
            return [
                each._asdict() for each in control.group_offsets(group, request.query.get("topic"))
            ]
        case _:
            raise request.unknown_route()
    return {}


def _group(
    control: "Control", group: str, members: str | None = None, seconds: str = "10"
) -> object:
    if members is None:
        status = control.group(group)
    else:
        timeout = min(float(seconds), _WAIT_SECONDS_MAX)
        status = waiting.until_assigned(control, group, int(members), timeout)
    described = [
        each._asdict() | {"assignment": [{"topic": t, "partition": p} for t, p in each.assignment]}
        for each in status.members
    ]
    return status._asdict() | {"members": described}


def _offsets(body: Mapping[str, Any]) -> dict[tuple[str, int], int]:
    if not all(isinstance(each, dict) and all(map(str.isdecimal, each)) for each in body.values()):
        raise ValueError('give offsets by topic and partition, such as {"orders": {"0": 7}}')
    return {(topic, int(p)): offset for topic in body for p, offset in body[topic].items()}


def _chaos_routes(control: "Control", request: Request) -> object:
    match request.method, request.path:
        case "POST", ["chaos"]:
            return {"seed": control.start_chaos(**request.body)}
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
        case _:
            raise request.unknown_route()
    return {}


def _fault_routes(control: "Control", request: Request) -> object:
    match request.method, request.path:
        case "POST", ["faults"]:
            plan = Plan(request.body.pop("action", ERROR), **request.body)
            return {"id": control.add_fault(plan)}
        case "DELETE", ["faults"]:
            control.clear_faults()
        case _:
            raise request.unknown_route()
    return {}


def _routes_of_one_fault(control: "Control", request: Request, fault_id: int) -> object:
    try:
        state = control.fault(fault_id)
    except KeyError:
        raise HttpError(404, f"fault {fault_id} does not exist") from None
    match request.method, request.path:
        case "GET", ["faults", _]:
            if "fired" in request.query:
                seconds = min(float(request.query.get("seconds", 10)), _WAIT_SECONDS_MAX)
                control.wait_for_fault(fault_id, int(request.query["fired"]), seconds)
                state = control.fault(fault_id)
            return state._asdict()
        case "POST", ["faults", _, "release"]:
            control.release_fault(fault_id)
        case "DELETE", ["faults", _]:
            control.remove_fault(fault_id)
        case _:
            raise request.unknown_route()
    return {}


def _registry_routes(control: "Control", request: Request) -> object:
    match request.method, request.path:
        case "POST", ["schema-registry"]:
            return {"url": control.schema_registry_url()}
        case "POST", ["schema-registry", "outage"]:
            control.begin_registry_outage()
        case "DELETE", ["schema-registry", "outage"]:
            control.end_registry_outage()
        case _:
            raise request.unknown_route()
    return {}


def _broker_routes(control: "Control", request: Request) -> object:
    match request.method, request.path:
        case "GET", ["report"]:
            return control.report()
        case "POST", ["restart"]:
            control.restart()
        case "POST", ["outage"]:
            control.begin_outage()
        case "DELETE", ["outage"]:
            control.end_outage()
        case "GET", ["requests"]:
            return [each._asdict() for each in control.requests(request.query.get("api"))]
        case "GET", ["clock"]:
            return {"now_ms": control.now_ms()}
        case "POST", ["clock"]:
            control.advance(total_seconds(**request.body))
            return {"now_ms": control.now_ms()}
        case "POST", ["disk"]:
            control.disk(request.body.get("state", ""))
        case "POST", ["client-certificates", name]:
            return control.client_certificate(name)
        case _:
            raise request.unknown_route()
    return {}
