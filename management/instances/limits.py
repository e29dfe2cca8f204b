"""The flavour and the storage budget of an instance that is scaled.

Both follow the instance's size, unless the user has set another value. Scaling never lowers such a
value, because a smaller budget makes brokers reject or delete records.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Final

from kavka.management.instances.instance import BYTES, Instance, Size

_FLAVOUR: Final = "instance.flavour"
_BUDGET: Final = "capacity.budget.bytes"
_UNLIMITED: Final = {_FLAVOUR: "none", _BUDGET: "0"}


def limit_settings(instance: Instance, size: Size) -> dict[str, str]:
    """Return the broker settings that enforce the flavour and the storage of ``size``."""
    budget = 0  # unlimited
    if size.space is not None:
        brokers = sum(1 + len(node.further) for node in size.nodes)
        budget = max(1, round(size.space.usable * BYTES[instance.unit]) // brokers)
    return {_FLAVOUR: size.flavour, _BUDGET: str(budget)}


def raised_limits(
    instance: Instance, before: Size, size: Size, brokers: Sequence[Mapping[str, str]]
) -> dict[str, str]:
    """Return the cluster's limits after scaling. ``brokers`` has each earlier broker's settings."""
    original, limits = limit_settings(instance, before), limit_settings(instance, size)
    is_requested = {
        _FLAVOUR: size.flavour != before.flavour,
        _BUDGET: size.storage != before.storage and len(size.nodes) == len(before.nodes),
    }
    for name, unlimited in _UNLIMITED.items():
        present = [each.get(name, unlimited).strip() for each in brokers]
        candidates = [limits[name] if each == original[name] else each for each in present]
        if is_requested[name]:
            candidates.append(limits[name])
        limits[name] = max(candidates, key=_magnitude)
    return limits


def restored_limits(
    instance: Instance, before: Size, size: Size, defaults: Mapping[str, str]
) -> dict[str, str]:
    """Return the earlier value of each of the cluster's ``defaults`` that a failed scaling set."""
    original, scaled = limit_settings(instance, before), limit_settings(instance, size)
    return {name: original[name] for name in scaled if defaults.get(name) == scaled[name]}


def _magnitude(limit: str) -> float:
    """Return a limit as a number. A flavour's name is its bandwidth."""
    try:
        return int(limit) or math.inf
    except ValueError:  # "none", or an invalid value that the brokers then refuse by name
        return math.inf
