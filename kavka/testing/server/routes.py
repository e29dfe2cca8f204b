"""The routes of the HTTP control API, which ``docs/reference/control-api.md`` lists.

A route is a method of the fixture, or a function that translates between that method and JSON.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from kavka.testing.brokers import settings
from kavka.testing.brokers.events import GroupStatus
from kavka.testing.control import LocalControl
from kavka.testing.faults.fault_rules import DELAY, ERROR, Plan
from kavka.testing.fixtures import waiting
from kavka.testing.fixtures.base import BrokerFixture, settings_as_text
from kavka.testing.fixtures.cluster import KavkaCluster
from kavka.testing.records import NewRecord, record_to_json, seed_from_json
from kavka.testing.server.dispatch import Body, HttpError, Route, bind_fields, parameters_of

_WAIT_SECONDS: Final = 10.0
_WAIT_SECONDS_MAX: Final = 86_400

type _Count = Annotated[int, Meta(ge=0)]
type _Seconds = Annotated[float, Meta(ge=0, le=_WAIT_SECONDS_MAX)]
type _Names = str | list[str]
type _Json = dict[str, Any]


def _timeout(seconds: float | None, name: str, awaited: int | None) -> float:
    """Return the limit of the wait for ``awaited``, which is the parameter called ``name``."""
    if seconds is not None and awaited is None:
        raise ValueError(f"seconds limits the wait for {name}, which is missing")
    return _WAIT_SECONDS if seconds is None else seconds


def _local(k: BrokerFixture) -> LocalControl:
    control = k.control
    assert isinstance(control, LocalControl)
    return control


# -- connecting ---------------------------------------------------------------------------------


def _connection(k: BrokerFixture) -> _Json:
    return k.access.to_json()


def _client_config(
    k: BrokerFixture,
    library: Literal["confluent-kafka", "java"] = "confluent-kafka",
    user: str | None = None,
) -> _Json:
    return k.client_config(library, user)


def _client_certificate(k: BrokerFixture, name: str) -> dict[str, str]:
    return k.control.client_certificate(name)


# -- topics, records and schemas ----------------------------------------------------------------


def _seed(k: BrokerFixture, body: Body, encode: bool = False) -> None:
    k.seed({topic: _seeds(topic, items) for topic, items in body.items()}, encode=encode)


def _seeds(topic: str, items: object) -> list[NewRecord]:
    if not isinstance(items, list):
        raise ValueError(f"the records for {topic!r} must be a list")
    return list(map(seed_from_json, items))


def _records(
    k: BrokerFixture,
    topic: str,
    at_least: _Count | None = None,
    seconds: _Seconds | None = None,
    decode: bool = False,
    missing_ok: bool = False,
    since_reset: bool = False,
) -> list[_Json]:
    timeout = _timeout(seconds, "at_least", at_least)
    control = _local(k).since_recovery() if since_reset else k.control
    try:
        found = waiting.for_records(control, topic, at_least or 0, timeout, missing_ok)
    except TimeoutError as error:
        remark = ". Records from before the last reset do not count" if since_reset else ""
        raise TimeoutError(f"{error}{remark}") from None
    if decode:
        return [each._asdict() for each in k._decode(topic, found, native=False)]
    return list(map(record_to_json, found))


def _register_schema(
    k: BrokerFixture,
    subject: str,
    schema: str | _Json,
    type: str = "AVRO",
    references: dict[str, str] | None = None,
) -> _Json:
    return {"id": k.register_schema(subject, schema, type, references=references)}


def _schema_registry(k: BrokerFixture) -> _Json:
    return {"url": k.schema_registry_url}


def _call_registry(k: BrokerFixture, method: str, target: str, body: str = "") -> _Json:
    status, text = k.control.call_registry(method, target, body)
    return {"status": status, "body": text}


def _begin_registry_outage(k: BrokerFixture) -> None:
    k.control.begin_registry_outage()


def _end_registry_outage(k: BrokerFixture) -> None:
    k.control.end_registry_outage()


# -- groups -------------------------------------------------------------------------------------


def _group(
    k: BrokerFixture, group: str, members: _Count | None = None, seconds: _Seconds | None = None
) -> _Json:
    timeout = _timeout(seconds, "members", members)
    if members is None:
        return _group_to_json(k.control.group(group))
    return _group_to_json(waiting.until_assigned(k.control, group, members, timeout))


def _group_to_json(status: GroupStatus) -> _Json:
    members = [
        each._asdict() | {"assignment": [{"topic": t, "partition": p} for t, p in each.assignment]}
        for each in status.members
    ]
    return status._asdict() | {"members": members}


def _wait_until_consumed(
    k: BrokerFixture, group: str, topic: str | None = None, seconds: _Seconds = _WAIT_SECONDS
) -> None:
    k.wait_until_consumed(group, topic, timeout=seconds)


def _lag(k: BrokerFixture, group: str, topic: str | None = None) -> _Json:
    return {"lag": k.lag(group, topic)}


def _offsets(k: BrokerFixture, group: str, topic: str | None = None) -> list[_Json]:
    return [each._asdict() for each in k.control.group_offsets(group, topic)]


def _set_offsets(k: BrokerFixture, group: str, body: Body) -> None:
    for topic, given in body.items():
        if not (isinstance(given, dict) and all(map(str.isdecimal, given))):
            raise ValueError(f'give the offsets of {topic!r} by partition, such as {{"0": 7}}')
    offsets = {(topic, int(p)): offset for topic in body for p, offset in body[topic].items()}
    k.set_offsets(group, offsets)


def _configure_group(k: BrokerFixture, group: str, body: Body) -> None:
    k.configure_group(group, body)


def _add_member(k: BrokerFixture, group: str) -> None:
    k.control.add_guest(group)


def _remove_member(k: BrokerFixture, group: str) -> None:
    k.control.remove_guest(group)


# -- faults -------------------------------------------------------------------------------------


def _add_fault(k: BrokerFixture, body: Body) -> _Json:
    plan = Plan(**bind_fields({"action": ERROR, **body}, parameters_of(Plan)))
    _refuse_conflicts(plan)
    return {"id": k.control.add_fault(plan)}


def _refuse_conflicts(plan: Plan) -> None:
    """Raise ValueError for the combinations that Python's builder of faults cannot express."""
    if plan.error is not None and plan.action != ERROR:
        raise ValueError(f"a fault with the action {plan.action!r} has no error")
    if plan.seconds and plan.action != DELAY:
        raise ValueError(f"seconds needs the action {DELAY!r}")
    is_times_implied = plan.on_call is not None and plan.times == 1
    frequencies = (None if is_times_implied else plan.times, plan.on_call, plan.probability)
    if sum(each is not None for each in frequencies) > 1:
        raise ValueError("a fault has only one of times, on_call and probability")


def _fault(
    k: BrokerFixture, id: int, fired: _Count | None = None, seconds: _Seconds | None = None
) -> _Json:
    timeout = _timeout(seconds, "fired", fired)
    with _existing_fault(id):
        state = waiting.for_fault(f"fault {id}", partial(k.control.fault, id), fired or 0, timeout)
    return state._asdict()


def _release_fault(k: BrokerFixture, id: int) -> None:
    with _existing_fault(id):
        k.control.release_fault(id)


def _remove_fault(k: BrokerFixture, id: int) -> None:
    with _existing_fault(id):
        k.control.fault(id)
    k.control.remove_fault(id)


@contextmanager
def _existing_fault(id: int) -> Iterator[None]:
    try:
        yield
    except KeyError:
        raise HttpError(HTTPStatus.NOT_FOUND, f"fault {id} does not exist") from None


def _clear_faults(k: BrokerFixture) -> None:
    k.faults.clear()


# -- chaos --------------------------------------------------------------------------------------


def _start_chaos(
    k: BrokerFixture,
    seed: int | None = None,
    events: _Names | None = None,
    exclude: _Names | None = None,
    clients: _Names | None = None,
    exclude_clients: _Names | None = None,
) -> _Json:
    seed = k.chaos.start(
        seed,
        events=events or (),
        exclude=exclude or (),
        clients=clients or (),
        exclude_clients=exclude_clients or (),
    )
    return {"seed": seed}


def _chaos(k: BrokerFixture) -> _Json:
    return k.control.chaos()._asdict()


def _stop_chaos(k: BrokerFixture) -> None:
    k.chaos.stop()


def _chaos_outcome(k: BrokerFixture) -> _Json:
    return k.control.chaos_outcome()._asdict()


def _mark_chaos(k: BrokerFixture) -> None:
    k.control.mark_chaos()


def _settle_chaos(k: BrokerFixture) -> _Json:
    return {"settled": k.control.settle_chaos()}


# -- the brokers as a whole ---------------------------------------------------------------------


def _report(k: BrokerFixture) -> Mapping[str, list[str]]:
    return k.control.report()


def _report_as_text(k: BrokerFixture) -> _Json:
    return {"text": k.report()}


def _requests(k: BrokerFixture, api: str | None = None) -> list[_Json]:
    return [each._asdict() for each in k.control.requests(api)]


def _apply_settings(k: BrokerFixture, body: Body) -> None:
    _local(k).run(settings.apply, settings_as_text(body))


def _clock(k: BrokerFixture) -> _Json:
    return {"now_ms": k.clock.now_ms}


def _advance_clock(
    k: BrokerFixture, seconds: float = 0, minutes: float = 0, hours: float = 0, days: float = 0
) -> _Json:
    k.clock.advance(seconds, minutes=minutes, hours=hours, days=days)
    return _clock(k)


def _disk(k: BrokerFixture, state: str) -> None:
    k.control.disk(state)


# -- clusters -----------------------------------------------------------------------------------


def _brokers(cluster: KavkaCluster) -> _Json:
    return {"brokers": cluster.brokers, "controller": cluster.controller}


def _partition(cluster: KavkaCluster, topic: str, partition: int) -> _Json:
    return {"leader": cluster.leader(topic, partition), "isr": cluster.isr(topic, partition)}


def _move_leader(cluster: KavkaCluster, topic: str, partition: int, to: int | None = None) -> _Json:
    return {"leader": cluster.move_leader(topic, partition, to=to)}


_OF_ANY_FIXTURE: Final[Mapping[str, Callable[..., object]]] = {
    "GET /connection": _connection,
    "GET /client-config": _client_config,
    "POST /client-certificates/{name}": _client_certificate,
    "POST /topics": BrokerFixture.create_topic,
    "POST /topics/{topic}/partitions": BrokerFixture.add_partitions,
    "POST /topics/{topic}/delete-records": BrokerFixture.delete_records,
    "POST /topics/{topic}/marker": BrokerFixture.add_marker,
    "POST /seed": _seed,
    "GET /records/{topic}": _records,
    "POST /schemas/{subject}": _register_schema,
    "POST /schema-registry": _schema_registry,
    "POST /schema-registry/call": _call_registry,
    "POST /schema-registry/outage": _begin_registry_outage,
    "DELETE /schema-registry/outage": _end_registry_outage,
    "GET /groups/{group}": _group,
    "GET /groups/{group}/consumed": _wait_until_consumed,
    "GET /groups/{group}/lag": _lag,
    "GET /offsets/{group}": _offsets,
    "POST /groups/{group}/offsets": _set_offsets,
    "POST /groups/{group}/config": _configure_group,
    "POST /groups/{group}/redeliver": BrokerFixture.redeliver,
    "POST /groups/{group}/rebalance": BrokerFixture.rebalance,
    "POST /groups/{group}/expel": BrokerFixture.expel,
    "POST /groups/{group}/another-member": _add_member,
    "DELETE /groups/{group}/another-member": _remove_member,
    "POST /producers/{transactional_id}/fence": BrokerFixture.fence_producer,
    "POST /faults": _add_fault,
    "DELETE /faults": _clear_faults,
    "GET /faults/{id}": _fault,
    "POST /faults/{id}/release": _release_fault,
    "DELETE /faults/{id}": _remove_fault,
    "POST /chaos": _start_chaos,
    "GET /chaos": _chaos,
    "DELETE /chaos": _stop_chaos,
    "GET /chaos/outcome": _chaos_outcome,
    "POST /chaos/mark": _mark_chaos,
    "POST /chaos/settle": _settle_chaos,
    "GET /report": _report,
    "GET /report/text": _report_as_text,
    "GET /requests": _requests,
    "POST /settings": _apply_settings,
    "GET /clock": _clock,
    "POST /clock": _advance_clock,
    "POST /disk": _disk,
    "POST /outage": BrokerFixture.begin_outage,
    "DELETE /outage": BrokerFixture.end_outage,
    "POST /restart": BrokerFixture.restart,
}

_OF_CLUSTERS: Final[Mapping[str, Callable[..., object]]] = {
    "GET /brokers": _brokers,
    "POST /brokers/{broker}/kill": KavkaCluster.kill,
    "POST /brokers/{broker}/stop": KavkaCluster.stop,
    "POST /brokers/{broker}/start": KavkaCluster.start,
    "POST /brokers/{broker}/pause": KavkaCluster.pause,
    "POST /brokers/{broker}/expire": KavkaCluster.expire,
    "POST /cuts/{one}/{other}": KavkaCluster.cut,
    "DELETE /cuts": KavkaCluster.heal,
    "GET /topics/{topic}/partitions/{partition}": _partition,
    "POST /topics/{topic}/partitions/{partition}/move-leader": _move_leader,
}


def all_routes(between_tests: Callable[[], AbstractContextManager[None]]) -> list[Route]:
    """Return the routes. Each reset runs inside a context of ``between_tests``."""

    def reset(k: BrokerFixture, keep_data: bool = False) -> None:
        with between_tests():
            if keep_data:
                _local(k).recover()
            else:
                k.reset()

    return [
        Route("POST /reset", reset),
        *(Route(*each) for each in _OF_ANY_FIXTURE.items()),
        *(Route(*each, needs_cluster=True) for each in _OF_CLUSTERS.items()),
    ]
