"""``kavka cluster replicate``."""

import signal
import subprocess
import sys

import pytest
from confluent_kafka import Producer

from tests.cluster.kafka_cluster import LASTING_SESSIONS, running_cluster
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

REPLICATE = "cluster replicate --replication-factor"
SETTINGS = {**LASTING_SESSIONS, "min.insync.replicas": "2"}


def test_doctor_names_the_command_that_replicates_internal_topics(zookeeper, tmp_path) -> None:
    with running_cluster(zookeeper, tmp_path, 2, SETTINGS) as cluster:
        broker = cluster[1]
        cluster.create("_schemas", 1, 1, cleanup_policy="compact")
        cluster.create("other", 1, 1)
        assert "requires 3 brokers" in kavka(broker, f"{REPLICATE} 3 --all").stderr
        assert kavka(broker, f"{REPLICATE} 2 --topic missing").returncode == 1
        assert "(_schemas, other)" in kavka(broker, f"{REPLICATE} 2 --all --dry-run").stdout
        report = kavka(broker, "doctor").stdout
        assert "FAIL health Internal topics: Too few replicas: _schemas has 1" in report
        assert kavka(broker, report.rpartition("Run: kavka ")[2]).returncode == 0
        assert kavka(broker, f"{REPLICATE} 1 --all").returncode == 0  # lowers nothing
        topics = cluster.metadata(cluster.controller()).topics
        assert [len(topics[name].partitions[0].replicas) for name in ("_schemas", "other")] == [
            2,
            1,
        ]
        assert "min.insync" not in kavka(broker, "configs --describe --topic _schemas").stdout


@pytest.mark.long
def test_the_console_warns_until_internal_topics_are_replicated(zookeeper, tmp_path) -> None:
    with running_cluster(zookeeper, tmp_path, 2, {**SETTINGS, **ANYWHERE}) as cluster:
        cluster.create("_schemas", 1, 1, cleanup_policy="compact")
        browser = Browser(cluster[1].console)
        metric = 'kavka_health_condition{condition="internal_topic_replicas"}'
        wait_for("the problem", lambda: f"{metric} 1" in browser.get("/metrics").text)
        page = browser.get("/health").text
        assert "Fewer replicas than configured: _schemas" in page
        assert "No complete replica" not in page
        assert kavka(cluster[1], f"{REPLICATE} 2 --internal").returncode == 0
        wait_for("its end", lambda: f"{metric} 0" in browser.get("/metrics").text)


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_writes_continue_and_an_interruption_leaves_nothing(zookeeper, tmp_path, number) -> None:
    with running_cluster(zookeeper, tmp_path, 2, SETTINGS) as cluster:
        broker, results = cluster[1], []
        cluster.create("big", 1, 1, min_insync_replicas="2")
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "retries": 0})

        def write(count: int) -> None:
            for _ in range(count):
                producer.produce("big", bytes(500_000), on_delivery=lambda e, _: results.append(e))
            assert producer.flush(60) == 0 and not any(results)

        write(40)
        before = kavka(broker, "configs --describe --topic big").stdout
        words = f"{REPLICATE} 2 --all --throttle 1000 --bootstrap-server {broker.bootstrap}"
        with subprocess.Popen(
            [sys.executable, "-m", "kavka", *words.split()],
            preexec_fn=lambda: signal.signal(number, signal.SIG_DFL),  # a background job ignores it
        ) as command:
            try:
                wait_for("the copy", lambda: "adding" in kavka(broker, "reassign --list").stdout)
                assert "in progress" in kavka(broker, f"{REPLICATE} 2 --all").stderr
                write(1)
                assert "insync.replicas=2" in kavka(broker, "topics --describe --topic big").stdout
                doctor = kavka(broker, "doctor")  # a healthy move is no finding
                assert doctor.returncode == 0 and "big-0" not in doctor.stdout
            finally:
                command.send_signal(number)
        assert command.returncode > 0
        assert "No partition" in kavka(broker, "reassign --list").stdout
        assert kavka(broker, "configs --describe --topic big").stdout == before
        assert "throttled" not in kavka(broker, "configs --describe --broker 1").stdout
