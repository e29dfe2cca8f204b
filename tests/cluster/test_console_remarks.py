"""The console's remarks on uneven leaders and a growing lag, with real brokers."""

import time
from pathlib import Path

import pytest

from kavka.protocol.records.batch import Record, build_batch
from tests.cluster.kafka_cluster import running_cluster
from tests.console.brokers import commit, fill
from tests.support.broker_process import running_broker, wait_for
from tests.support.browser import Browser
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

CONSOLE = {"management.listener": "127.0.0.1:0"}


@needs_zookeeper
def test_uneven_leaders_are_pointed_out(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    with running_cluster(zookeeper, tmp_path, 2, CONSOLE) as cluster:
        browser = Browser(cluster[1].console)
        cluster.create("few", replica_assignment=[[2, 1]] * 3)
        assert "uneven" not in browser.get("/brokers").text
        cluster.create("many", replica_assignment=[[2, 1]] * 10)
        for path, count in (("/", 13), ("/brokers", 13), ("/topics/many", 10)):
            assert f"broker 2 has {count}, and broker 1 has 0." in browser.get(path).text
        assert "uneven" not in browser.get("/topics/few").text
        assert browser.get("/api/v1/health").json["checks"]["brokers"]["state"] == "ok"


@pytest.mark.long
def test_a_growing_lag_is_pointed_out(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", CONSOLE) as broker, WireClient(broker.port) as client:
        browser = Browser(broker.console)
        for name in ("busy", "quiet"):
            fill(broker, name, 5)
            commit(broker, name, (name, 0, 1))

        def is_marked() -> bool:
            client.produce("busy", build_batch([Record(0, -1, None, b"v", ())], base_offset=0))
            time.sleep(1)  # the producer's pace
            return "lag growing" in browser.get("/consumers").text

        wait_for("the remark", is_marked, 600)
        for path in ("/", "/consumers", "/topics/busy"):
            assert browser.get(path).text.count("lag growing") == 1
        assert "has grown steadily" in browser.get("/consumers/busy").text
        assert "has grown steadily" not in browser.get("/consumers/quiet").text
