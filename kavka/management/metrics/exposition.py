"""Content of the Prometheus endpoint ``/metrics``.

It uses three naming schemes, so that existing dashboards work unchanged:

* ``dms_*``: the 35 metrics of :mod:`kavka.management.metrics.names`;
* ``kafka_topic_*`` and ``kafka_consumergroup_*``: the names of kafka_exporter;
* ``kafka_server_*``, ``kafka_log_*``, ``kafka_controller_*``: the names of Kafka's JMX metrics.

Each console reports its local brokers, with a ``broker`` label if there are several. Only the
controller's console reports cluster-wide metrics such as consumer lag, so sums across brokers are
correct. Topic and group names appear as label values, escaped but otherwise unchanged.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from kavka.client.admin.statistics import Reading
from kavka.client.admin.topics import Partition
from kavka.client.diagnostics.health import CONDITIONS, assess_conditions
from kavka.management.metrics import jmx
from kavka.management.metrics.health import facts_of
from kavka.management.metrics.names import BROKER, DIMENSIONS, METRICS
from kavka.management.metrics.sampler import Sample
from kavka.management.metrics.text_format import PrometheusWriter
from kavka.management.metrics.values import Values, high_watermarks, leader_statistics
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse, ZooKeeperState
from kavka.runtime.standing_problems import Kind

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

DMS: Final = "dms"
EXPORTER: Final = "exporter"
JMX: Final = "jmx"
NAMING_SCHEMES: Final = (DMS, EXPORTER, JMX)


def exposition(
    sample: Sample,
    cluster_id: str,
    local_id: int,
    now: float,
    schemes: Iterable[str] | None = None,
    siblings: Sequence[int] = (),
    console_problems: Mapping[Kind, list[str]] | None = None,
    *,
    hides_lag: bool = False,
) -> str:
    """Render ``sample`` in the Prometheus text format, for the endpoint of broker ``local_id``.

    ``siblings`` are the other brokers of its machine, which have no endpoint of their own.
    ``hides_lag`` says that the sample lacks some lag, which the user may not see.
    """
    reading, local_ids = sample.reading, (local_id, *siblings)
    is_controller = reading.controller in local_ids
    writer = PrometheusWriter()
    writer.metric(
        "kavka_figures_age_seconds",
        "gauge",
        "Seconds since the metrics in this response were collected",
        (),
        [((), now - reading.at)],
    )
    writer.metric(
        "kavka_lag_hidden",
        "gauge",
        "1 if some lag is left out because the scraping user may not describe its group or topic",
        (),
        [((), float(hides_lag))],
    )
    _health(writer, sample, console_problems or {})
    selected = set(schemes or NAMING_SCHEMES)
    if DMS in selected:
        _dms(writer, sample, cluster_id, local_ids, is_controller=is_controller)
    if EXPORTER in selected and is_controller:
        _exporter(writer, reading)
        _groups(writer, sample.values)
    for node in local_ids:
        if (local := reading.brokers.get(node)) is None:
            continue
        writer.broker = node if siblings else None
        if local.report is not None:
            _report(writer, local.report)
        if JMX in selected:
            before = None if sample.earlier is None else sample.earlier.brokers.get(node)
            jmx.write_metrics(writer, reading, before, local, node)
    return writer.render()


def _health(
    writer: PrometheusWriter, sample: Sample, console_problems: Mapping[Kind, list[str]]
) -> None:
    writer.metric(
        "kavka_figures_partial",
        "gauge",
        "1 if some sums are omitted because partitions or groups are unavailable",
        (),
        [((), float(bool(sample.lower_bounds)))],
    )
    facts = facts_of(sample.reading)._replace(console_problems=console_problems)
    results = assess_conditions(facts)
    known = {
        name: float(each.is_problem) for name, each in results.items() if each.state != "unknown"
    }
    writer.metric(  # on every broker, because the cluster may have no controller
        "kavka_health_condition",
        "gauge",
        "1 if the cluster has this problem, as seen from this broker",
        ("condition",),
        [((name,), value) for name, value in known.items() if CONDITIONS[name].check],
    )
    writer.metric(
        "kavka_health_advice",
        "gauge",
        "1 if this deserves attention, although it fails no health check",
        ("condition",),
        [((name,), value) for name, value in known.items() if not CONDITIONS[name].check],
    )
    down = results["broker_down"].brokers
    writer.metric(
        "kavka_broker_down",
        "gauge",
        "1 if that broker is down, as seen from this broker",
        ("broker",),
        [((str(node),), float(node in down)) for node in sample.reading.brokers],
    )


def _report(writer: PrometheusWriter, report: DescribeHealthResponse) -> None:
    writer.metric(
        "kavka_clock_jump_seconds",
        "gauge",
        "The forward jump of this broker's clock that deletion by age ignores",
        (),
        [((), report.clock_jump_ms / 1000)],
    )
    writer.metric(
        "kavka_producers_blocked",
        "gauge",
        "1 if this broker rejects records at the capacity threshold",
        (),
        [((), float(bool(report.capacity_rejections)))],
    )
    for name, help_text, value in (
        ("partitions", "Partitions with truncated committed records", report.truncated_partitions),
        ("bytes", "Size of all truncated records that are kept", report.truncated_bytes),
    ):
        writer.metric(f"kavka_truncated_{name}", "gauge", help_text, (), [((), value)])
    _damage(writer, report)
    writer.metric(
        "kavka_saturated_seconds_total",
        "counter",
        "Time in which requests had to queue because the event loop was busy",
        (),
        [((), report.saturated_ms / 1000)],
    )
    writer.metric(
        "kavka_certificate_expiry_timestamp_seconds",
        "gauge",
        "Earliest expiry of the certificates and CAs that a listener's handshakes depend on",
        ("listener",),
        [((each.listener,), each.expires_ms // 1000) for each in report.certificates],
    )
    writer.metric(
        "kavka_security_problems",
        "gauge",
        "Stores, signing keys and credentials that cannot be used; kavka doctor names them",
        (),
        [((), len(report.security_problems))],
    )
    if report.zookeeper != ZooKeeperState.NOT_USED:
        writer.metric(
            "kavka_zookeeper_connected",
            "gauge",
            "1 if this broker is connected to ZooKeeper",
            (),
            [((), float(report.zookeeper != ZooKeeperState.DISCONNECTED))],
        )


def _damage(writer: PrometheusWriter, report: DescribeHealthResponse) -> None:
    damaged, repairs = [((), report.damaged_partitions)], [((), report.repairs)]
    writer.metric("kavka_damaged_partitions", "gauge", "Replicas with damaged records", (), damaged)
    writer.metric("kavka_repairs_total", "counter", "Repairs of damaged replicas", (), repairs)
    writer.metric(
        "kavka_scrubbed_bytes_total",
        "counter",
        "Bytes that scrubbing has verified",
        ("directory",),
        [((each.path,), each.verified_bytes) for each in report.scrubs],
    )
    writer.metric(
        "kavka_scrub_end_timestamp_seconds",
        "gauge",
        "End of the last scrubbing pass, or 0",
        ("directory",),
        [((each.path,), max(each.ended_ms, 0) // 1000) for each in report.scrubs],
    )


# -- dms_* metrics --------------------------------------------------------------------------


def _dms(
    writer: PrometheusWriter,
    sample: Sample,
    cluster_id: str,
    local_ids: Sequence[int],
    *,
    is_controller: bool,
) -> None:
    for name, metric in METRICS.items():
        series = sample.values.get(name, {})
        if metric.dimension == BROKER:
            series = {key: value for key, value in series.items() if int(key[0]) in local_ids}
        elif not is_controller:
            continue
        rows = [((cluster_id, *key), value) for key, value in series.items()]
        labels = ("kafka_instance_id", *DIMENSIONS[metric.dimension])
        writer.metric(f"dms_{name}", "gauge", f"{metric.meaning} ({metric.unit})", labels, rows)


# -- kafka_exporter metrics -----------------------------------------------------------------


_PARTITIONS: Final[tuple[tuple[str, str, Callable[[Partition], float]], ...]] = (
    (
        "leader",
        "ID of the leader, or -1 if there is none",
        lambda p: -1 if p.leader is None else p.leader,
    ),
    ("replicas", "Number of replicas", lambda p: len(p.replicas)),
    ("in_sync_replica", "Number of in-sync replicas", lambda p: len(p.isr)),
    (
        "leader_is_preferred",
        "1 if the preferred replica is the leader",
        lambda p: p.replicas[:1] == [p.leader],
    ),
    (
        "under_replicated_partition",
        "1 if the partition is under-replicated",
        lambda p: len(p.isr) < len(p.replicas),
    ),
)


def _exporter(writer: PrometheusWriter, reading: Reading) -> None:
    alive = sum(broker is not None for broker in reading.brokers.values())
    writer.metric("kafka_brokers", "gauge", "Number of live brokers", (), [((), alive)])
    topics = reading.topics.values()
    writer.metric(
        "kafka_topic_partitions",
        kind="gauge",
        help_text="Number of partitions",
        labels=("topic",),
        rows=[((topic.name,), len(topic.partitions)) for topic in topics],
    )
    partitions = [
        ((topic.name, str(each.index)), each) for topic in topics for each in topic.partitions
    ]
    for name, help_text, value in _PARTITIONS:
        rows = [(key, float(value(each))) for key, each in partitions]
        writer.metric(
            f"kafka_topic_partition_{name}", "gauge", help_text, ("topic", "partition"), rows
        )
    ends = high_watermarks(reading)
    starts = {
        partition: each.log_start_offset for partition, each in leader_statistics(reading).items()
    }
    for name, help_text, offsets in (
        ("current_offset", "Log end offset of the partition", ends),
        ("oldest_offset", "Log start offset of the partition", starts),
    ):
        rows = [((topic, str(index)), offset) for (topic, index), offset in offsets.items()]
        writer.metric(
            f"kafka_topic_partition_{name}", "gauge", help_text, ("topic", "partition"), rows
        )


def _groups(writer: PrometheusWriter, values: Values) -> None:
    for metric, name, help_text in (
        ("messages_consumed", "current_offset", "Committed offset"),
        ("messages_remained", "lag", "Consumer lag in messages"),
        ("topic_messages_consumed", "current_offset_sum", "Committed offsets, summed per topic"),
        ("topic_messages_remained", "lag_sum", "Consumer lag in messages, summed per topic"),
    ):
        labels = ("consumergroup", *DIMENSIONS[METRICS[metric].dimension][1:])
        rows = values.get(metric, {}).items()
        writer.metric(f"kafka_consumergroup_{name}", "gauge", help_text, labels, rows)
