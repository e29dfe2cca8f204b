"""What a broker is busy with: two readings of its counters, and what lies between them."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from kavka.config.listeners import MANAGEMENT
from kavka.management.cluster.answers import BETWEEN, Answer, number, some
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

if TYPE_CHECKING:
    from kavka.management.cluster.connection import Asker
    from kavka.management.cluster.reading import BrokerReading

SECONDS: Final = 3.0  # between the two readings

QUESTIONS: Final = (
    "Has its machine time for it?",
    "Do its disks keep up?",
    "Which requests does it answer?",
    "Which topics have the traffic?",
    "Who is connected?",
    "Whom does it keep waiting, or out?",
)
(_MACHINE, _DISKS, _REQUESTS, _TOPICS, _CLIENTS, _REFUSED) = QUESTIONS
_BUSY_PERCENT: Final = 85
_MEMORY_PERCENT: Final = 90
_SLOW_MS: Final = 50  # for a read or write of a disk
_MB: Final = 1_000_000
_CONNECTIONS_SEEN: Final = 2_000


async def diagnose_broker(asker: "Asker", broker: int, *, seconds: float = SECONDS) -> list[Answer]:
    """Answers, in the order of the questions. Raises BrokerUnavailable and KafkaError."""
    from kavka.management.cluster.reading import read_broker

    before = await read_broker(asker, broker)
    await asyncio.sleep(seconds)
    now = await read_broker(asker, broker)
    return list(explain(before, now, await _connections(asker, broker)))


async def _connections(asker: "Asker", broker: int) -> list[ConnectionDescription]:
    found: list[ConnectionDescription] = []
    more = True
    while more and len(found) < _CONNECTIONS_SEEN:
        request = DescribeConnectionsRequest(after=found[-1].number if found else 0)
        answer = await asker.ask(request, DescribeConnectionsResponse, broker)
        found += answer.connections
        more = answer.more
    return [each for each in found if each.listener != MANAGEMENT]  # the console is none of them


def explain(
    before: "BrokerReading", now: "BrokerReading", connections: list[ConnectionDescription]
) -> Iterator[Answer]:
    """The questions with their answers."""
    seconds = (now.clock_us - before.clock_us) / 1_000_000
    yield _on_machine(before, now)
    yield _on_disks(before, now)
    yield _on_requests(before, now, seconds)
    yield _on_topics(before, now, seconds)
    clients = Counter(f"{e.client_id}@{e.host}" for e in connections)
    waiting = sum(each.in_flight for each in connections)
    most = some(f"{name} ({count})" for name, count in clients.most_common(3))
    text = f"{now.counted.connections} connections, {waiting} requests wait for their answers"
    yield Answer(_CLIENTS, True, f"{text}; most come from {most}" if most else text)
    yield _on_refused(before, now, seconds)


def _on_machine(before: "BrokerReading", now: "BrokerReading") -> Answer:
    machine = now.machine
    whole = machine.cpu_total_us - before.machine.cpu_total_us
    percent = 100 * (machine.cpu_us - before.machine.cpu_us) / whole if whole > 0 else None
    told = []
    if percent is not None:
        told.append(f"{percent:.0f} % of {machine.cores:g} cores are busy")
    if machine.load >= 0:
        told.append(f"{machine.load:.1f} processes run or wait")
    full = False
    if machine.memory_total > 0:
        memory = 100 * machine.memory_used / machine.memory_total
        full = memory >= _MEMORY_PERCENT
        told.append(f"{memory:.0f} % of the memory is used, {machine.resident // _MB} MB by it")
    if not told:
        return Answer(_MACHINE, None, "The system does not tell")
    busy = percent is not None and percent >= _BUSY_PERCENT
    advice = None
    if busy:
        advice = "See by `top` whether it is the broker; if it is, move partitions to others"
    elif full:
        advice = "See what else runs there: the broker needs the rest of the memory for reading"
    return Answer(_MACHINE, not (busy or full), BETWEEN.join(told), advice)


def _on_disks(before: "BrokerReading", now: "BrokerReading") -> Answer:
    then = {each.path: each for each in before.machine.disks}
    told, slow = [], False
    for disk in now.machine.disks:
        earlier = then.get(disk.path)
        if earlier is None or disk.reads < 0 or earlier.reads < 0:
            continue
        read, written = disk.reads - earlier.reads, disk.writes - earlier.writes
        for text, count, time in (
            ("{} reads of {} took {:.1f} ms each", read, disk.read_us - earlier.read_us),
            ("{} writes of {} took {:.1f} ms each", written, disk.write_us - earlier.write_us),
        ):
            if count > 0:
                average = time / count / 1_000
                slow = slow or average >= _SLOW_MS
                told.append(text.format(count, disk.path, average))
    if not told:
        return Answer(_DISKS, True, "They had nothing to do")
    advice = "Another process may use the disk, or it fails: see by `iostat -x` and `dmesg`"
    return Answer(_DISKS, not slow, BETWEEN.join(told), advice if slow else None)


def _on_requests(before: "BrokerReading", now: "BrokerReading", seconds: float) -> Answer:
    then = {each.key: each for each in before.counted.apis}
    rows = []
    errors = requests = 0
    for each in now.counted.apis:
        earlier = then.get(each.key, ApiStatistics(key=each.key))
        count, time = each.count - earlier.count, each.time_us - earlier.time_us
        requests += count
        errors += each.errors - earlier.errors
        if count > 0:
            rows.append((time, f"{api_name(each.key)} {number(count / seconds)}/s", time / count))
    rows.sort(reverse=True)
    if not rows:
        return Answer(_REQUESTS, True, "None")
    told = some(f"{name} of {mean / 1_000:.1f} ms" for _, name, mean in rows)
    many = errors * 10 > requests
    failed = f"; {errors} of {requests} answers tell of an error" if errors else ""
    return Answer(
        _REQUESTS,
        not many,
        f"With waiting: {told}{failed}",
        "Look into the logs of the clients, and the audit log for what is denied" if many else None,
    )


def _on_topics(before: "BrokerReading", now: "BrokerReading", seconds: float) -> Answer:
    traffic: Counter[str] = Counter()
    copied = 0
    for place, each in now.partitions.items():
        earlier = before.partitions.get(place)
        if earlier is None or each.bytes_in < earlier.bytes_in:
            continue
        moved = each.bytes_in - earlier.bytes_in + each.bytes_out - earlier.bytes_out
        traffic[place[0]] += moved
        copied += each.replicated_in - earlier.replicated_in
        copied += each.replicated_out - earlier.replicated_out
    most = [
        f"{topic} {count / seconds / _MB:.1f} MB/s"
        for topic, count in traffic.most_common()
        if count
    ]
    text = some(most) if most else "None"
    if copied > 0:
        text += f"; {copied / seconds / _MB:.1f} MB/s go between replicas"
    return Answer(_TOPICS, True, text)


def _on_refused(before: "BrokerReading", now: "BrokerReading", seconds: float) -> Answer:
    then = {each.name: each for each in before.counted.listeners}
    told = []
    for each in now.counted.listeners:
        earlier = then.get(each.name, ListenerStatistics())
        for text, count in (
            ("{} requests wait for a quota a second at {}", each.throttled - earlier.throttled),
            ("{} connections are refused a second at {}", each.refused - earlier.refused),
            ("{} log-ins fail a second at {}", each.failed_logins - earlier.failed_logins),
        ):
            if count > 0:
                told.append(text.format(number(count / seconds), each.name))
    if not told:
        return Answer(_REFUSED, True, "Nobody")
    return Answer(_REFUSED, False, BETWEEN.join(told), "The log and the audit log say whom")
