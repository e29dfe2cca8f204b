"""Diagnoses a broker's load from the difference between two readings of its counters."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from kavka.client.diagnostics import damage
from kavka.client.diagnostics.checks import (
    SLOW_DISK_ADVICE,
    CheckResult,
    format_list,
    format_number,
)
from kavka.config.listeners import MANAGEMENT
from kavka.protocol.keys import api_name
from kavka.protocol.messages.k30000_describe_statistics import (
    ApiStatistics,
    ListenerStatistics,
)
from kavka.protocol.messages.k30001_describe_connections import (
    ConnectionDescription,
    DescribeConnectionsRequest,
    DescribeConnectionsResponse,
)
from kavka.protocol.records.walker import WalkState
from kavka.runtime.texts import join, tr

if TYPE_CHECKING:
    from kavka.client.admin.statistics import BrokerReading
    from kavka.client.connection import RequestSender

SECONDS: Final = 3.0  # between the two readings

QUESTIONS: Final = (
    tr("Does the host have enough CPU and memory?"),
    tr("Are the disks keeping up?"),
    tr("Which requests is the broker handling?"),
    tr("Which topics have the most traffic?"),
    tr("Which clients are connected?"),
    tr("Are clients being throttled or rejected?"),
    tr("How are produced records checked?"),
)
(_MACHINE, _DISKS, _REQUESTS, _TOPICS, _CLIENTS, _REFUSED, _RECORDS) = QUESTIONS
_WALK_STATES: Final[dict[int, str]] = {
    WalkState.INTERPRETED: tr("By interpreted code. With the `fast` extra, it needs less CPU"),
    WalkState.WAITING: tr("By interpreted code, which the broker compiles once it is busy"),
    WalkState.COMPILED: tr("By compiled code"),
    WalkState.FAILED: tr("By interpreted code. The broker's log says why compiling it failed"),
}
_BUSY_PERCENT: Final = 85
_WORKING_PERCENT: Final = 20  # of one core; a broker that uses less is nearly idle
_MEMORY_PERCENT: Final = 90
_SLOW_MS: Final = 50  # average latency of a disk read or write
_MB: Final = 1_000_000
_CONNECTIONS_SEEN: Final = 2_000


async def diagnose_broker(
    sender: "RequestSender", broker: int, *, seconds: float = SECONDS
) -> list[CheckResult]:
    """Measure a broker's load for ``seconds``, and return the result of each check.

    The checks cover CPU, memory, disks, requests, topics and clients. Raises BrokerUnavailable and
    KafkaError.
    """
    from kavka.client.admin.statistics import read_broker, read_report

    before = await read_broker(sender, broker)
    await asyncio.sleep(seconds)
    now = await read_broker(sender, broker)
    now = now._replace(report=await read_report(sender, broker))
    return list(explain(before, now, await _connections(sender, broker)))


async def _connections(sender: "RequestSender", broker: int) -> list[ConnectionDescription]:
    found: list[ConnectionDescription] = []
    more = True
    while more and len(found) < _CONNECTIONS_SEEN:
        request = DescribeConnectionsRequest(after=found[-1].number if found else 0)
        response = await sender.send(request, DescribeConnectionsResponse, broker)
        found += response.connections
        more = response.more
    return [each for each in found if each.listener != MANAGEMENT]  # omit the console


def explain(
    before: "BrokerReading", now: "BrokerReading", connections: list[ConnectionDescription]
) -> Iterator[CheckResult]:
    """Compare two readings of a broker's counters, and yield the result of each load check."""
    seconds = (now.clock_us - before.clock_us) / 1_000_000
    yield _check_machine(before, now)
    yield _check_disks(before, now)
    if now.report is not None and now.report.damaged_partitions:
        places = format_list(now.report.damaged_places) or tr("Yes")
        yield CheckResult(damage.QUESTION, False, places, damage.ADVICE)
    yield _check_requests(before, now, seconds)
    yield _check_topics(before, now, seconds)
    clients = Counter(f"{e.client_id}@{e.host}" for e in connections)
    waiting = sum(each.in_flight for each in connections)
    most = format_list(f"{name} ({count})" for name, count in clients.most_common(3))
    text = tr(
        "%(connections)s connections, %(requests)s requests in flight",
        connections=now.counted.connections,
        requests=waiting,
    )
    yield CheckResult(
        _CLIENTS,
        True,
        tr("%(summary)s; top clients: %(clients)s", summary=text, clients=most) if most else text,
    )
    yield _check_rejections(before, now, seconds)
    if checking := _WALK_STATES.get(now.counted.walk_state):  # older brokers do not say
        yield CheckResult(_RECORDS, True, checking)


def _check_machine(before: "BrokerReading", now: "BrokerReading") -> CheckResult:
    machine = now.machine
    whole = machine.cpu_total_us - before.machine.cpu_total_us
    percent = 100 * (machine.cpu_us - before.machine.cpu_us) / whole if whole > 0 else None
    details = []
    if percent is not None:
        details.append(
            tr(
                "CPU usage %(percent)s%% of %(cores)s cores",
                percent=f"{percent:.0f}",
                cores=f"{now.host_cores:g}",
            )
        )
    own = now.event_loop_usage(before)
    if own is not None:
        details.append(tr("the broker uses %(percent)s%% of one core", percent=f"{own:.0f}"))
    if machine.load >= 0:
        details.append(tr("load average %(load)s", load=f"{machine.load:.1f}"))
    full = False
    if machine.memory_total > 0:
        memory = 100 * machine.memory_used / machine.memory_total
        full = memory >= _MEMORY_PERCENT
        details.append(
            tr(
                "memory usage %(percent)s%% (the broker uses %(mb)s MB)",
                percent=f"{memory:.0f}",
                mb=machine.resident // _MB,
            )
        )
    if not details:
        return CheckResult(_MACHINE, None, tr("The operating system does not report these metrics"))
    busy = percent is not None and percent >= _BUSY_PERCENT
    usable_cores = machine.cores if 0 < machine.cores < 1 else 1  # under a container's CPU limit
    is_working = own is not None and own >= _WORKING_PERCENT * usable_cores
    good: bool | None = True
    advice = None
    if busy and is_working:
        good = False
        advice = tr(
            "Check with `top` whether the broker is the cause. If so, reassign partitions to "
            "other brokers"
        )
    elif full:
        good = False
        advice = tr(
            "Check for other processes on the host. The broker needs free memory for the page cache"
        )
    elif busy:
        good = None  # the counters do not show whether the broker had to wait for a core
        advice = tr("The host is busy. If clients are slow, check with `top` what uses its CPU")
    return CheckResult(_MACHINE, good, join(details), advice)


def _check_disks(before: "BrokerReading", now: "BrokerReading") -> CheckResult:
    if now.report is not None and now.report.slow_directories:
        # The device's counters miss network file systems, and writes that never complete.
        paths = format_list(now.report.slow_directories)
        text = tr("Writes are slow or stalled in %(paths)s", paths=paths)
        return CheckResult(_DISKS, False, text, SLOW_DISK_ADVICE)
    previous = {each.path: each for each in before.machine.disks}
    details, slow = [], False
    for disk in now.machine.disks:
        earlier = previous.get(disk.path)
        if earlier is None or disk.reads < 0 or earlier.reads < 0:
            continue
        read, written = disk.reads - earlier.reads, disk.writes - earlier.writes
        if read > 0:
            ms = (disk.read_us - earlier.read_us) / read / 1_000
            slow = slow or ms >= _SLOW_MS
            details.append(
                tr(
                    "%(path)s: %(count)s reads, %(ms)s ms each",
                    path=disk.path,
                    count=read,
                    ms=f"{ms:.1f}",
                )
            )
        if written > 0:
            ms = (disk.write_us - earlier.write_us) / written / 1_000
            slow = slow or ms >= _SLOW_MS
            details.append(
                tr(
                    "%(path)s: %(count)s writes, %(ms)s ms each",
                    path=disk.path,
                    count=written,
                    ms=f"{ms:.1f}",
                )
            )
    if all(disk.reads < 0 for disk in now.machine.disks):
        return CheckResult(_DISKS, None, tr("The operating system does not report these metrics"))
    if not details:
        return CheckResult(_DISKS, True, tr("No disk activity"))
    return CheckResult(_DISKS, not slow, join(details), SLOW_DISK_ADVICE if slow else None)


def _check_requests(before: "BrokerReading", now: "BrokerReading", seconds: float) -> CheckResult:
    previous = {each.key: each for each in before.counted.apis}
    rows = []
    errors = requests = 0
    for each in now.counted.apis:
        earlier = previous.get(each.key, ApiStatistics(key=each.key))
        count, time = each.count - earlier.count, each.time_us - earlier.time_us
        requests += count
        errors += each.errors - earlier.errors
        if count > 0:
            rows.append(
                (time, f"{api_name(each.key)} {format_number(count / seconds)}/s", time / count)
            )
    rows.sort(reverse=True)
    if not rows:
        return CheckResult(_REQUESTS, True, tr("None"))
    details = format_list(
        tr("%(api)s (mean latency %(ms)s ms)", api=name, ms=f"{mean / 1000:.1f}")
        for _, name, mean in rows
    )
    many = errors * 10 > requests
    clauses = [tr("%(requests)s (latency includes waiting)", requests=details)]
    if errors:
        clauses.append(tr("%(errors)s of %(total)s requests failed", errors=errors, total=requests))
    return CheckResult(
        _REQUESTS,
        not many,
        join(clauses),
        tr("Check the client logs, and the audit log for denied requests") if many else None,
    )


def _check_topics(before: "BrokerReading", now: "BrokerReading", seconds: float) -> CheckResult:
    traffic: Counter[str] = Counter()
    copied = 0
    for tp, each in now.partitions.items():
        earlier = before.partitions.get(tp)
        if earlier is None or each.bytes_in < earlier.bytes_in:
            continue
        moved = each.bytes_in - earlier.bytes_in + each.bytes_out - earlier.bytes_out
        traffic[tp[0]] += moved
        copied += each.replicated_in - earlier.replicated_in
        copied += each.replicated_out - earlier.replicated_out
    most = [
        f"{topic} {count / seconds / _MB:.1f} MB/s"
        for topic, count in traffic.most_common()
        if count
    ]
    text = format_list(most) if most else tr("None")
    if copied > 0:
        rate = f"{copied / seconds / _MB:.1f}"
        text = join((text, tr("replication traffic %(rate)s MB/s", rate=rate)))
    return CheckResult(_TOPICS, True, text)


def _check_rejections(before: "BrokerReading", now: "BrokerReading", seconds: float) -> CheckResult:
    previous = {each.name: each for each in before.counted.listeners}
    details = []
    for each in now.counted.listeners:
        earlier = previous.get(each.name, ListenerStatistics())
        for events, count in (
            (tr("throttled requests"), each.throttled - earlier.throttled),
            (tr("rejected connections"), each.refused - earlier.refused),
            (tr("failed authentications"), each.failed_logins - earlier.failed_logins),
        ):
            if count > 0:
                rate = format_number(count / seconds)
                details.append(
                    tr(
                        "%(listener)s: %(rate)s %(events)s per second",
                        listener=each.name,
                        rate=rate,
                        events=events,
                    )
                )
    if not details:
        return CheckResult(_REFUSED, True, tr("No"))
    return CheckResult(
        _REFUSED,
        False,
        join(details),
        tr("See the broker's log and the audit log for the affected clients"),
    )
