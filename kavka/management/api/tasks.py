"""``/tasks`` and ``/exports``: background tasks, which survive console and broker restarts."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
from starlette.responses import Response

from kavka.client.admin.capacity import require_no_loss
from kavka.client.admin.configs import ConfigResource
from kavka.client.admin.topics import describe_topics
from kavka.client.errors import unwrap
from kavka.management.api.brokers import ALL_BROKERS, ConfigChanges, alter_settings
from kavka.management.api.instances import home_of
from kavka.management.api.models import ListQuery, Page, page_of
from kavka.management.http import auditing
from kavka.management.http.downloads import download as stream_download
from kavka.management.http.permissions import has_role, require_role
from kavka.management.http.routes import Call, delete, get, post
from kavka.management.http.streams import guard
from kavka.management.http.time_parameters import parse_plain_time
from kavka.management.instances.history import OperationRecord, operations_of
from kavka.management.instances.views import own_folder
from kavka.management.problems import Problem
from kavka.management.tasks.console_restart import ConsoleRestart
from kavka.management.tasks.export import Export, file_of
from kavka.management.tasks.job import State, Task
from kavka.management.tasks.kinds import CONSOLE_RESTART, EXPORT, SETTING
from kavka.management.tasks.setting import NAMES, NewSetting
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k30011_read_export import ReadExportRequest, ReadExportResponse
from kavka.runtime.texts import restored, tr
from kavka.wire_client import BrokerUnavailable

INSTANCE: Final = "instance"
"""The task kind under which instance operations, such as restarts, appear in the task list."""

_TIME: Final = "%Y%m%d%H%M%S"
_TIME_LENGTH: Final = 14
_MS: Final = 1000


class TaskInfo(msgspec.Struct):
    """A background task, such as an export or a reassignment.

    Times are Unix timestamps in ms. For a completed export, ``download`` is the URL path of the
    exported file.
    """

    id: str
    kind: str
    user: str
    address: str
    parameters: dict[str, Any]
    state: State
    done: int
    total: int
    created_ms: int
    updated_ms: int
    broker: int
    result: dict[str, Any] | None
    error: str | None
    download: str | None


class TaskQuery(ListQuery):
    """Task list filter: an inclusive range of creation times, as ``YYYYMMDDHHmmss`` in UTC.

    An ISO 8601 time, ``now``, or an age such as ``1h30m`` works too.

    ``instances=true`` includes the operations on this host's instances, for users who may manage
    them. These tasks have the kind ``instance``, and can be neither cancelled nor deleted.
    """

    begin_time: str = ""
    end_time: str = ""
    instances: bool = False


def task_info(name: str, task: Task) -> TaskInfo:
    """Convert a task to its API representation."""
    finished = task.kind == EXPORT and task.state == "success"
    return TaskInfo(
        id=name,
        kind=task.kind,
        user=task.person,
        address=task.address,
        parameters={name: restored(value, task.texts) for name, value in task.parameters.items()},
        state=task.state,
        done=task.done,
        total=task.total,
        created_ms=task.created_ms,
        updated_ms=task.updated_ms,
        broker=task.broker,
        result=task.result,
        error=restored(task.error, task.texts),
        download=f"/api/v1/exports/{name}/file" if finished else None,
    )


@get("/tasks")
async def tasks(call: Call, query: TaskQuery) -> Page[TaskInfo]:
    """List tasks, newest first. Users without the viewer role see only their own."""
    since = _ms(query.begin_time, "begin_time") if query.begin_time else 0
    until = _ms(query.end_time, "end_time") + _MS if query.end_time else None
    sees_all = await has_role(call, "viewer")
    rows = [
        task_info(name, task)
        for name, task in (await call.app.tasks.all()).items()
        if sees_all or task.person == call.user.name
    ]
    if query.instances:
        rows += await _instance_tasks(call)
    rows = [e for e in rows if e.created_ms >= since and (until is None or e.created_ms < until)]
    rows.sort(key=lambda row: row.created_ms, reverse=True)
    return page_of(rows, query, lambda row: f"{row.kind} {row.user} {row.parameters}")


async def _instance_tasks(call: Call) -> list[TaskInfo]:
    if own_folder() is None:
        return []
    try:
        home = await home_of(call)
    except Problem:
        return []  # the user may not manage instances
    records = await asyncio.to_thread(operations_of, home)
    return [_instance_task(each, call.app.broker_id) for each in records]


def _instance_task(record: OperationRecord, broker: int) -> TaskInfo:
    state: State = "success" if record.error is None else "failed"
    return TaskInfo(
        id=f"{record.instance}-{record.began_ms}",
        kind=INSTANCE,
        user=record.person,
        address="",
        parameters={"instance": record.instance, "operation": record.operation},
        state="executing" if record.ended_ms is None else state,
        done=0,
        total=0,
        created_ms=record.began_ms,
        updated_ms=record.ended_ms or record.began_ms,
        broker=broker,
        result=None,
        error=record.error,
        download=None,
    )


def _ms(text: str, field: str) -> int:
    """Return the start of the second that ``text`` names. Raises Problem."""
    if len(text) == _TIME_LENGTH:
        with suppress(ValueError):
            return int(datetime.strptime(text, _TIME).replace(tzinfo=UTC).timestamp()) * _MS
    try:
        if text.isdecimal():  # an incomplete date here, and not milliseconds
            raise ValueError
        return parse_plain_time(text) // _MS * _MS
    except ValueError:
        message = tr(
            "%(field)s must be a time such as 20260131235959, not %(value)s",
            field=field,
            value=repr(text),
        )
        raise Problem(400, "INVALID_REQUEST", message, field) from None


@get("/tasks/{task}")
async def one(call: Call, task: str) -> TaskInfo:
    """Describe a task."""
    return task_info(task, await _authorized_task(call, task, "viewer"))


async def _authorized_task(call: Call, name: str, role: Any) -> Task:
    """Return the background task with the ID ``name``, after checking that the user may access it.

    Raises Problem unless the user started the task or has at least ``role``.
    """
    task = await call.app.tasks.get(name)
    if task.person != call.user.name:
        await require_role(call, role)
    return task


class SettingRequest(NewSetting):
    """Setting to apply to all brokers.

    A switch to ``capacity.policy=time_base`` needs ``allow_loss`` while large segments would make
    it delete far more than the oldest tenth of the records.
    """

    allow_loss: bool = False


@post("/tasks")
async def change_setting(
    call: Call, body: SettingRequest, *, dry_run: bool = False
) -> TaskInfo | None:
    """Start a background task that changes a setting on all brokers.

    The setting is ``capacity.policy``, ``capacity.threshold.percent`` or
    ``auto.create.topics.enable``.
    """
    if body.name not in NAMES:
        message = tr("A task can change only these settings: %(choices)s", choices=", ".join(NAMES))
        raise Problem(400, "INVALID_CONFIG", message, "name")
    await require_role(call, "admin")
    changes = ConfigChanges({body.name: body.value})
    if not body.allow_loss:
        await require_no_loss(call.cluster, ALL_BROKERS, changes.configs, call.app.brokers)
    if dry_run:
        await alter_settings(call, ConfigResource.BROKER, ALL_BROKERS, changes, dry_run=True)
        return None
    return await start_task(call, SETTING, NewSetting(body.name, body.value))


@post("/console:restart")
async def restart_console(call: Call) -> TaskInfo:
    """Start a background task that restarts this broker's console, which clears its caches.

    Kafka clients are not affected. Requests in progress are finished first, and new ones wait.
    """
    await require_role(call, "admin")
    return await start_task(call, CONSOLE_RESTART, ConsoleRestart(call.app.broker_id))


@post("/tasks/{task}:cancel")
async def cancel(call: Call, task: str, *, dry_run: bool = False) -> None:
    """Cancel a task and roll back its changes where possible."""
    found = await _authorized_task(call, task, "admin")
    await call.app.tasks.cancel(task, call.user, dry_run=dry_run)
    auditing.log("CancelTask", f"Task:{task}", kind=found.kind)


@delete("/tasks/{task}")
async def remove(call: Call, task: str, *, dry_run: bool = False) -> None:
    """Delete a finished task and its file."""
    found = await _authorized_task(call, task, "admin")
    await call.app.tasks.remove(task, dry_run=dry_run)
    auditing.log("DeleteTask", f"Task:{task}", kind=found.kind)


@post("/exports")
async def export(call: Call, body: Export) -> TaskInfo:
    """Export a topic's records as JSON Lines, CSV, or an archive of segment files."""
    unwrap(await describe_topics(call.cluster, [body.topic]), body.topic)
    await _require_read(call, body.topic)
    if body.since is not None and body.until is not None and body.since > body.until:
        raise Problem(400, "INVALID_REQUEST", tr("The end time is before the start time"), "to")
    return await start_task(call, EXPORT, body)


@get("/exports/{task}/file")
async def download(call: Call, task: str) -> Response:
    """Download an export from the broker that holds it.

    Supports the Range header. Requires READ on the topic.
    """
    export_task = await call.app.tasks.get(task)
    if export_task.kind != EXPORT or export_task.state != "success":
        raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, tr("No completed export has this ID"))
    parameters = msgspec.convert(export_task.parameters, Export)
    path = file_of("", task, parameters)

    async def read(start: int) -> tuple[bytes, int]:
        request = ReadExportRequest(file=path.name, start=start)
        response = await call.app.brokers.send(request, ReadExportResponse, export_task.broker)
        if response.error_code != ErrorCode.NONE:
            code = ErrorCode(response.error_code)
            raise KafkaError(
                code,
                tr("The file no longer exists on broker %(broker)s", broker=export_task.broker),
            )
        return response.data, response.size

    try:
        await _require_read(call, parameters.topic, export_task.broker)
        response = await stream_download(
            call.request, f"{parameters.topic}-{task}{path.suffix}", task, read
        )
        return guard(response, lambda: _require_read(call, parameters.topic, export_task.broker))
    except (BrokerUnavailable, KafkaError) as error:
        if isinstance(error, KafkaError) and error.code != ErrorCode.BROKER_NOT_AVAILABLE:
            raise
        message = tr(
            "The file is on broker %(broker)s, which is unavailable: %(error)s",
            broker=export_task.broker,
            error=error,
        )
        raise Problem(503, ErrorCode.BROKER_NOT_AVAILABLE.name, message) from None


async def _require_read(call: Call, topic: str, broker: int | None = None) -> None:
    """Raise Problem unless the user has READ on a topic, which need not exist any more.

    If ``broker`` is given, that broker performs the check.
    """
    partition = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1)
    request = FetchRequest(topics=[FetchTopic(topic=topic, partitions=[partition])])
    response = await call.cluster.send(request, FetchResponse, broker)
    for each in (data for fetched in response.responses for data in fetched.partitions):
        if each.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise Problem(
                403,
                ErrorCode.TOPIC_AUTHORIZATION_FAILED.name,
                tr("Not authorized to read topic %(topic)s", topic=topic),
            )


async def start_task(call: Call, kind: str, parameters: msgspec.Struct) -> TaskInfo:
    """Start a background task on behalf of the current user, and write an audit log entry."""
    name = await call.app.tasks.begin(call.user, kind, parameters)
    auditing.log("BeginTask", f"Task:{name}", kind=kind)
    return task_info(name, await call.app.tasks.get(name))
