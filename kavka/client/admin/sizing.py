"""Sizing: the disk space and the brokers per machine that a message volume requires."""

from math import ceil
from typing import Annotated, Final, cast

import msgspec

from kavka.config.flavours import FLAVOURS
from kavka.config.options import BROKER_OPTIONS
from kavka.config.siblings import COUNT_MAX
from kavka.runtime.texts import tr

RESERVE_GB: Final = 33
"""Space reserved on each broker for application logs, ZooKeeper and files pending deletion."""
_USABLE: Final = 0.95  # fraction of a disk that remains after formatting
# Fraction of the usable space at which capacity.policy takes effect.
_THRESHOLD: Final = cast(int, BROKER_OPTIONS["capacity.threshold.percent"].default) / 100
_OVERSTAY: Final = 1.1  # retention deletes whole segments, each of which spans a tenth of it
_DAY_SECONDS: Final = 86_400
_MB_PER_GB: Final = 1_000
# docs/reference/sizing.md has the measurements behind these.
_CORES_PER_MB_AND_COPY: Final = 0.037 / 4  # three replicas and one consumer group
_IDLE_CORES: Final = 0.006  # of each broker
_IDLE_CORES_PER_PEER: Final = 0.0011
_BUSY: Final = 0.7  # the rest of a broker's core is its reserve

Positive = Annotated[float, msgspec.Meta(gt=0, le=1e9)]


class StorageRequirement(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Data to retain: either ``gb``, or ``days`` of traffic at ``mb_per_second``.

    Sizes are as producers send them, before replication. The estimate adds a tenth to ``days``.
    """

    gb: Positive | None = None
    mb_per_second: Positive | None = None
    days: Positive = 3.0
    replicas: Annotated[int, msgspec.Meta(ge=1, le=100)] = 3
    brokers: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 3


class Size(msgspec.Struct, frozen=True):
    """Required disk space in GB (10^9 bytes), before the disk is formatted.

    ``flavour`` is the smallest instance size with enough storage and bandwidth, or null if none is
    large enough. ``brokers_per_machine`` takes each of the given brokers for a machine. It is null
    without a rate, or if the rate needs more machines.
    """

    messages: float
    replicas: float
    reserve: float
    disk: int
    disk_of_each_broker: int
    flavour: str | None
    brokers_per_machine: int | None = None


class Space(msgspec.Struct, frozen=True):
    """Space available for records: ``usable`` = ``total`` - ``reserved`` - ``formatting_loss``."""

    total: int
    reserved: int
    formatting_loss: float
    usable: float


def space_of(disk: int, brokers: int) -> Space:
    """Divide the total disk space of all brokers into reserved, lost and usable space.

    Lost space is the overhead of formatting the disks. The result has the same unit as ``disk``,
    normally GB. Each broker reserves RESERVE_GB of that unit, without conversion: if ``disk`` is in
    MB, the reserve is that many MB.
    """
    reserved = RESERVE_GB * brokers
    loss = round(disk * (1 - _USABLE), 2)
    return Space(disk, reserved, loss, max(0.0, round(disk - reserved - loss, 2)))


def size_of(need: StorageRequirement) -> Size:
    """Return the required disk space. Raises ValueError if no data volume is given."""
    messages = need.gb
    if messages is None:
        if need.mb_per_second is None:
            raise ValueError(
                tr(
                    'Specify the amount of data, either as a size ("gb") or as a rate and duration '
                    '("mb_per_second" and "days")'
                )
            )
        messages = need.mb_per_second * need.days * _DAY_SECONDS * _OVERSTAY / _MB_PER_GB
    replicas = messages * need.replicas
    reserve = float(RESERVE_GB * need.brokers)
    disk = ceil((replicas / _THRESHOLD + reserve) / _USABLE)
    traffic = need.mb_per_second or 0.0
    fitting = (
        name
        for name, flavour in FLAVOURS.items()
        if disk <= flavour.storage_gb[-1] and traffic <= flavour.business_flow
    )
    per_machine = _brokers_per_machine(traffic, need.replicas, need.brokers) if traffic else None
    each = ceil(disk / need.brokers)
    return Size(messages, replicas, reserve, disk, each, next(fitting, None), per_machine)


def _brokers_per_machine(mb_per_second: float, replicas: int, machines: int) -> int | None:
    """Return the fewest brokers per machine that carry full batches to one consumer group."""
    cores = mb_per_second * (replicas + 1) * _CORES_PER_MB_AND_COPY
    for count in range(1, COUNT_MAX + 1):
        brokers = count * machines
        if brokers * (1 - _IDLE_CORES - _IDLE_CORES_PER_PEER * brokers) * _BUSY >= cores:
            return count
    return None
