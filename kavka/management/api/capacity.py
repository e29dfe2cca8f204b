"""``/capacity`` and ``/sizing``: disk usage, its forecast, and the disk size calculator."""

import time
from collections.abc import Iterable
from typing import Final

import msgspec

from kavka.client.admin.capacity import (
    BrokerCapacity,
    Deletion,
    automatic_deletions,
    describe_capacity,
    rejecting_brokers,
    time_base_warning,
)
from kavka.client.admin.sizing import Size, StorageRequirement, size_of
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get
from kavka.management.metrics.forecast import DAY, LOOKBACK, seconds_until_limit
from kavka.management.problems import Problem

_DELETIONS_SHOWN: Final = 50


class Capacity(msgspec.Struct):
    """Disk usage of the brokers.

    ``full_ms`` is the projected time at which each broker's disk usage reaches the capacity
    threshold, or the current time if it has. A broker is omitted if that is more than a year away.
    ``time_base_warning`` is present if that policy would delete far beyond the oldest tenth.
    """

    brokers: list[BrokerCapacity]
    full_ms: dict[int, int]
    deletions: list[Deletion]
    missing: dict[int, str]
    time_base_warning: str | msgspec.UnsetType = msgspec.UNSET


@get("/capacity")
async def capacity(call: Call) -> Capacity:
    """Get each broker's disk usage and the records deleted by ``capacity.policy``.

    To change the policy or threshold, start a task at ``/tasks``.
    """
    await require_role(call, "viewer")
    readings = (await call.sample()).reading.brokers
    brokers = await describe_capacity(call.cluster, readings)
    forecast = await seconds_until_full(call, brokers)
    full = {broker: int((time.time() + seconds) * 1000) for broker, seconds in forecast.items()}
    ids = [node for node, reading in readings.items() if reading is not None]
    deletions, missing = await automatic_deletions(call.app.brokers, ids, _DELETIONS_SHOWN)
    warning = await time_base_warning(call.app.brokers, set(ids) - missing.keys())
    return Capacity(brokers, full, deletions, missing, warning or msgspec.UNSET)


async def seconds_until_full(call: Call, brokers: Iterable[BrokerCapacity]) -> dict[int, float]:
    """Estimate the seconds until each broker reaches its capacity threshold at the recent trend.

    The result is 0 for a broker that has reached it, and omits brokers that will not soon.
    """
    # A broker keeps rejecting records until its usage is somewhat below the threshold.
    rejecting = rejecting_brokers((await call.sample()).reading)
    found = {}
    for each in brokers:
        if each.broker in rejecting or any(not volume.room for volume in each.volumes):
            found[each.broker] = 0.0
        elif each.threshold_percent is not None and (
            seconds := await _projection(call, each.broker, each.threshold_percent)
        ):
            found[each.broker] = seconds
    return found


async def _projection(call: Call, broker: int, percent: float) -> float | None:
    now = int(time.time())
    series = "broker_disk_usage", (str(broker),)
    _, last_day = await call.app.metrics.points(*series, now - DAY, now)
    _, hours = await call.app.metrics.points(*series, now - LOOKBACK, now)
    return seconds_until_limit(last_day, hours, percent)


@get("/sizing")
async def sizing(call: Call, query: StorageRequirement) -> Size:
    """Estimate the disk space for a data volume, including replicas and reserved space."""
    try:
        return size_of(query)
    except ValueError as error:
        raise Problem(400, "INVALID_REQUEST", str(error), "gb") from None
