"""``brokers.per.machine`` in an instance, where each node stands for a machine."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kavka.config import siblings
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.management.instances.errors import InstanceError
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
