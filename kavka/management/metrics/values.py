"""Computation of metric values from two readings of the cluster, without I/O.

A rate is a counter's increase divided by the time between the readings. After a broker restart
resets the counters, the broker has no rates until the next reading. The counters of a recreated
topic count from 0.

Unknown values are omitted, never reported as 0. A sum, such as a topic's size, is also omitted if
some of its partitions or groups are unavailable. :func:`lower_bounds` returns these incomplete
sums.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from kavka.client.admin.groups import counted_lag
from kavka.client.admin.statistics import BrokerReading, Reading
from kavka.config.profiles import PUBLIC
from kavka.protocol.messages.k30000_describe_statistics import (
    ListenerStatistics,
    PartitionStatistics,
)
from kavka.protocol.messages.k30005_describe_machine import DescribeMachineResponse, Disk
from kavka.protocol.topics import INTERNAL_TOPICS

type Key = tuple[str, ...]
"""Label values of a series, such as ``("orders", "0")`` for a partition."""
type Values = dict[str, dict[Key, float]]
"""Values by metric name and series key."""

_TOPIC_RATES: Final = ("topic_bytes_in_rate", "topic_bytes_out_rate", "topic_messages_in_rate")
_PRODUCE: Final = 0
_FETCH: Final = 1
_MICROSECONDS: Final = 1_000_000
_PER_MILLISECOND: Final = 1_000
_PERCENT: Final = 100.0


def values(before: Reading | None, now: Reading) -> Values:
    """Compute all metrics. Rates are omitted if ``before`` is None."""
    result: Values = defaultdict(dict)
    unreported = unreported_partitions(now)
    _offsets(result, now)
    _lag(result, now)
    for name, key in _partial_sums(now, unreported):
        result[name].pop(key, None)
    with_rates = set()
    for node, reading in now.brokers.items():
        result["broker_alive"][str(node),] = float(reading is not None)
        if reading is not None:
            _broker(result, str(node), reading)
            earlier = before.brokers.get(node) if before is not None else None
            if earlier is not None and _is_later(earlier, reading):
                _rates(result, str(node), earlier, reading)
                with_rates.add(node)
    unmeasured = {
        tp for tp, each in leader_statistics(now).items() if each.leader_id not in with_rates
    }
    for topic, _ in unreported | unmeasured:
        for name in _TOPIC_RATES:
            result.get(name, {}).pop((topic,), None)
    return dict(result)


def lower_bounds(now: Reading) -> Values:
    """Compute lower bounds for the sums that are incomplete, such as a group's total lag.

    :func:`values` omits a sum if some of its partitions or groups are unavailable. This function
    returns the sum over the available ones.
    """
    partial = list(_partial_sums(now, unreported_partitions(now)))
    sums: Values = defaultdict(dict)
    if partial:
        _offsets(sums, now)
        _lag(sums, now)
    result: Values = {}
    for name, key in partial:
        result.setdefault(name, {})[key] = sums[name].get(key, 0)
    return result


def uncommitted_sums(now: Reading) -> set[tuple[str, Key]]:
    """Return the lag sums that omit a partition which holds records but has no committed offset.

    :func:`values` keeps them, because a group can stay in that state and must still raise alarms.
    """
    with_records: defaultdict[str, list[tuple[str, int]]] = defaultdict(list)
    for tp, each in leader_statistics(now).items():
        if each.high_watermark > each.log_start_offset:
            with_records[tp[0]].append(tp)
    sums: set[tuple[str, Key]] = set()
    for group, committed in now.groups.items():
        for topic in {tp.topic for tp in committed}:
            if any(tp not in committed for tp in with_records[topic]):
                sums.add(("topic_messages_remained", (group, topic)))
                sums.add(("consumer_messages_remained", (group,)))
                sums.add(("group_msgs", ()))
    return sums


def deleted_lags(now: Reading) -> dict[Key, int]:
    """Return the part of each sum of lags that lies before the log start, where there is one.

    The keys are those of the sums: empty, a group, or a group and a topic.
    """
    leaders = leader_statistics(now)
    sums: defaultdict[Key, int] = defaultdict(int)
    for group, committed in now.groups.items():
        if group in now.share_lags:  # its lag counts only records that can be delivered
            continue
        for tp, offset in committed.items():
            if tp in leaders and offset < leaders[tp].log_start_offset:
                for key in ((), (group,), (group, tp.topic)):
                    sums[key] += leaders[tp].log_start_offset - offset
    return dict(sums)


def unreported_partitions(reading: Reading) -> set[tuple[str, int]]:
    """Return the partitions for which no leader provided statistics."""
    existing = {(t.name, each.index) for t in reading.topics.values() for each in t.partitions}
    return existing.difference(leader_statistics(reading))


def _partial_sums(now: Reading, unreported: set[tuple[str, int]]) -> Iterator[tuple[str, Key]]:
    """Yield the metric name and series key of each sum that is incomplete.

    A sum is incomplete if it covers an ``unreported`` partition or an unavailable group.
    """
    for topic in {topic for topic, _ in unreported}:
        yield "topic_messages", (topic,)
        yield "topic_data_size", (topic,)
    complete = now.has_all_groups
    for group, committed in now.groups.items() if unreported else ():
        topics = {tp.topic for tp in committed if tp in unreported}
        if topics:
            complete = False
            yield "consumer_messages_remained", (group,)
            yield from (("topic_messages_remained", (group, topic)) for topic in topics)
    if not complete:
        yield "group_msgs", ()


def _is_later(earlier: BrokerReading, reading: BrokerReading) -> bool:
    return (
        earlier.counted.started_ms == reading.counted.started_ms
        and earlier.clock_us < reading.clock_us
    )


# -- topics and groups ----------------------------------------------------------------------


def leader_statistics(reading: Reading) -> dict[tuple[str, int], PartitionStatistics]:
    """Return each partition's statistics as reported by its leader."""
    return {
        key: partition
        for node, broker in reading.brokers.items()
        if broker is not None
        for key, partition in broker.partitions.items()
        if partition.leader_id == node
    }


def high_watermarks(reading: Reading) -> dict[tuple[str, int], int]:
    """Return each partition's high watermark as reported by its leader."""
    return {key: partition.high_watermark for key, partition in leader_statistics(reading).items()}


def _offsets(result: Values, now: Reading) -> None:
    user_topics = [topic for topic in now.topics.values() if topic.name not in INTERNAL_TOPICS]
    result["current_topics"][()] = len(user_topics)
    result["current_partitions"][()] = sum(len(topic.partitions) for topic in user_topics)
    sizes: defaultdict[str, int] = defaultdict(int)
    messages: defaultdict[str, int] = defaultdict(int)
    for node, broker in now.brokers.items():
        if broker is None:
            continue
        for (topic, index), each in broker.partitions.items():
            if each.leader_id != node:
                continue
            key = topic, str(index)
            readable = each.high_watermark - each.log_start_offset
            result["partition_messages"][key] = readable
            result["produced_messages"][key] = each.high_watermark
            messages[topic] += readable
            sizes[topic] += each.size
    result["topic_messages"].update({(name,): count for name, count in messages.items()})
    result["topic_data_size"].update({(name,): size for name, size in sizes.items()})


def _lag(result: Values, now: Reading) -> None:
    ends = high_watermarks(now)
    total = 0
    for group, committed in now.groups.items():
        lags: defaultdict[str, int] = defaultdict(int)
        consumed: defaultdict[str, int] = defaultdict(int)
        share_lags = now.share_lags.get(group)
        for tp, offset in committed.items():
            topic, index = tp
            key = group, topic, str(index)
            result["messages_consumed"][key] = offset
            consumed[topic] += offset
            if share_lags is not None:  # records above the start offset may be complete
                lag = share_lags.get(tp)
            else:
                lag = counted_lag(ends[tp] - offset) if tp in ends else None
            if lag is not None:
                result["messages_remained"][key] = lag
                lags[topic] += lag
        for name, by_topic in (
            ("messages_remained", lags),
            ("messages_consumed", consumed),
        ):
            result[f"topic_{name}"].update({(group, t): n for t, n in by_topic.items()})
            result[f"consumer_{name}"][group,] = sum(by_topic.values())
        total += sum(lags.values())
    result["group_msgs"][()] = total


# -- brokers --------------------------------------------------------------------------------


def _broker(result: Values, node: str, reading: BrokerReading) -> None:
    machine = reading.machine
    size = sum(partition.size for partition in reading.partitions.values())
    metrics = {
        "broker_data_size": size,
        "broker_connections": reading.counted.connections,
        "broker_cpu_core_load": _ratio(machine.load, reading.host_cores, 1.0),
        "broker_memory_usage": _ratio(machine.memory_used, machine.memory_total),
        "broker_heap_usage": _ratio(machine.resident, machine.memory_total),
        "broker_disk_usage": disk_usage(machine, size + reading.truncated_bytes),
    }
    add_known(result, (node,), metrics)


def add_known(result: Values, key: Key, metrics: Mapping[str, float | None]) -> None:
    """Add several metrics for one series key, skipping unknown (None) values."""
    for name, value in metrics.items():
        if value is not None:
            result[name][key] = value


def disk_usage(machine: DescribeMachineResponse, data_size: int) -> float | None:
    """Return a broker's disk usage in percent.

    This is the usage of the fullest volume, or ``data_size`` relative to the broker's storage
    budget if that is higher. The higher value is used because ``capacity.policy`` takes effect as
    soon as either the volume or the budget fills up.
    """
    shares = volume_usage(machine), _ratio(data_size, machine.budget)
    return max((share for share in shares if share is not None), default=None)


def volume_usage(machine: DescribeMachineResponse) -> float | None:
    """Return the usage of the fullest volume in percent."""
    shares = (
        _ratio(disk.total - disk.free, disk.total) for disk in machine.disks if disk.free >= 0
    )
    return max((share for share in shares if share is not None), default=None)


def _ratio(part: float, whole: float, scale: float = _PERCENT) -> float | None:
    return scale * part / whole if part >= 0 and whole > 0 else None


def _rates(result: Values, node: str, earlier: BrokerReading, reading: BrokerReading) -> None:
    seconds = (reading.clock_us - earlier.clock_us) / _MICROSECONDS
    listeners = {each.name: each for each in earlier.counted.listeners}

    def through(field: str, include: Callable[[ListenerStatistics], bool]) -> float:
        return sum(
            getattr(each, field) - getattr(listeners[each.name], field)
            for each in reading.counted.listeners
            if include(each) and each.name in listeners
        )

    in_, out, messages = _traffic(result, earlier, reading, seconds)
    metrics: dict[str, float | None] = {
        "broker_bytes_in_rate": in_,
        "broker_bytes_out_rate": out,
        "broker_messages_in_rate": messages,
        "broker_total_bytes_in_rate": through("bytes_in", _any_listener) / seconds,
        "broker_total_bytes_out_rate": through("bytes_out", _any_listener) / seconds,
        "broker_public_bytes_in_rate": through("bytes_in", _is_public) / seconds,
        "broker_public_bytes_out_rate": through("bytes_out", _is_public) / seconds,
        "broker_produce_mean": _mean_latency(earlier, reading, _PRODUCE),
        "broker_fetch_mean": _mean_latency(earlier, reading, _FETCH),
        "broker_cpu_usage": _ratio(
            reading.machine.cpu_us - earlier.machine.cpu_us,
            reading.machine.cpu_total_us - earlier.machine.cpu_total_us,
        ),
        "broker_event_loop_usage": reading.event_loop_usage(earlier),
        "broker_disk_read_await": _disk_latency(earlier, reading, "reads", "read_us"),
        "broker_disk_write_await": _disk_latency(earlier, reading, "writes", "write_us"),
    }
    add_known(result, (node,), metrics)


def _any_listener(listener: ListenerStatistics) -> bool:
    return True


def _is_public(listener: ListenerStatistics) -> bool:
    return listener.name in PUBLIC  # not by port: the brokers of one host use 9092, 9093, 9094, ...


def _traffic(
    result: Values, earlier: BrokerReading, reading: BrokerReading, seconds: float
) -> tuple[float, float, float]:
    """Add one broker's traffic rates to the per-topic rates in ``result``.

    Returns the broker's totals per second: bytes in, bytes out and messages in.
    """
    sums = [0.0, 0.0, 0.0]
    for (topic, index), each in reading.partitions.items():
        then = earlier.partitions.get((topic, index))
        if then is not None and earlier.topic_ids[topic] != reading.topic_ids[topic]:
            then = None
        counted = (each.bytes_in, each.bytes_out, each.messages_in)
        # The counters of a partition created since the earlier reading started at 0.
        baseline = (0, 0, 0) if then is None else (then.bytes_in, then.bytes_out, then.messages_in)
        for position, name in enumerate(_TOPIC_RATES):
            rate = max(counted[position] - baseline[position], 0) / seconds
            result[name][topic,] = result[name].get((topic,), 0.0) + rate
            sums[position] += rate
    return sums[0], sums[1], sums[2]


def _mean_latency(earlier: BrokerReading, reading: BrokerReading, key: int) -> float | None:
    """Return the mean latency in ms of the requests with API key ``key`` between two readings.

    Returns None if there were no such requests.
    """

    def totals(counted: BrokerReading) -> tuple[int, int]:
        apis = (each for each in counted.counted.apis if each.key == key)
        return next(((each.time_us, each.count) for each in apis), (0, 0))

    (time_then, count_then), (time_now, count_now) = totals(earlier), totals(reading)
    return _ratio((time_now - time_then) / _PER_MILLISECOND, count_now - count_then, 1.0)


def _disk_latency(
    earlier: BrokerReading, reading: BrokerReading, count: str, time: str
) -> float | None:
    """Return the mean disk read or write latency in ms between the readings, or None if idle."""

    def total(disks: Iterable[Disk], field: str) -> int:
        return sum(getattr(disk, field) for disk in _with_io_counters(disks))

    then, now = earlier.machine.disks, reading.machine.disks
    spent = total(now, time) - total(then, time)
    return _ratio(spent / _PER_MILLISECOND, total(now, count) - total(then, count), 1.0)


def _with_io_counters(disks: Iterable[Disk]) -> Iterator[Disk]:
    return (disk for disk in disks if disk.reads >= 0)
