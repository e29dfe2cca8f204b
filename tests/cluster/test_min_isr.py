"""The default minimum ISR, as real clients and the tools see it."""

import pytest
from confluent_kafka import KafkaError, Producer

from tests.cluster.kafka_cluster import LASTING_SESSIONS, running_cluster
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]


def write(member, topic):
    """Return the error code of a write with acks=all, or None."""
    errors = []
    producer = Producer({"bootstrap.servers": member.bootstrap, "acks": "all", "retries": 0})
    producer.produce(topic, b"record", partition=0, on_delivery=lambda e, _: errors.append(e))
    assert producer.flush(60) == 0
    return errors[0] and errors[0].code()


def test_only_the_last_of_three_replicas_refuses_writes(zookeeper, tmp_path):
    with running_cluster(zookeeper, tmp_path, 3, {**LASTING_SESSIONS, **ANYWHERE}) as cluster:
        last = cluster[1]
        cluster.create("triple", replica_assignment=[[1, 2, 3]])
        cluster.create("pair", replica_assignment=[[1, 2]])
        browser = Browser(last.console)
        assert "even without this option" not in browser.get("/topics").text
        cluster[3].stop()
        assert write(last, "triple") is None
        cluster[2].stop()
        wait_for("the ISRs", lambda: cluster.isr("triple") == cluster.isr("pair") == {1})
        assert write(last, "triple") == KafkaError.NOT_ENOUGH_REPLICAS
        assert write(last, "pair") is None
        listed = kavka(last, "topics --describe --under-min-isr-partitions").stdout
        assert "triple" in listed
        assert "pair" not in listed
        assert "fewer in-sync replicas than min.insync.replicas: 1" in kavka(last, "doctor").stdout
        metric = 'kavka_health_condition{condition="under_min_isr"}'
        wait_for("the metric", lambda: f"{metric} 1" in browser.get("/metrics").text)

        kavka(last, "configs alter --broker-defaults --add-config min.insync.replicas=1")
        wait_for("a write", lambda: write(last, "triple") is None)
        wait_for("the metric", lambda: f"{metric} 0" in browser.get("/metrics").text)
