"""``/metrics`` and ``/figures`` under traffic from real clients."""

import os
import time
from collections.abc import Callable

from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.management.metrics.names import METRICS
from kavka.management.web import formats
from tests.support.broker_process import TIMEOUT_FACTOR, BrokerProcess
from tests.support.browser import Browser
from tests.support.console_pages import submit, table
from tests.support.metric_series import Series, of, scrape, values

NAMES = ("a.b", "a_b", "_x", "n" * 249)
FRESH_SECONDS = 10


def scrape_when(browser: Browser, is_right: Callable[[Series], bool]) -> Series:
    """Scrape until the condition holds, because samples are cached for ten seconds."""
    deadline = time.monotonic() + 3 * FRESH_SECONDS * TIMEOUT_FACTOR
    while not is_right(found := scrape(browser)):
        assert time.monotonic() < deadline, (
            f"the metrics did not reach the expected values: {found}"
        )
        time.sleep(0.5)
    return found


def test_counts_are_exact_and_similar_topic_names_stay_distinct(
    broker: BrokerProcess, browser: Browser
) -> None:
    producer = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 5})
    for number, name in enumerate(NAMES, 1):
        for _ in range(100 * number):
            producer.produce(name, b"v", partition=0)
    assert producer.flush(30) == 0
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "_x.y"})
    consumer.commit(offsets=[TopicPartition("a.b", 0, 30)], asynchronous=False)
    consumer.close()

    def is_complete(series: Series) -> bool:
        # A sample reads the partitions and the groups at different moments.
        lags = values(series, "dms_consumer_messages_remained", group="_x.y")
        counts = [sum(values(series, "dms_partition_messages", topic=name)) for name in NAMES]
        return bool(lags) and sum(counts) >= 1000

    found = scrape_when(browser, is_complete)
    for number, name in enumerate(NAMES, 1):
        count = 100 * number
        assert of(found, "dms_partition_messages", topic=name, partition="0") == count
        assert of(found, "kafka_topic_partition_current_offset", topic=name, partition="0") == count
        assert of(found, "kafka_server_brokertopicmetrics_messagesin_total", topic=name) == count
    assert of(found, "dms_consumer_messages_remained", group="_x.y") == 70
    assert of(found, "kafka_consumergroup_lag", consumergroup="_x.y", topic="a.b") == 70
    assert of(found, "dms_broker_alive") == 1
    for query, lags in (("groups=a,_x*", [70]), ("groups=a", []), ("exclude_groups=*.y", [])):
        filtered = scrape(browser, f"/metrics?{query}")
        assert values(filtered, "kafka_consumergroup_lag", consumergroup="_x.y") == lags
        assert of(filtered, "dms_broker_alive") == 1


DASHBOARDS = {
    "kafka_brokers", "kafka_topic_partitions", "kafka_topic_partition_current_offset",
    "kafka_topic_partition_oldest_offset", "kafka_topic_partition_in_sync_replica",
    "kafka_topic_partition_leader_is_preferred", "kafka_topic_partition_replicas",
    "kafka_consumergroup_current_offset", "kafka_consumergroup_lag",
    "jvm_gc_collection_seconds_count", "jvm_gc_collection_seconds_sum",
    "jvm_memory_used_bytes", "jvm_threads_current", "process_open_fds",
    "kafka_cluster_partition_atminisr", "kafka_cluster_partition_underminisr",
    "kafka_controller_controllerstats_uncleanleaderelections_total",
    "kafka_controller_kafkacontroller_activecontrollercount",
    "kafka_controller_kafkacontroller_offlinepartitionscount",
    "kafka_log_log_size",
    "kafka_network_socketserver_networkprocessoravgidle_percent",
    *(
        f"kafka_server_brokertopicmetrics_{name}_total"
        for name in (
            "bytesin", "bytesout", "messagesin", "totalfetchrequests", "totalproducerequests",
            "failedfetchrequests", "failedproducerequests",
        )
    ),
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
    "kafka_server_kafkaserver_linux_disk_read_bytes",
    "kafka_server_kafkaserver_linux_disk_write_bytes",
    "kafka_server_replicamanager_leadercount",
    "kafka_server_replicamanager_partitioncount",
    "kafka_server_replicamanager_underreplicatedpartitions",
    "kafka_server_socket_server_metrics_connection_count",
}  # fmt: skip
"""Metrics used by two public dashboards (kafka_exporter and JMX), except Kubernetes metrics."""


def test_all_metrics_are_exposed_after_produce_and_consume(
    broker: BrokerProcess, browser: Browser
) -> None:
    def work(_: object = None) -> None:
        producer = Producer({"bootstrap.servers": broker.bootstrap})
        producer.produce("busy", b"v")
        assert producer.flush(30) == 0
        consumer = Consumer(
            {
                "bootstrap.servers": broker.bootstrap,
                "group.id": "busy",
                "auto.offset.reset": "earliest",
            }
        )
        consumer.subscribe(["busy"])
        assert consumer.poll(30) is not None
        consumer.close()

    def names(series: Series) -> set[str]:
        return {name for name, _ in series}

    scrape(browser)
    work()
    unknown = {"broker_disk_read_await"}  # if nothing was read from disk
    if os.major(broker.data_dir.stat().st_dev) == 0:  # no block device, as with tmpfs
        unknown.add("broker_disk_write_await")
    expected = {f"dms_{name}" for name in METRICS.keys() - unknown} | DASHBOARDS
    scrape_when(browser, lambda series: expected <= names(series))


def test_the_traffic_table_shows_the_exposed_rates(broker: BrokerProcess, browser: Browser) -> None:
    producer = Producer({"bootstrap.servers": broker.bootstrap})

    def agree(series: Series) -> bool:
        shown = [row[1] for row in table(browser.get("/brokers/1").text, "traffic")]
        producer.produce("rated", bytes(5000))
        assert producer.flush(30) == 0
        submit(browser, "/topics", topic="rated", do="delete")  # takes a new sample
        rates = {name: value for (name, _), value in series.items()}
        return bool(rates.get("dms_broker_bytes_in_rate")) and shown == [
            formats.rate(rates["dms_broker_messages_in_rate"]),
            formats.rate(rates["dms_broker_bytes_in_rate"], "bytes"),
            formats.rate(rates["dms_broker_bytes_out_rate"], "bytes"),
        ]

    scrape_when(browser, agree)


def test_the_api_lists_metrics_and_returns_their_history(browser: Browser) -> None:
    tree = browser.get("/api/v1/figures").json
    # The manual points here for the list of metrics.
    assert [(each["name"], each["unit"], each["meaning"]) for each in tree["figures"]] == [
        (each.name, each.unit, each.meaning) for each in METRICS.values()
    ]
    assert tree["dimensions"]["kafka_instance_id"] == [{}]
    assert len(tree["dimensions"]) == 7
    found = browser.get("/api/v1/figures/current_topics").json
    assert found["step"] == 60
    assert len(found["points"]) in (60, 61)


def test_invalid_metric_queries_are_rejected(browser: Browser) -> None:
    for path, status, field in (
        ("/api/v1/figures/nonsense", 404, None),
        ("/api/v1/figures/topic_messages", 400, "topic"),
        ("/api/v1/figures/topic_messages?topic=missing", 404, None),
        ("/api/v1/figures/group_msgs?from=yesterday", 400, "from"),
        ("/api/v1/figures/group_msgs?step=7", 400, "step"),
        ("/metrics?names=other", 400, "names"),
    ):
        response = browser.get(path)
        assert (response.status, response.json["error"]["field"]) == (status, field), path


def test_metrics_require_a_login(logged_out: Browser) -> None:
    assert logged_out.get("/metrics").status == 401
    assert logged_out.get("/api/v1/figures").status == 401
