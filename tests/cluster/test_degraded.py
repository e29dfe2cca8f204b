"""The console of a cluster, and service while a broker or most of ZooKeeper is down."""

import signal
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from kavka.management.instances import zookeeper as servers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import Record, build_batch
from tests.cluster.cluster_up import free_row, up
from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_pages import submit, table
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]


@pytest.fixture(scope="module")
def pair(zookeeper: ZooKeeper, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {**ANYWHERE, "default.replication.factor": "2"}
    with running_cluster(zookeeper, tmp_path_factory.mktemp("pair"), 2, settings) as cluster:
        yield cluster


def produce(cluster: Cluster, topic: str, partition: int, count: int, acks: int) -> ErrorCode:
    batch = build_batch([Record(n, 0, None, b"v") for n in range(count)], base_offset=0)
    with WireClient(cluster.leader(topic, partition).port) as client:
        response = client.produce(topic, batch, partition=partition, acks=acks)
    return ErrorCode(response.responses[0].partition_responses[0].error_code)


def test_the_brokers_shares_of_the_traffic_add_up(pair: Cluster) -> None:
    pair.create("shared", partitions=2, replicas=1)
    browser = Browser(pair.controller().console)

    def shares() -> list[float]:
        for partition, count in enumerate((10, 30)):
            produce(pair, "shared", partition, count, acks=1)
        # Both pages must come from the same sample.
        first, second, again = (
            table(browser.get(f"/brokers/{n}").text, "traffic") for n in (1, 2, 1)
        )
        cells = [first[0][-1], second[0][-1]]
        if first != again or not all("%" in each for each in cells):
            return []
        return [float(each.replace("%", "")) for each in cells]

    assert sum(wait_for("the rates", shares, 120)) == pytest.approx(100, abs=0.11)
    assert table(browser.get("/brokers").text, "traffic")[0][1].endswith("/s")


def test_a_dead_broker_stops_synchronous_writes_and_is_named_by_a_password_reset(
    pair: Cluster,
) -> None:
    controller = pair.controller()
    [other] = [each for each in pair.running if each is not controller]
    browser = Browser(controller.console)
    topic = {"name": "sync", "partitions": 1, "synchronous_replication": True}
    assert browser.send("POST", "/api/v1/topics", {"topics": [topic]}).json["results"][0]["done"]
    [row] = browser.get("/api/v1/topics?filter=sync").json["items"]
    assert (row["replicas"], row["synchronous_replication"]) == (2, True)
    single = {"topics": [{**topic, "name": "single", "replicas": 1}]}
    assert browser.send("POST", "/api/v1/topics", single).status == 400
    wait_for("a replicated write", lambda: produce(pair, "sync", 0, 1, acks=-1) == ErrorCode.NONE)

    other.kill()
    wait_for("the ISR to shrink", lambda: pair.isr("sync") == {controller.broker_id})
    wait_for(
        "a rejected write",
        lambda: produce(pair, "sync", 0, 1, acks=-1) == ErrorCode.NOT_ENOUGH_REPLICAS,
    )
    assert produce(pair, "sync", 0, 1, acks=1) == ErrorCode.NONE
    body = {"password": "Nests-in-9-chimneys", "confirmation": "Nests-in-9-chimneys"}
    response = browser.send("PUT", "/api/v1/manager-password", body)
    assert response.status == 409
    assert f"has not reached broker {other.broker_id}," in response.json["error"]["message"]

    other.start()
    pair.wait_for_brokers({1, 2})
    wait_for(
        "a successful retry",
        lambda: browser.send("PUT", "/api/v1/manager-password", body).status == 204,
    )


def test_the_election_page_runs_an_unclean_election_after_a_confirmation(pair: Cluster) -> None:
    pair.create("unclean", replica_assignment=[[1, 2]])
    pair[2].stop()
    wait_for("the ISR to shrink", lambda: pair.isr("unclean") == {1})
    assert produce(pair, "unclean", 0, 3, acks=1) == ErrorCode.NONE
    pair[1].stop()
    pair[2].start()
    browser = Browser(pair[2].console)
    row = 'name="topic" value="unclean"'
    wait_for("the offline partition", lambda: row in browser.get("/elections").text)
    form = {"do": "unclean", "topic": "unclean", "partition": "0"}
    assert "lost for good" in submit(browser, "/elections", **form).text
    assert row in browser.get("/elections").text
    assert "Election completed." in submit(browser, "/elections", sure="yes", **form).text
    wait_for("the new leader", lambda: pair.isr("unclean") == {2})
    pair[1].start()
    pair.wait_for_brokers({1, 2})


def test_a_local_cluster_with_an_ensemble_serves_without_a_quorum(tmp_path: Path) -> None:
    base, port = free_row(3), free_row(3)
    process = up(tmp_path, base, "--zookeeper-port", str(port), "--zookeeper-servers", "3")
    restarted = []
    try:
        lines = [process.stdout.readline() for _ in range(5)]
        assert lines[4].startswith("The cluster is ready"), lines
        settings = {"bootstrap.servers": f"127.0.0.1:{base}", "log_level": 0}
        admin, producer = AdminClient(settings), Producer({**settings, "acks": "all"})

        def is_created(name: str) -> bool:
            admin.create_topics([NewTopic(name, 1, 3)], operation_timeout=10)[name].exception(90)
            return name in admin.list_topics(timeout=30).topics

        by_config = {each.cmdline()[-1]: each for each in psutil.Process(process.pid).children()}

        def kill(number: int) -> None:
            by_config[str(tmp_path / f"zookeeper-{number}" / "zoo.cfg")].kill()

        kill(1)
        wait_for("a topic with two servers", lambda: is_created("t"), 120)
        producer.produce("t", b"before")
        assert producer.flush(60) == 0

        kill(2)
        producer.produce("t", b"without a quorum")
        assert producer.flush(60) == 0
        consumer = Consumer({**settings, "group.id": "g", "enable.auto.commit": False})
        consumer.assign([TopicPartition("t", 0, 0)])
        values = [each.value() for each in consumer.consume(2, 60)]
        consumer.close()
        assert values == [b"before", b"without a quorum"]

        restarted.append(servers.start(tmp_path / "zookeeper-2", port + 1))
        wait_for("a topic after the recovery", lambda: is_created("later"), 120)
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=120)
        for each in restarted:
            each.kill()
            each.wait()
    mismatch = up(tmp_path, base, "--zookeeper-port", str(port))
    assert "different number of ZooKeeper servers" in mismatch.communicate(timeout=60)[1]
