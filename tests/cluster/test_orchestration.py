"""Readiness and shutdown, as an orchestrator needs them."""

import re
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.browser import Browser

pytestmark = pytest.mark.cluster


def test_the_image_has_a_numeric_user():
    assert re.search(r"(?m)^USER \d+$", (Path(__file__).parents[2] / "Containerfile").read_text())


def test_a_broker_stops_while_it_waits_for_zookeeper(tmp_path):
    with socket.create_server(("127.0.0.1", free_port())) as silent:
        silent.settimeout(60)
        settings = {
            "zookeeper.connect": f"127.0.0.1:{silent.getsockname()[1]}",
            "zookeeper.connection.timeout.ms": "600000",
        }
        broker = BrokerProcess(tmp_path / "data", settings)
        broker.launch()
        silent.accept()[0].close()
    assert broker.stop() == 0


@pytest.mark.long
def test_in_sync_readiness_does_not_block_a_cold_start(zookeeper, tmp_path):
    console = f"127.0.0.1:{free_port()}"
    common = {"zookeeper.connect": zookeeper.chroot(), "controlled.shutdown.max.retries": "0"}
    leader = BrokerProcess(tmp_path / "1", {**common, "broker.id": "1"})
    follower = BrokerProcess(
        tmp_path / "2", {**common, "broker.id": "2", "management.listener": console}
    )

    def status(path="/readyz/in-sync"):
        return Browser(f"http://{console}").get(path).status

    with ExitStack() as cleanup:
        for each in (leader, follower):
            cleanup.callback(lambda broker: broker.process and broker.kill(), each.start())
        admin = AdminClient({"bootstrap.servers": leader.bootstrap})
        admin.create_topics([NewTopic("t", 1, replica_assignment=[[1, 2]])])["t"].result(60)
        follower.stop()
        leader.stop()
        follower.start()
        assert status() == 200  # a cold start, without the only eligible leader
        assert status("/readyz") == status("/readyz?verbose") == 200
        leader.start()
        wait_for("the ISR", lambda: len(admin.list_topics("t").topics["t"].partitions[0].isrs) == 2)
        wait_for("readiness", lambda: status() == 200)
