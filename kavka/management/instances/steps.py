"""The steps of each instance operation.

Steps are idempotent: one that is interrupted, even by SIGKILL, is run again from its start.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from kavka.management.instances import public_access
from kavka.management.instances.instance import Instance, PendingOperation, Size
from kavka.management.instances.runtime import InstanceRuntime
from kavka.management.instances.states import Operation
from kavka.runtime.texts import tr


class Step(NamedTuple):
    """One step of an operation."""

    label: str
    do: Callable[[Instance], Awaitable[None]]


WHILE_RUNNING: Final = frozenset(
    (Operation.ROLL, Operation.EXTEND, Operation.RETRY, Operation.UNDO, Operation.CONFIGURE)
)
"""Operations during which the instance keeps serving clients."""


def steps_of(runtime: InstanceRuntime, instance: Instance, work: PendingOperation) -> list[Step]:
    """Return the steps that make up an operation, such as "stop" and "start" for a restart.

    The result stays the same while the operation runs, so an interrupted operation can resume at a
    stored index.
    """
    match work.operation:
        case Operation.CREATE:
            return _creation_steps(runtime, instance, work)
        case Operation.RESTART:
            return [Step(tr("stop"), runtime.stop), Step(tr("start"), runtime.start_again)]
        case Operation.ROLL:
            return [
                Step(
                    tr("restart %(name)s", name=node.name), partial(runtime.restart_one, node=node)
                )
                for node in instance.nodes
            ]
        case Operation.FREEZE:
            return [Step(tr("stop"), runtime.stop)]
        case Operation.UNFREEZE:
            return [Step(tr("start"), runtime.start_again)]
        case Operation.EXTEND | Operation.RETRY:
            before, size = _sizes(work)
            new = [node for node in size.nodes if node not in before.nodes]
            first = []
            if work.zookeeper is not None:
                migrate = partial(runtime.migrate_to_zookeeper, port=work.zookeeper)
                first.append(Step(tr("migrate metadata to ZooKeeper"), migrate))
            return [
                *first,
                *(
                    Step(tr("add %(name)s", name=node.name), partial(runtime.add, node=node))
                    for node in new
                ),
                Step(tr("raise limits"), partial(runtime.raise_limits, before=before, size=size)),
            ]
        case Operation.UNDO:
            before, size = _sizes(work)
            new = [node for node in size.nodes if node not in before.nodes]
            # The limits need no undo, because raising them is the last step.
            steps = [
                Step(tr("remove %(name)s", name=node.name), partial(runtime.remove, node=node))
                for node in new
            ]
            if work.zookeeper is not None:
                back = partial(runtime.return_to_single, size=size)
                steps.append(Step(tr("restart %(name)s", name=before.nodes[0].name), back))
            return steps
        case Operation.CONFIGURE:
            return _configuration_steps(runtime, work)
        case Operation.DELETE:
            return [Step(tr("stop"), runtime.stop), Step(tr("delete"), runtime.clear)]
    raise ValueError(f"{work.operation} has no steps")


def _creation_steps(
    runtime: InstanceRuntime, instance: Instance, work: PendingOperation
) -> list[Step]:
    secured = instance.user is not None
    steps = [Step(tr("check ports"), runtime.check_ports)]
    if secured:
        steps.append(Step(tr("generate certificates"), runtime.make_certificates))
    steps.append(Step(tr("write settings"), runtime.write))
    if secured:
        steps.append(Step(tr("add the user"), runtime.add_user))
    steps.append(Step(tr("start"), runtime.start))
    if work.public:
        steps.append(_public_step(runtime, work))
    return steps


def _configuration_steps(runtime: InstanceRuntime, work: PendingOperation) -> list[Step]:
    steps = []
    if work.settings:
        configure = partial(runtime.configure_and_reset_overrides, settings=work.settings)
        steps.append(Step(tr("change settings"), configure))
    if work.public_host is not None:
        steps.append(_public_step(runtime, work))
    return steps


def _public_step(runtime: InstanceRuntime, work: PendingOperation) -> Step:
    label = tr("open public access")
    if work.public_host is None:
        return Step(label, partial(public_access.open_at_own_hosts, runtime.folder))
    return Step(label, partial(public_access.open_at, work.public_host, runtime.folder))


def _sizes(work: PendingOperation) -> tuple[Size, Size]:
    assert work.before is not None and work.size is not None
    return work.before, work.size


def with_result_applied(instance: Instance, work: PendingOperation) -> Instance:
    """Return a copy of the instance with the changes that a successful operation has made.

    The ``state`` field is not updated; the caller must set it.
    """
    if work.operation in (Operation.EXTEND, Operation.RETRY):
        before, size = _sizes(work)
        storage_only = (size.flavour, len(size.nodes)) == (before.flavour, len(before.nodes))
        return replace(
            instance,
            flavour=size.flavour,
            storage=size.storage,
            extended=instance.extended + storage_only,
        )
    return instance
