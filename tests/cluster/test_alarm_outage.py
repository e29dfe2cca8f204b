"""Notifications leave a cluster that has lost ZooKeeper."""

from pathlib import Path

import pytest

from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.receivers import running_hook
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]


def test_a_console_that_has_not_started_is_not_left_to_send(tmp_path: Path) -> None:
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper, running_hook() as hook:
        cluster = Cluster(zookeeper, tmp_path, 0, {"log.level": "DEBUG"})
        for number in (1, 2):
            cluster.add(number, {"management.listener": f"127.0.0.1:{free_port()}"})
        try:
            cluster.start()
            browser = Browser(cluster[2].console)

            def has_sent(*expected: str) -> bool:
                browser.request("POST", "/api/v1/alarms:evaluate")
                sent = [e["event"] for e in hook.accepted if e["rule"] == "zookeeper-unreachable"]
                return sent == list(expected)

            channel = {"name": "hook", "target": {"kind": "webhook", "url": hook.url}}
            assert browser.send("PUT", "/api/v1/channels/hook", channel).status == 204
            wait_for("the copy of the channel", lambda: cluster[2].log().count("Copied znodes") > 1)
            zookeeper.stop()
            wait_for("the alarm", lambda: has_sent("raised"), 90)
            zookeeper.start()
            wait_for("its end", lambda: has_sent("raised", "cleared"), 180)
        finally:
            cluster.stop()
