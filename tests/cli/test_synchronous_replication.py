"""The notes that the number of replicas turns synchronous replication on or off."""

import json
import re

from kavka.testing import KavkaCluster
from tests.support import cli
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser


def test_a_plan_says_when_it_switches_synchronous_replication(tmp_path) -> None:
    plan = tmp_path / "plan.json"
    cases = [  # min.insync.replicas, the replicas before and after, and the switch
        (2, 2, 3, ["off"]),
        (2, 2, 1, ["off"]),
        (2, 3, 2, ["on"]),
        (2, 1, 2, ["on"]),
        (2, 2, 2, []),
        (1, 2, 3, []),
        (3, 2, 3, []),
    ]
    with KavkaCluster(3) as cluster:
        for number, (minimum, before, after, expected) in enumerate(cases):
            topic = f"orders{number}"
            config = {"min.insync.replicas": minimum}
            cluster.create_topic(topic, replication_factor=before, config=config)
            move = {"topic": topic, "partition": 0, "replicas": [3, 2, 1][:after]}
            plan.write_text(json.dumps({"version": 1, "partitions": [move]}))
            done = cli.on_fixture(
                cluster, f"reassign --execute --additional --reassignment-json-file {plan}"
            )
            assert done.returncode == 0, done.stderr
            pattern = rf"turns (\w+) synchronous replication for {topic}"
            assert re.findall(pattern, done.stderr) == expected


def test_the_dialog_says_when_the_cluster_makes_a_topic_synchronous(tmp_path) -> None:
    note = "at most 2 replicas is synchronous even without this option"
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path / "data", console) as broker:
        browser = Browser(broker.console)
        assert "even without this option" not in browser.get("/topics").text
        cli.kavka(broker, "configs alter --broker-defaults --add-config min.insync.replicas=2")
        assert note in browser.get("/topics").text
