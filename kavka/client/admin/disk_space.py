"""The check that a reassignment fits on the brokers' disks, and its results for users."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

import msgspec

from kavka.client.connection import ClusterClient
from kavka.placement.disk_layout import Disk
from kavka.placement.move_planner import Forecast
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30007_describe_health import (
    CapacityReport,
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.runtime.texts import byte_size, join, tr
from kavka.wire_client import BrokerUnavailable


class NoRoom(KafkaError):
    """A reassignment would take a disk past its capacity threshold."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.POLICY_VIOLATION, message)


class DiskForecast(msgspec.Struct, frozen=True):
    """The predicted usage of a volume or of a broker's ``capacity.budget.bytes``, in bytes."""

    name: str
    brokers: list[int]
    total: int
    threshold: int
    now: int
    peak: int
    after: int


async def capacity_reports(
    cluster: ClusterClient, brokers: Iterable[int], *, remove_deleted: bool = False
) -> dict[int, CapacityReport]:
    """Return the reports of the brokers that give one. Kafka's do not."""
    request = DescribeHealthRequest(
        skip_disks=True, with_capacity=True, remove_deleted=remove_deleted
    )
    reports = {}

    async def read(broker: int) -> None:
        with suppress(KafkaError, BrokerUnavailable):
            response = await cluster.send(request, DescribeHealthResponse, broker)
            if response.capacity is not None:
                reports[broker] = response.capacity

    await asyncio.gather(*map(read, brokers))
    return reports


def describe_disks(forecast: Forecast) -> list[DiskForecast]:
    """Return the usage of each disk now, at its peak and after the moves."""
    return [
        DiskForecast(
            each.name, each.brokers, each.total, each.limit, each.now, each.peak, each.after
        )
        for each in forecast.disks
    ]


def describe_shortage(forecast: Forecast) -> str | None:
    """Return the reason to refuse a plan, or None if it fits."""
    if not forecast.overfilled:
        return None
    disks = join(
        tr(
            "%(disk)s would go from %(now)s to %(peak)s, and its threshold is %(limit)s",
            disk=_name(each),
            now=byte_size(each.now),
            peak=byte_size(each.limit + each.excess),
            limit=byte_size(each.limit),
        )
        for each in forecast.overfilled
    )
    return tr("The moves need more disk space: %(disks)s", disks=disks)


def describe_risks(forecast: Forecast) -> list[str]:
    """Return the warnings about a plan that do not stop it."""
    warnings: list[str] = [
        tr(
            "%(disk)s is at its threshold, so capacity.policy=time_base will delete about "
            "%(size)s of its oldest records",
            disk=_name(each),
            size=byte_size(each.trimmed),
        )
        for each in forecast.disks
        if each.excess and not each.is_overfilled
    ]
    if forecast.unknown:
        warnings.append(
            tr(
                "It is unknown whether these brokers have enough free space for the moves: "
                "%(brokers)s",
                brokers=_ids(forecast.unknown),
            )
        )
    return warnings


def _name(disk: Disk) -> str:
    return tr("%(name)s (broker %(brokers)s)", name=disk.name, brokers=_ids(disk.brokers))


def _ids(brokers: Iterable[int]) -> str:
    return ", ".join(map(str, brokers))
