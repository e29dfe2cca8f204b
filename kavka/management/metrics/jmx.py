"""The local broker's metrics, under the names that Kafka has with the Prometheus JMX exporter.

Dashboards also expect ``jvm_*`` metrics, so these report the equivalent values of the Python
process.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from kavka.client.admin.statistics import BrokerReading, Reading
from kavka.management.metrics.health import isr_targets
from kavka.management.metrics.text_format import PrometheusWriter
from kavka.protocol.keys import api_name
from kavka.protocol.messages.k30000_describe_statistics import ApiStatistics, ListenerStatistics
from kavka.protocol.records.walker import WalkState

_MICROSECONDS: Final = 1_000_000


def write_metrics(
    writer: PrometheusWriter,
    reading: Reading,
    before: BrokerReading | None,
    broker: BrokerReading,
    local_id: int,
) -> None:
    """Write the local broker's metrics. ``before`` is an earlier reading of that broker."""
    _traffic(writer, broker)
    described = {
        (topic.name, each.index): each
        for topic in reading.topics.values()
        for each in topic.partitions
    }
    led = [key for key, each in broker.partitions.items() if each.leader_id == local_id]
    targets = isr_targets(reading)
    under_replicated = [
        key
        for key in led
        if key in described and targets.is_under_replicated(key[0], described[key])
    ]
    offline = sum(each.leader is None for each in described.values())
    is_controller = reading.controller == local_id
    manager, controller = "kafka_server_replicamanager", "kafka_controller_kafkacontroller"
    for name, help_text, value in (
        (f"{manager}_leadercount", "Partitions led by this broker", len(led)),
        (
            f"{manager}_partitioncount",
            "Partitions with a replica on this broker",
            len(broker.partitions),
        ),
        (
            f"{manager}_underreplicatedpartitions",
            "Under-replicated partitions led by this broker",
            len(under_replicated),
        ),
        (
            f"{controller}_activecontrollercount",
            "1 if this broker is the active controller",
            is_controller,
        ),
        (
            f"{controller}_offlinepartitionscount",
            "Partitions without a leader (reported by the controller only)",
            offline if is_controller else 0,
        ),
        (
            "process_resident_memory_bytes",
            "Resident memory of the broker process",
            broker.machine.resident,
        ),
        ("process_open_fds", "Open file descriptors", broker.machine.open_files),
        (
            "process_start_time_seconds",
            "Start time of the broker process",
            broker.counted.started_ms / 1000,
        ),
    ):
        writer.metric(name, "gauge", help_text, (), [((), float(value))])
    _python(writer, broker)
    help_text = "1 if produced records are checked by compiled code, which needs the fast extra"
    is_compiled = broker.counted.walk_state == WalkState.COMPILED
    writer.metric("kavka_record_checks_compiled", "gauge", help_text, (), [((), int(is_compiled))])
    writer.metric(
        "kafka_log_log_size",
        kind="gauge",
        help_text="Size of the partition's log in bytes",
        labels=("topic", "partition"),
        rows=[
            ((topic, str(index)), each.size) for (topic, index), each in broker.partitions.items()
        ],
    )
    writer.metric(
        "kafka_cluster_partition_replicascount",
        kind="gauge",
        help_text="Replicas of a partition led by this broker",
        labels=("topic", "partition"),
        rows=[((p[0], str(p[1])), len(described[p].replicas)) for p in led if p in described],
    )
    _listeners(writer, broker.counted.listeners)
    elections = "kafka_controller_controllerstats_uncleanleaderelections_total"
    help_text = "Unclean leader elections performed by this broker"
    writer.metric(elections, "counter", help_text, (), [((), broker.counted.unclean_elections)])
    for direction, count in (
        ("read", broker.machine.disk_read),
        ("write", broker.machine.disk_written),
    ):
        name = f"kafka_server_kafkaserver_linux_disk_{direction}_bytes"
        writer.metric(name, "gauge", "Bytes read from and written to disk", (), [((), count)])
    _min_isr(writer, broker, {p: len(described[p].isr) for p in led if p in described})
    if before is not None:
        _idle(writer, before, broker)
    _requests(writer, broker.counted.apis)


def _listeners(writer: PrometheusWriter, listeners: Sequence[ListenerStatistics]) -> None:
    """Write the connection metrics of each listener.

    Metrics that have no equivalent in Kafka are named ``kavka_*``.
    """
    sockets = "kafka_server_socket_server_metrics"
    for field, name, help_text in (
        ("connections", f"{sockets}_connection_count", "Open connections"),
        ("accepted", f"{sockets}_connection_creation_total", "Connections accepted"),
        ("failed_logins", f"{sockets}_failed_authentication_total", "Failed authentications"),
        (
            "refused",
            "kavka_connections_refused_total",
            "Connections rejected by a limit or an address rule",
        ),
        (
            "misdirected",
            "kavka_connections_misdirected_total",
            "TLS or HTTP connections to a listener that does not use that protocol",
        ),
        ("throttled", "kavka_requests_throttled_total", "Requests throttled by a quota"),
    ):
        kind = "counter" if name.endswith("_total") else "gauge"
        rows = [((each.name,), getattr(each, field)) for each in listeners]
        writer.metric(name, kind, help_text, ("listener",), rows)


def _python(writer: PrometheusWriter, broker: BrokerReading) -> None:
    """Write Python's memory, thread and garbage collector statistics under JVM metric names."""
    machine = broker.machine
    writer.metric(
        "jvm_memory_used_bytes",
        kind="gauge",
        help_text="Resident memory of the broker process (there is no separate heap)",
        labels=("area",),
        rows=[(("heap",), machine.resident)],
    )
    writer.metric(
        "jvm_threads_current", "gauge", "Threads in the broker process", (), [((), machine.threads)]
    )
    name = "jvm_gc_collection_seconds"
    writer.family(
        name,
        kind="summary",
        help_text="Python garbage collections",
        members=(
            (f"{name}_count", ("gc",), [(("python",), machine.collections)]),
            (f"{name}_sum", ("gc",), [(("python",), machine.collection_us / _MICROSECONDS)]),
        ),
    )


def _min_isr(
    writer: PrometheusWriter, broker: BrokerReading, isr_sizes: Mapping[tuple[str, int], int]
) -> None:
    """Write the UnderMinIsr and AtMinIsr gauges for the partitions that this broker leads."""
    above_min = {key: count - broker.partitions[key].min_isr for key, count in isr_sizes.items()}
    labels = ("topic", "partition")
    under = [((topic, str(index)), margin < 0) for (topic, index), margin in above_min.items()]
    help_text = "1 if the ISR is smaller than min.insync.replicas"
    writer.metric("kafka_cluster_partition_underminisr", "gauge", help_text, labels, under)
    at = [((topic, str(index)), margin == 0) for (topic, index), margin in above_min.items()]
    help_text = "1 if the ISR size equals min.insync.replicas"
    writer.metric("kafka_cluster_partition_atminisr", "gauge", help_text, labels, at)


def _idle(writer: PrometheusWriter, before: BrokerReading, now: BrokerReading) -> None:
    """Write the fraction of time that the event loop was idle between two readings.

    Kafka has one idle metric for its request handler threads and another for its network threads.
    Both get the same value here, because the event loop does the work of both thread pools.
    """
    busy = (now.machine.loop_us - before.machine.loop_us) / (now.clock_us - before.clock_us)
    if before.machine.loop_us < 0 or busy < 0:
        return  # the OS does not report it, or the broker restarted between the readings
    for name in (
        "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
        "kafka_network_socketserver_networkprocessoravgidle_percent",
    ):
        help_text = "Fraction of time that the event loop was idle, from 0 to 1"
        writer.metric(name, "gauge", help_text, (), [((), max(0.0, 1 - busy))])


def _traffic(writer: PrometheusWriter, broker: BrokerReading) -> None:
    """Write the traffic counters of each topic, and their totals over all topics.

    As in Kafka, a total has an empty topic label.
    """
    for field, name, help_text in (
        ("messages_in", "messagesin", "Messages produced"),
        ("bytes_in", "bytesin", "Bytes produced"),
        ("bytes_out", "bytesout", "Bytes sent to consumers"),
        ("replicated_in", "replicationbytesin", "Bytes replicated from leaders"),
        ("replicated_out", "replicationbytesout", "Bytes sent to followers"),
        ("produces", "totalproducerequests", "Produce requests that appended records"),
        ("failed_produces", "failedproducerequests", "Failed Produce requests"),
        ("fetches", "totalfetchrequests", "Consumer Fetch requests that returned records"),
        ("failed_fetches", "failedfetchrequests", "Failed Fetch requests"),
    ):
        by_topic: defaultdict[str, int] = defaultdict(int)
        for (topic, _), each in broker.partitions.items():
            by_topic[topic] += getattr(each, field)
        by_topic[""] = sum(by_topic.values())
        writer.metric(
            f"kafka_server_brokertopicmetrics_{name}_total",
            kind="counter",
            help_text=help_text,
            labels=("topic",),
            rows=[((topic,), count) for topic, count in by_topic.items()],
        )


def _requests(writer: PrometheusWriter, apis: Iterable[ApiStatistics]) -> None:
    by_name = [(api_name(each.key), each) for each in apis]
    for field, help_text in (("count", "requests"), ("errors", "errors")):
        writer.metric(
            f"kafka_network_requestmetrics_{help_text}_total",
            kind="counter",
            help_text=f"Total {help_text}",
            labels=("request",),
            rows=[((name,), getattr(each, field)) for name, each in by_name],
        )
    times = "kavka_request_seconds"
    writer.family(
        times,
        kind="histogram",
        help_text="Total request time, including time spent waiting",
        members=(
            (
                f"{times}_bucket",
                ("request", "le"),
                [((name, le), count) for name, each in by_name for le, count in _buckets(each)],
            ),
            (
                f"{times}_sum",
                ("request",),
                [((name,), each.time_us / _MICROSECONDS) for name, each in by_name],
            ),
            (
                f"{times}_count",
                ("request",),
                [((name,), sum(each.histogram)) for name, each in by_name],
            ),
        ),
    )


def _buckets(api: ApiStatistics) -> Iterator[tuple[str, int]]:
    """Yield cumulative Prometheus histogram buckets, ending with ``+Inf``."""
    total = 0
    for power, count in enumerate(api.histogram[:-1]):
        total += count
        yield repr(2**power / _MICROSECONDS), total
    yield "+Inf", total + api.histogram[-1]
