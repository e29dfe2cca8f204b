"""Disk usage of the brokers, and the records that the capacity policy has deleted."""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.client.admin.audit import AuditQuery, Entry, read_audit
from kavka.client.admin.configs import ConfigResource, Setting, describe_configs
from kavka.client.errors import LossNotAllowed, unwrap
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kavka.client.admin.statistics import BrokerReading, Reading
    from kavka.client.connection import ClusterClient, RequestSender

POLICY: Final = "capacity.policy"
THRESHOLD: Final = "capacity.threshold.percent"
BUDGET: Final = "capacity.budget.bytes"
TIME_BASE: Final = "time_base"
_FORECAST_SECONDS: Final = 3.0  # a broker that hangs must not hold up the change
_OWN_VALUE: Final = "DYNAMIC_BROKER_CONFIG"
_CLUSTER_VALUE: Final = "DYNAMIC_DEFAULT_BROKER_CONFIG"
_PRECEDENCE: Final = (_OWN_VALUE, _CLUSTER_VALUE, "STATIC_BROKER_CONFIG")
_DELETION: Final = "AutomaticDeletion"
_BROKER_USER: Final = "(broker)"  # user in the audit entries that the broker itself causes


class Volume(msgspec.Struct, frozen=True):
    """The usage of a log directory's disk, or of a broker's ``capacity.budget.bytes`` allowance.

    Sizes are in bytes. ``room`` is how much more can be written before the broker applies
    ``capacity.policy``, which either rejects writes or deletes old records.
    """

    name: str
    used: int
    total: int
    percent: float
    room: int  # bytes that can be added before the policy takes effect
    reserve: int  # bytes that the threshold keeps free


class BrokerCapacity(msgspec.Struct, frozen=True):
    """Disk usage of one broker. ``error`` is set if it could not be read."""

    broker: int
    policy: str | None = None
    threshold_percent: int | None = None
    budget_bytes: int | None = None  # None: no budget, the whole disk is available
    data_bytes: int | None = None
    volumes: list[Volume] = []
    error: str | None = None


class Deletion(msgspec.Struct, frozen=True):
    """Records that a broker deleted before their retention expired, to free disk space.

    Brokers do this only with ``capacity.policy=time_base``.
    """

    time_ms: int
    broker: int
    topic: str
    partition: int
    first_offset: int
    last_offset: int
    bytes: int


async def describe_capacity(
    cluster: "ClusterClient", readings: "Mapping[int, BrokerReading | None]"
) -> list[BrokerCapacity]:
    """Return each broker's disk usage, based on its latest metrics reading."""
    alive = [str(node) for node, reading in readings.items() if reading is not None]
    names = [POLICY, THRESHOLD, BUDGET]
    found = await describe_configs(cluster, ConfigResource.BROKER, alive, only=names)
    rows = []
    for node, reading in readings.items():
        settings = found.get(str(node))
        if reading is None or settings is None:
            rows.append(BrokerCapacity(node, error=tr("The broker is not responding")))
            continue
        if isinstance(settings, KafkaError):
            rows.append(BrokerCapacity(node, error=str(settings)))
            continue
        values = {each.name: each.value or "" for each in settings}
        threshold, budget = int(values[THRESHOLD]), int(values[BUDGET])
        data = sum(each.size for each in reading.partitions.values())
        volumes = [
            _volume(disk.path, disk.total - disk.free, disk.total, threshold)
            for disk in reading.machine.disks
            if disk.total > 0 and disk.free >= 0
        ]
        if budget:
            allowed = _volume(BUDGET, data + reading.truncated_bytes, budget, threshold)
            # The storage budget can exceed the disks' size, so cap its room at the disks' room.
            room = (
                min(allowed.room, sum(each.room for each in volumes)) if volumes else allowed.room
            )
            volumes.append(msgspec.structs.replace(allowed, room=room))
        rows.append(BrokerCapacity(node, values[POLICY], threshold, budget or None, data, volumes))
    return rows


async def time_base_warning(cluster: "RequestSender", brokers: "Iterable[int]") -> str | None:
    """Return a warning if ``time_base`` would delete records far beyond the oldest tenth.

    Call this before setting the policy, which deletes at once on a full disk.
    """
    reaches = await _excessive_reaches(cluster, brokers)
    return _reach_warning(reaches) if reaches else None


async def require_no_loss(
    cluster: "ClusterClient",
    broker: str,
    configs: "Mapping[str, str | None]",
    forecasts: "RequestSender | None" = None,
) -> None:
    """Raise LossNotAllowed if new settings switch a broker with large segments to ``time_base``.

    ``broker`` is an id, or empty for the cluster-wide default. None in ``configs`` removes a value.
    ``forecasts`` is for a caller whose user may lack DESCRIBE on the cluster. Raises KafkaError.
    """
    if POLICY not in configs:
        return
    policy = configs[POLICY]
    if policy is not None and policy.strip() != TIME_BASE:
        return
    affected = [each for each in await cluster.brokers() if broker in ("", str(each))]
    reaches = await _excessive_reaches(forecasts or cluster, affected)
    found = await describe_configs(cluster, ConfigResource.BROKER, map(str, reaches), only=[POLICY])
    source = _OWN_VALUE if broker else _CLUSTER_VALUE
    switching = {
        node: reach
        for node, reach in reaches.items()
        if _switches_to_time_base(unwrap(found, str(node))[0], source, policy)
    }
    if switching:
        raise LossNotAllowed(
            tr(
                "%(warning)s. Nothing was changed, because this loss was not accepted",
                warning=_reach_warning(switching),
            )
        )


def _switches_to_time_base(current: Setting, source: str, policy: str | None) -> bool:
    """Return whether a broker changes to ``time_base`` once ``source`` has the value ``policy``."""
    values = {each.source: each.value for each in current.synonyms} | {source: policy}
    coming = next(filter(None, map(values.get, _PRECEDENCE)), "")
    return coming.strip() == TIME_BASE and current.value != TIME_BASE


async def _excessive_reaches(cluster: "RequestSender", brokers: "Iterable[int]") -> dict[int, int]:
    """Return how far, in percent, ``time_base`` would reach on brokers where that is too far."""
    request = DescribeHealthRequest(skip_disks=True, with_reach=True)
    reaches: dict[int, int] = {}

    async def read(broker: int) -> None:
        with suppress(KafkaError, BrokerUnavailable, TimeoutError):
            async with asyncio.timeout(_FORECAST_SECONDS):
                response = await cluster.send(request, DescribeHealthResponse, broker)
            if response.excessive_reach:
                reaches[broker] = response.excessive_reach

    await asyncio.gather(*map(read, brokers))
    return reaches


def _reach_warning(reaches: "Mapping[int, int]") -> str:
    return tr(
        "The segments on broker %(brokers)s are large, so capacity.policy=time_base starts with "
        "records from among the oldest %(percent)s %% instead of the oldest tenth, and can empty "
        "whole partitions",
        brokers=", ".join(map(str, sorted(reaches))),
        percent=max(reaches.values()),
    )


def rejecting_brokers(reading: "Reading") -> set[int]:
    """Return the brokers that reject produced records at the capacity threshold."""
    return {
        node
        for node, each in reading.brokers.items()
        if each is not None and each.report is not None and each.report.capacity_rejections
    }


def _volume(name: str, used: int, total: int, threshold: int) -> Volume:
    limit = total * threshold // 100
    return Volume(name, used, total, 100 * used / total, max(limit - used, 0), total - limit)


async def automatic_deletions(
    brokers: "RequestSender", ids: list[int], limit: int
) -> tuple[list[Deletion], dict[int, str]]:
    """Return the latest deletions of records that brokers made to free disk space.

    The deletions are read from the brokers' audit logs. The second result holds an error message
    for each broker whose log could not be read.
    """
    entries, missing = await read_audit(brokers, ids, AuditQuery(contains=_DELETION, limit=limit))
    own = (each for each in entries if each.action == _DELETION and each.user == _BROKER_USER)
    return [_deletion(each) for each in own][:limit], missing


def _deletion(entry: Entry) -> Deletion:
    details = entry.details
    return Deletion(
        time_ms=entry.time_ms,
        broker=entry.broker,
        topic=entry.resource.removeprefix("Topic:"),
        partition=int(details["partition"]),
        first_offset=int(details["first_offset"]),
        last_offset=int(details["last_offset"]),
        bytes=int(details["bytes"]),
    )
