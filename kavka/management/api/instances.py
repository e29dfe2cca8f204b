"""``/instances``: management of the instances (clusters) on this host.

A user with ALTER on this console's cluster can also create and change other instances on the host.
If the console has no login, only the OS user who owns the instances can change them. An instance
that requires a login is listed everywhere, but can be changed only from its own console.
"""

import asyncio
import os
import platform
from collections.abc import Callable
from typing import Annotated, Any, Final, Literal

import msgspec

from kavka.client.admin.roles import cluster_operations
from kavka.client.admin.sizing import Space
from kavka.management.api.models import Failure, ListQuery, Page, Result, Results, page_of
from kavka.management.http import auditing
from kavka.management.http.peer import user_of
from kavka.management.http.routes import Call, delete, get, patch, post
from kavka.management.instances import operations, views
from kavka.management.instances.connection import CrossNetworkAddress, usage
from kavka.management.instances.errors import (
    ImmutableSetting,
    InstanceError,
    InstanceNotFound,
    InvalidInstanceState,
)
from kavka.management.instances.home import Folder, Home, os_user_name
from kavka.management.instances.instance import FinishedOperation, Instance, StorageSpec, Tags, Unit
from kavka.management.instances.states import Operation, State, check
from kavka.management.instances.supervisor_status import wake
from kavka.management.instances.views import available_bytes
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode
from kavka.runtime.texts import tr

NO_INSTANCE: Final = "NO_INSTANCE"
"""Error code for an unknown instance, or for a broker that is not part of an instance."""

_ALTER: Final = "ALTER"


class InstanceInfo(msgspec.Struct, kw_only=True):
    """Description of an instance (a cluster on this host).

    ``connect_address`` can be used as ``bootstrap.servers``. ``own`` is true if the console that
    answers the request belongs to this instance. ``new_addresses`` lists the addresses that a
    pending scaling opens to other machines, which a firewall must admit.

    ``retention_policy`` and the fields after it are read from the instance's brokers. They are
    therefore set only when a single, running instance is requested. A broker setting is reported
    only if all brokers have the same value. The public and cross-network addresses are reported
    only if that kind of access is enabled. ``public_bandwidth`` is in Mbit/s, with 0 for unlimited.
    ``public_management_connect_address`` lists the consoles that listen on a public address.
    """

    id: str
    name: str
    status: State
    error: str | None
    busy_with: str | None
    planned: str | None
    own: bool
    cluster_id: str | None
    description: str
    tags: Tags
    flavour: str
    brokers: int
    zones: list[str]
    total_storage_space: int
    space: Space | None
    unit: Unit
    storage_spec: StorageSpec
    architecture: str
    extend_times: int
    connect_address: str
    new_addresses: list[str]
    management_connect_address: list[str]
    ssl_enable: bool
    maintain_begin: str
    maintain_end: str
    created_ms: int
    past: list[FinishedOperation]
    retention_policy: str | None = None
    enable_auto_topic: bool | None = None
    partition_num: int | None = None
    used_storage_bytes: int | None = None
    available_storage_bytes: int | None = None  # at most the free space of the disk
    time_base_warning: str | msgspec.UnsetType = msgspec.UNSET
    public_connect_address: str | msgspec.UnsetType = msgspec.UNSET
    public_bandwidth: int | msgspec.UnsetType = msgspec.UNSET
    public_management_connect_address: list[str] | msgspec.UnsetType = msgspec.UNSET
    cross_vpc_connect_address: str | msgspec.UnsetType = msgspec.UNSET
    cross_vpc_info: list[CrossNetworkAddress] | msgspec.UnsetType = msgspec.UNSET


def instance_info(instance: Instance) -> InstanceInfo:
    """Convert an instance to its API representation."""
    work = instance.work
    return InstanceInfo(
        id=instance.id,
        name=instance.name,
        status=instance.state,
        error=instance.error,
        busy_with=None if work is None else _progress(work.operation, work.label),
        planned=None if instance.planned is None else instance.planned.operation,
        own=_is_own(instance),
        cluster_id=instance.cluster_id,
        description=instance.description,
        tags=instance.tags,
        flavour=instance.flavour,
        brokers=len(instance.nodes),
        zones=instance.zones,
        total_storage_space=instance.storage,
        space=instance.size.space,
        unit=instance.unit,
        storage_spec=instance.storage_spec,
        architecture=platform.machine(),
        extend_times=instance.extended,
        connect_address=instance.addresses,
        new_addresses=instance.new_addresses,
        management_connect_address=instance.consoles,
        ssl_enable=instance.user is not None,
        maintain_begin=instance.maintain_begin,
        maintain_end=instance.maintain_end,
        created_ms=instance.created_ms,
        past=instance.past,
    )


# -- authorization and helpers --------------------------------------------------------------


async def home_of(call: Call) -> Home:
    """Return the directory that holds the instances on this host, including this console's own.

    Raises Problem if this console's broker is not part of an instance, or if the user lacks ALTER
    on the cluster.
    """
    if _ALTER not in await cluster_operations(call.cluster):
        code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED.name
        raise Problem(
            403, code, tr("Managing instances requires the ALTER permission on the cluster")
        )
    own = views.own_folder()
    if own is None:
        message = tr(
            "This broker is not part of an instance. Create one with kavka instance create"
        )
        raise Problem(404, NO_INSTANCE, message)
    return own.home


async def denial_reason(call: Call, instance: InstanceInfo | None = None) -> str | None:
    """Return why the user may not change ``instance``, or None if the user may change it.

    Without ``instance``, the check is whether the user may create an instance.
    """
    if instance is not None and instance.ssl_enable and not instance.own:
        console = instance.management_connect_address[0]
        return tr(
            "Instance %(name)s requires a login. Use that instance's console at %(console)s",
            name=instance.name,
            console=console,
        )
    if not call.app.open or await asyncio.to_thread(user_of, call.request.scope) == os.geteuid():
        return None
    return tr(
        "Only the local user %(user)s, who owns the instances, can change them, because this "
        "console has no login",
        user=os_user_name(),
    )


async def _require_write_access(call: Call, instance: InstanceInfo | None = None) -> None:
    """Raise Problem unless the user may change ``instance``.

    Without ``instance``, the check is whether the user may create an instance.
    """
    if (reason := await denial_reason(call, instance)) is not None:
        raise Problem(403, ErrorCode.CLUSTER_AUTHORIZATION_FAILED.name, reason)


def _is_own(instance: Instance) -> bool:
    own = views.own_folder()
    return own is not None and own.path.name == instance.id


async def in_thread[T](function: Callable[..., T], *arguments: Any, **options: Any) -> T:
    """Run a blocking instance operation in a thread, converting InstanceError to Problem."""
    try:
        return await asyncio.to_thread(function, *arguments, **options)
    except InstanceError as error:
        raise problem_of(error) from None


def _progress(operation: Operation, step: str) -> str:
    if not step:
        return str(operation)
    return tr("%(operation)s: %(step)s", operation=operation, step=step)


def problem_of(error: InstanceError) -> Problem:
    """Convert an InstanceError to its HTTP error."""
    match error:
        case InstanceNotFound():
            return Problem(404, NO_INSTANCE, str(error))
        case InvalidInstanceState():
            return Problem(409, "STATE_NOT_ALLOWED", str(error))
        case ImmutableSetting():
            return Problem(409, "FIXED_AT_CREATION", str(error))
    return Problem(400, "INVALID_REQUEST", str(error))


async def require_running() -> None:
    """Raise Problem if this console's instance is in a state that forbids changing settings."""
    if (folder := views.own_folder()) is not None:
        instance = await in_thread(folder.read)
        await in_thread(check, Operation.CONFIGURE, instance.name, instance.state)


async def writable_folder(call: Call, name: str) -> Folder:
    """Return an instance's folder. Raises Problem unless the user may change the instance."""
    folder = await in_thread((await home_of(call)).find, name)
    await _require_write_access(call, instance_info(await in_thread(folder.read)))
    return folder


def _audit_labels(operation: str, instance: str) -> tuple[str, str]:
    """Return the action and resource for the audit log."""
    return f"{operation.capitalize()}Instance", f"Instance:{instance}"


# -- queries --------------------------------------------------------------------------------


class InstanceQuery(ListQuery):
    """Instance list filter. ``filter`` matches names, IDs and addresses; ``tag`` is key=value."""

    state: State | None = None
    tag: str = ""


@get("/instances")
async def list_(call: Call, query: InstanceQuery) -> Page[InstanceInfo]:
    """List the instances on this host, excluding failed creations."""
    home = await home_of(call)
    key, equals, value = query.tag.partition("=")
    instances = await in_thread(
        views.select, home, state=query.state, tags={key: value} if equals else None
    )
    return page_of(
        map(instance_info, instances),
        query,
        lambda each: f"{each.name} {each.id} {each.connect_address}",
    )


@get("/instances/{instance}")
async def one(call: Call, instance: str) -> InstanceInfo:
    """Describe an instance, identified by name or ID."""
    folder = await in_thread((await home_of(call)).find, instance)
    current = await in_thread(views.effective_instance, folder)
    used = await usage(folder.path, current)
    info = instance_info(current)
    size = 0 if used is None else used.size
    info.available_storage_bytes = await in_thread(available_bytes, folder.path, current, size)
    if used is not None:
        info.partition_num, info.used_storage_bytes = used.partitions, used.size
        info.retention_policy, info.enable_auto_topic = used.policy, used.auto_create
        info.time_base_warning = used.time_base_warning or msgspec.UNSET
        if used.public.listener:
            info.public_connect_address = ",".join(used.public.addresses.values())
            info.public_bandwidth = used.public.mbits
            info.public_management_connect_address = used.public.consoles
        if used.public.cross:
            info.cross_vpc_connect_address = ",".join(used.public.cross)
            known = used.public.cross_by_broker
            info.cross_vpc_info = [
                known.get(node.id, CrossNetworkAddress(node.id)) for node in current.nodes
            ]
    return info


# -- changes --------------------------------------------------------------------------------


@post("/instances")
async def create(call: Call, body: operations.InstanceSpec) -> InstanceInfo:
    """Start creating an instance. Poll its ``status`` to see when it is running."""
    auditing.set_action(*_audit_labels(Operation.CREATE, body.name))
    home = await home_of(call)
    await _require_write_access(call)
    folder = await in_thread(operations.create, home, body, call.user.name)
    return instance_info(await in_thread(folder.read))


@patch("/instances/{instance}")
async def edit(
    call: Call, instance: str, body: operations.InstanceUpdate, *, dry_run: bool = False
) -> InstanceInfo:
    """Update an instance.

    The brokers may apply the change after the response. Until they have done so, the instance's
    ``busy_with`` field is ``configure``.
    """
    fields = msgspec.structs.asdict(body)
    given = [name for name, value in fields.items() if value is not None and name != "allow_loss"]
    auditing.set_action(*_audit_labels(Operation.EDIT, instance), settings=",".join(given))
    folder = await writable_folder(call, instance)
    changed = await in_thread(operations.edit, folder, body, call.user.name, dry_run=dry_run)
    return instance_info(changed)


class ScalingRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Request to scale up an instance.

    Set exactly one of ``flavour`` (the instance size), ``storage``, ``brokers`` and ``failed``. Use
    ``failed`` to retry or undo a scaling operation that has failed. If public access is enabled,
    ``public_addresses`` needs one address for each new broker. If cross-network access is enabled,
    ``cross_vpc_addresses`` needs one address for each new broker.
    """

    flavour: operations.FlavourName | None = None
    storage: Annotated[int, msgspec.Meta(ge=1)] | None = None
    brokers: Annotated[int, msgspec.Meta(ge=2, le=50)] | None = None
    public_addresses: list[str] = []
    cross_vpc_addresses: list[str] = []
    failed: Literal["retry", "undo"] | None = None


@post("/instances/{instance}:extend")
async def extend(
    call: Call, instance: str, body: ScalingRequest, *, dry_run: bool = False
) -> InstanceInfo:
    """Scale up a running instance. A dry run returns the ``new_addresses`` in advance."""
    labels = _audit_labels(body.failed or Operation.EXTEND, instance)
    auditing.set_action(*labels)
    options = (body.flavour, body.storage, body.brokers, body.failed)
    if sum(each is not None for each in options) != 1:
        message = tr(
            'Specify exactly one of these fields: "flavour", "storage", "brokers", "failed"'
        )
        raise Problem(400, "INVALID_REQUEST", message)
    folder = await writable_folder(call, instance)
    user = call.user.name
    if body.failed is not None:
        changed = await in_thread(
            operations.recover_extension, folder, Operation(body.failed), user, dry_run=dry_run
        )
    else:
        changed = await in_thread(
            operations.extend,
            folder,
            user,
            flavour=body.flavour,
            storage=body.storage,
            brokers=body.brokers,
            public=body.public_addresses,
            cross=body.cross_vpc_addresses,
            dry_run=dry_run,
        )
    if not dry_run:
        auditing.log(*labels)  # the progress page is no redirect, which would show the success
    return instance_info(changed)


class InstanceAction(msgspec.Struct, forbid_unknown_fields=True):
    """Request to apply one action to several instances.

    The action ``roll`` is a rolling restart. The action ``delete`` requires the names of the
    instances to be repeated in ``confirm``. If ``in_window`` is true, a restart is not started now
    but scheduled for the next maintenance window. The action ``cancel`` cancels such a scheduled
    restart.
    """

    action: Literal["restart", "roll", "freeze", "unfreeze", "delete", "cancel"]
    instances: Annotated[list[str], msgspec.Meta(min_length=1, max_length=100)]
    confirm: list[str] = []
    in_window: bool = False


@post("/instances:act")
async def act(call: Call, body: InstanceAction, *, dry_run: bool = False) -> Results:
    """Apply an action to several instances, with a separate result for each instance.

    A failure for one instance does not affect the others.
    """
    if body.in_window and body.action not in ("restart", "roll"):
        raise Problem(
            400,
            "INVALID_REQUEST",
            tr("Only restarts can be scheduled for the maintenance window"),
            "in_window",
        )
    results: dict[int, Result] = {}
    own = await _own_names()
    # The action may stop this console. Handle the console's own instance last, and start its
    # operation only after the response has been sent.
    for position, name in sorted(enumerate(body.instances), key=lambda each: each[1] in own):
        try:
            if body.action == "delete" and name not in body.confirm:
                message = tr(
                    "This will delete all data of %(name)s. To proceed, add the instance name to "
                    'the "confirm" field',
                    name=name,
                )
                raise Problem(400, "NOT_CONFIRMED", message)
            folder = await writable_folder(call, name)
            notify = _wake_after_response() if name in own else wake
            await in_thread(_begin, folder, body, call.user.name, notify, dry_run=dry_run)
        except Problem as problem:
            auditing.log(*_audit_labels(body.action, name), auditing.code_of(problem))
            results[position] = Result(name, False, Failure(problem.code, problem.message))
        else:
            auditing.log(*_audit_labels(body.action, name))
            results[position] = Result(name, True)
    return Results([results[position] for position in sorted(results)])


async def own_instance() -> InstanceInfo | None:
    """Return this console's instance, without a request to its brokers."""
    folder = views.own_folder()
    instance = None if folder is None else await in_thread(folder.try_read)
    return None if instance is None else instance_info(instance)


async def _own_names() -> tuple[str, ...]:
    """Return the ID and the name of this console's instance."""
    instance = await own_instance()
    return () if instance is None else (instance.id, instance.name)


def _wake_after_response() -> Callable[[Folder], None]:
    """Return a function that notifies an instance's supervisor process of a new operation.

    The notification is delayed until the response to the current HTTP request has been sent. The
    returned function may be called from any thread.
    """
    loop, request = asyncio.get_running_loop(), asyncio.current_task()
    assert request is not None

    def notify(folder: Folder) -> None:
        def answered(_: object) -> None:
            loop.run_in_executor(None, wake, folder)

        loop.call_soon_threadsafe(request.add_done_callback, answered)

    return notify


def _begin(
    folder: Folder,
    body: InstanceAction,
    user: str,
    notify: Callable[[Folder], None],
    *,
    dry_run: bool,
) -> Instance:
    if body.action == "cancel":
        return operations.schedule(folder, None, user, dry_run=dry_run)
    if body.in_window:
        return operations.schedule(
            folder, Operation(body.action), user, notify=notify, dry_run=dry_run
        )
    return operations.submit(folder, Operation(body.action), user, notify=notify, dry_run=dry_run)


# -- failed creations -----------------------------------------------------------------------


class FailedCreation(msgspec.Struct):
    """Failed instance creation and its cause."""

    name: str
    error: str | None
    created_ms: int


class FailedCreations(msgspec.Struct):
    """All failed instance creations."""

    instances: list[FailedCreation]
    count: int


@get("/failed-instances")
async def failed(call: Call) -> FailedCreations:
    """List the instances whose creation failed. Such instances use no storage."""
    failures = await in_thread(views.failures, await home_of(call))
    return FailedCreations(
        [FailedCreation(e.id, e.error, e.created_ms) for e in failures], len(failures)
    )


@delete("/failed-instances")
async def forget_all(call: Call, *, dry_run: bool = False) -> None:
    """Delete the records of all failed creations."""
    auditing.set_action(*_audit_labels(Operation.FORGET, "*"))
    home = await home_of(call)
    await _require_write_access(call)
    for each in await in_thread(views.failures, home):
        await in_thread(
            operations.delete_failed, home.folder(each.id), call.user.name, dry_run=dry_run
        )


@delete("/failed-instances/{instance}")
async def forget(call: Call, instance: str, *, dry_run: bool = False) -> None:
    """Delete the record of a failed creation."""
    auditing.set_action(*_audit_labels(Operation.FORGET, instance))
    folder = await in_thread((await home_of(call)).find, instance)
    await _require_write_access(call)
    await in_thread(operations.delete_failed, folder, call.user.name, dry_run=dry_run)
