"""Three brokers that an orchestrator starts, updates and stops."""

import signal

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)

from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.browser import Browser
from tests.support.zookeeper import running_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def zookeeper(tmp_path_factory):
    with running_zookeeper(tmp_path_factory.mktemp("zookeeper")) as server:
        yield server


@pytest.fixture
def brokers(zookeeper, tmp_path):
    common = {
        "zookeeper.connect": zookeeper.chroot(),
        "zookeeper.session.timeout.ms": "6000",
        "min.insync.replicas": "2",
        "controller.socket.timeout.ms": "3600000",
        "replica.high.watermark.checkpoint.interval.ms": "3600000",
    }
    brokers = [
        BrokerProcess(
            tmp_path / number,
            {**common, "broker.id": number, "management.listener": f"127.0.0.1:{free_port()}"},
        )
        for number in "123"
    ]
    try:
        for each in brokers:
            each.start()
        admin = AdminClient({"bootstrap.servers": brokers[0].bootstrap})
        config = {"leader.replication.throttled.replicas": "*"}
        topic = NewTopic("t", 1, replica_assignment=[[1, 2, 3]], config=config)
        admin.create_topics([topic])["t"].result(60)
        yield brokers
    finally:
        for each in brokers:
            if each.process is not None:
                each.kill()


def status(broker, path="/readyz/in-sync"):
    return Browser(broker.console).get(path).status


def produce(broker, count, **settings):
    errors = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "acks": "all", **settings})
    for _ in range(count):
        producer.produce("t", bytes(100_000), on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    assert errors == [None] * count


def throttle(broker, rate):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    name, operation = "leader.replication.throttled.rate", AlterConfigOpType.SET
    entry = ConfigEntry(name, str(rate), incremental_operation=operation)
    resource = ConfigResource("broker", broker.settings["broker.id"], incremental_configs=[entry])
    admin.incremental_alter_configs([resource])[resource].result(60)


def test_a_rolling_update_waits_for_the_backlog(brokers):
    first, second, third = brokers
    third.stop()
    produce(first, 200)
    throttle(first, 1)
    third.start()
    assert (status(third, "/readyz"), status(third)) == (200, 503)
    throttle(first, 10**9)
    wait_for("the ISR", lambda: status(third) == 200)
    second.stop()
    produce(first, 1, retries=0)


def test_brokers_become_ready_one_by_one_after_all_were_killed(brokers):
    produce(brokers[0], 3)
    for each in brokers:
        each.process.send_signal(signal.SIGSTOP)
    for each in brokers:
        each.kill()
    first = brokers[0].start()
    # Below min.insync.replicas, the high watermark cannot reach the end of the log.
    wait_for("a leader without followers", lambda: status(first, "/readyz") == 503)
    wait_for("the first broker", lambda: status(first) == 200)
    for each in brokers[1:]:
        each.start()
        wait_for("the next broker", lambda each=each: status(each) == 200)
    produce(first, 1)


def test_brokers_stop_together_with_zookeeper(brokers, zookeeper):
    zookeeper.pause()  # so that it ends while requests are in progress
    for each in brokers:
        each.process.send_signal(signal.SIGTERM)
    wait_for("the signals", lambda: all("stop signal" in each.log() for each in brokers))
    zookeeper.stop()
    for each in brokers:
        assert each.process.wait(100) == 0
        assert "stopping anyway: ZooKeeper cannot be reached" in each.log()
        assert (each.data_dir / ".kafka_cleanshutdown").exists()


def test_a_broker_that_the_controller_cannot_reach_is_alive_and_stops(brokers):
    third = brokers[2]
    third.stop()
    third.settings["advertised.listeners"] = f"PLAINTEXT://127.0.0.1:{free_port()}"
    third.launch()
    wait_for("the wait for the controller", lambda: "Still waiting for metadata" in third.log())
    assert (status(third, "/livez"), status(third, "/readyz"), status(third)) == (200, 503, 503)
    assert third.stop() == 0
