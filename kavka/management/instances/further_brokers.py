"""``brokers.per.machine`` in an instance, where each node stands for a machine."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from kavka.config import siblings
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.files import names_machine
from kavka.management.instances.instance import Instance, Node, PendingOperation, Size
from kavka.runtime import cgroups, platform

_STEP: Final = 1000  # a node's own ports are 100, 200 and 300 apart


def resolve(settings: Mapping[str, str], nodes: int) -> dict[str, str]:
    """Return a new instance's settings with a fixed count, and a step that avoids its ports."""
    if siblings.COUNT not in settings:
        return dict(settings)
    resolved = {siblings.STEP: str(_STEP), **settings}
    if settings[siblings.COUNT].strip() == "auto":
        resolved[siblings.COUNT] = str(_automatic_count(nodes))
    return resolved


def _automatic_count(nodes: int) -> int:
    """Return the brokers of each node, which share this host's cores and memory."""
    import psutil

    cores = [float(platform.usable_cores())]
    memory = [psutil.virtual_memory().total]
    with suppress(OSError):
        cores += cgroups.cpu_limits()
        memory += [limit for _, limit in cgroups.memory_limits()]
    return siblings.automatic_count(min(cores) / nodes, min(memory) // nodes)


def offsets(settings: Mapping[str, str]) -> tuple[int, ...]:
    """Return what each further broker adds to its node's id and ports. Raises InstanceError."""
    if siblings.COUNT not in settings:
        return ()
    own = {name: settings[name] for name in (siblings.COUNT, siblings.STEP)}
    try:
        config = BrokerConfig({**own, "zookeeper.connect": "localhost"})
    except ConfigError as error:
        raise InstanceError(error.message) from None
    return tuple(siblings.broker_ids(config, 0)[1:])


def were_forgotten(folder: Path, instance: Instance) -> bool:
    """Return whether 0.7.0 dropped ``Node.further`` during a rollback. Raises InstanceError.

    An instance that 0.7.0 created names no machines, and stays as it is. Counting its further
    brokers would lower their disk budgets, which could delete records.
    """
    first = instance.nodes[0]
    count = instance.settings.get(siblings.COUNT, "").strip()
    has_several = count.isdecimal() and int(count) > 1 and siblings.STEP in instance.settings
    return has_several and not first.further and names_machine(folder, first)


def restored(instance: Instance) -> Instance:
    """Return an instance in which every node has the further brokers of its settings."""
    further = offsets(instance.settings)

    def in_nodes(nodes: list[Node]) -> list[Node]:
        return [replace(node, further=further) for node in nodes]

    def in_size(size: Size | None) -> Size | None:
        return size and replace(size, nodes=in_nodes(size.nodes))

    def in_operation(work: PendingOperation | None) -> PendingOperation | None:
        return work and replace(work, size=in_size(work.size), before=in_size(work.before))

    return replace(
        instance,
        nodes=in_nodes(instance.nodes),
        work=in_operation(instance.work),
        planned=in_operation(instance.planned),
        failed=in_operation(instance.failed),
    )
