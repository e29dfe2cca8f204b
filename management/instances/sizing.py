"""What sizes instances may have, and how they may grow."""

from typing import Final

from msgspec.structs import replace

from kavka.config.flavours import FLAVOURS
from kavka.management.cluster.sizing import space_of
from kavka.management.instances.failures import InstanceError
from kavka.management.instances.instance import Instance, Size, Unit

_EXTENSIONS_MAX: Final = 20
_STRICT: Final = "strict"


def storage_of(flavour: str, wanted: int | None, unit: Unit, profile: str) -> int:
    """The storage of a new instance. Raises InstanceError for one that its flavour cannot have."""
    known = FLAVOURS.get(flavour)
    if known is None:
        return wanted or 0
    if profile == _STRICT and unit != "GB":
        raise InstanceError("The strict profile has its storage in GB")
    storage = known.storage_gb.start if wanted is None else wanted
    if storage not in known.storage_gb:
        least, most = known.storage_gb.start, known.storage_gb.stop - 1
        raise InstanceError(
            f"Flavour {flavour} has {least} to {most} {unit} of storage, not {storage}"
        )
    return storage


def require_usable(storage: int, unit: Unit, brokers: int) -> None:
    """Raise InstanceError for storage that has no room for records."""
    space = space_of(storage, brokers)
    if storage and not space.usable:
        raise InstanceError(
            f"{storage} {unit} of storage leave nothing for records: the brokers reserve "
            f"{space.reserved} {unit}"
        )


def larger(
    now: Instance, flavour: str | None, storage: int | None, brokers: int | None
) -> tuple[Size, int]:
    """The size that is asked for, with the brokers that there are, and how many there shall be.
    Raises InstanceError unless it is larger in one way."""
    match flavour, storage, brokers:
        case str(), None, None:
            return _with_flavour(now, flavour)
        case None, int(), None:
            return _with_storage(now, storage), len(now.nodes)
        case None, None, int():
            return _with_brokers(now, brokers), brokers
    raise InstanceError(
        "An instance grows by its flavour, its storage or its brokers, one at a time"
    )


def _with_brokers(now: Instance, brokers: int) -> Size:
    if brokers <= len(now.nodes):
        raise InstanceError(f"{now.name} has {len(now.nodes)} brokers: there can only be more")
    return replace(now.size, storage=now.storage * brokers // len(now.nodes))


def _with_storage(now: Instance, storage: int) -> Size:
    if storage <= now.storage:
        raise InstanceError(
            f"{now.name} has {now.storage} {now.unit} of storage, which can only grow"
        )
    if now.extended >= _EXTENSIONS_MAX:
        raise InstanceError(f"The storage of {now.name} has grown {now.extended} times: no more")
    known = FLAVOURS.get(now.flavour)
    most = float("inf") if known is None else known.storage_gb.stop - 1
    if storage > most:
        raise InstanceError(f"Flavour {now.flavour} has at most {most} {now.unit} of storage")
    return replace(now.size, storage=storage)


def _with_flavour(now: Instance, flavour: str) -> tuple[Size, int]:
    """One broker stays alone until others are asked for: clients would notice."""
    known, wanted = FLAVOURS.get(now.flavour), FLAVOURS.get(flavour)
    if wanted is None:
        raise InstanceError(f"There is no flavour {flavour}: choose one of {', '.join(FLAVOURS)}")
    if known is None:
        raise InstanceError(f"{now.name} has no flavour, so nothing limits it")
    if wanted.bandwidth <= known.bandwidth:
        raise InstanceError(f"{now.name} has flavour {now.flavour}, which can only grow")
    brokers = 1 if now.zookeeper is None else max(wanted.brokers, len(now.nodes))
    return Size(wanted.name, now.storage * brokers // len(now.nodes), now.nodes), brokers
