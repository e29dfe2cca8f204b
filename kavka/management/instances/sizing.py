"""Validation of instance sizes and scaling requests."""

from typing import Final

from msgspec.structs import replace

from kavka.client.admin.sizing import space_of
from kavka.config.flavours import FLAVOURS
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.instance import Instance, Size, Unit
from kavka.runtime.texts import tr

_EXTENSIONS_MAX: Final = 20
_STRICT: Final = "strict"


def storage_of(flavour: str, requested: int | None, unit: Unit, profile: str) -> int:
    """Return the storage size of a new instance: ``requested``, or else the smallest size allowed.

    Raises InstanceError if the size is outside the range of the instance's flavour (size class).
    """
    known = FLAVOURS.get(flavour)
    if known is None:
        return requested or 0
    if profile == _STRICT and unit != "GB":
        raise InstanceError(tr("The strict profile requires storage in GB"))
    storage = known.storage_gb.start if requested is None else requested
    if storage not in known.storage_gb:
        least, most = known.storage_gb.start, known.storage_gb.stop - 1
        raise InstanceError(
            tr(
                "Flavour %(flavour)s supports %(minimum)s to %(maximum)s %(unit)s of storage, not "
                "%(storage)s",
                flavour=flavour,
                minimum=least,
                maximum=most,
                unit=unit,
                storage=storage,
            )
        )
    return storage


def require_usable(storage: int, unit: Unit, brokers: int) -> None:
    """Raise InstanceError if the space that the brokers reserve leaves no storage for records."""
    space = space_of(storage, brokers)
    if storage and not space.usable:
        raise InstanceError(
            tr(
                "%(storage)s %(unit)s of storage leaves no space for records: the brokers reserve "
                "%(reserved)s %(unit)s",
                storage=storage,
                unit=unit,
                reserved=space.reserved,
            )
        )


def scaled_size(
    current: Instance, flavour: str | None, storage: int | None, brokers: int | None
) -> tuple[Size, int]:
    """Return an instance's size after scaling, and the number of brokers that the instance needs.

    The returned ``Size`` does not list the new brokers yet. Exactly one of ``flavour``, ``storage``
    and ``brokers`` must be given, and must be larger than the current value. Otherwise
    InstanceError is raised.
    """
    match flavour, storage, brokers:
        case str(), None, None:
            return _with_flavour(current, flavour)
        case None, int(), None:
            return _with_storage(current, storage), len(current.nodes)
        case None, None, int():
            return _with_brokers(current, brokers), brokers
    raise InstanceError(
        tr("Change only one of these at a time: flavour, storage size or broker count")
    )


def _with_brokers(current: Instance, brokers: int) -> Size:
    if brokers <= len(current.nodes):
        raise InstanceError(
            tr(
                "%(name)s has %(count)s brokers, and the broker count can only increase",
                name=current.name,
                count=len(current.nodes),
            )
        )
    return replace(current.size, storage=current.storage * brokers // len(current.nodes))


def _with_storage(current: Instance, storage: int) -> Size:
    if storage <= current.storage:
        raise InstanceError(
            tr(
                "%(name)s has %(storage)s %(unit)s of storage, which can only increase",
                name=current.name,
                storage=current.storage,
                unit=current.unit,
            )
        )
    if current.extended >= _EXTENSIONS_MAX:
        raise InstanceError(
            tr(
                "The storage of %(name)s has already been expanded %(count)s times, which is the "
                "limit",
                name=current.name,
                count=current.extended,
            )
        )
    known = FLAVOURS.get(current.flavour)
    most = float("inf") if known is None else known.storage_gb.stop - 1
    if storage > most:
        raise InstanceError(
            tr(
                "Flavour %(flavour)s supports at most %(maximum)s %(unit)s of storage",
                flavour=current.flavour,
                maximum=most,
                unit=current.unit,
            )
        )
    return replace(current.size, storage=storage)


def _with_flavour(current: Instance, flavour: str) -> tuple[Size, int]:
    """Return an instance's size and broker count after a move to a larger flavour (size class).

    A larger flavour may call for more brokers. A standalone broker nevertheless stays standalone,
    because turning it into a cluster would interrupt clients.
    """
    known, requested = FLAVOURS.get(current.flavour), FLAVOURS.get(flavour)
    if requested is None:
        raise InstanceError(
            tr(
                "Unknown flavour %(flavour)s. Expected one of %(choices)s",
                flavour=flavour,
                choices=", ".join(FLAVOURS),
            )
        )
    if known is None:
        raise InstanceError(
            tr(
                "Cannot change the flavour of %(name)s: the instance has no flavour and therefore "
                "no limits",
                name=current.name,
            )
        )
    if requested.bandwidth <= known.bandwidth:
        raise InstanceError(
            tr(
                "%(name)s has flavour %(flavour)s and can only move to a larger one",
                name=current.name,
                flavour=current.flavour,
            )
        )
    brokers = 1 if current.zookeeper is None else max(requested.brokers, len(current.nodes))
    return Size(
        requested.name, current.storage * brokers // len(current.nodes), current.nodes
    ), brokers
