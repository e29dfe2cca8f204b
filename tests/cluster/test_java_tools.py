"""Kafka's Java tools against a cluster: the newest, and old ones that write to ZooKeeper."""

import json
import re
from pathlib import Path

import pytest

from tests.cluster.java_tools import OLD_CONFIGS, old_tool, replicas, server
from tests.cluster.kafka_cluster import Cluster
from tests.cluster.verifiable_writer import Writer, verify_records
from tests.java import lines, run_tool
from tests.support.broker_process import wait_for
from tests.support.kafka_tools import NEW, TOOLS
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.java, needs_zookeeper]

TOPICS = f"{TOOLS}.TopicCommand"
ELECT = f"{TOOLS}.LeaderElectionCommand"
LOG_DIRS = f"{TOOLS}.LogDirsCommand"
GROUPS = f"{TOOLS}.consumer.group.ConsumerGroupCommand"
CONSUMER = f"{TOOLS}.consumer.ConsoleConsumer"
OLD_TOPICS = "kafka.admin.TopicCommand"
OLD_REASSIGN = "kafka.admin.ReassignPartitionsCommand"
OLD_ELECT = "kafka.admin.PreferredReplicaLeaderElectionCommand"


def partitions_of(cluster: Cluster, topic: str) -> set[int]:
    known = cluster.metadata().topics.get(topic)
    return set() if known is None else set(known.partitions)


def plan(path: Path, topic: str, assignment: dict[int, list[int]]) -> str:
    """Write a reassignment JSON file and return its path."""
    partitions = [
        {"topic": topic, "partition": index, "replicas": targets}
        for index, targets in assignment.items()
    ]
    path.write_text(json.dumps({"version": 1, "partitions": partitions}))
    return str(path)


@pytest.mark.long
def test_topics_log_dirs_and_groups_are_described(cluster: Cluster) -> None:
    run_tool(
        NEW, TOPICS, *server(cluster), "--create", "--topic", "t", "--partitions", "3",
        "--replication-factor", "3",
    )  # fmt: skip
    writer = Writer(cluster, "t").start()
    writer.stop()
    head, *rows = lines(
        run_tool(NEW, TOPICS, *server(cluster), "--describe", "--topic", "t").stdout
    )
    assert "PartitionCount: 3" in head and "ReplicationFactor: 3" in head
    for row in rows:
        for what in ("Replicas", "Isr"):
            found = re.search(rf"{what}: ([\d,]+)", row)
            assert found and set(found[1].split(",")) == {"1", "2", "3"}, row
    output = run_tool(NEW, LOG_DIRS, *server(cluster), "--describe", "--topic-list", "t").stdout
    (described,) = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    assert {broker["broker"] for broker in described["brokers"]} == {1, 2, 3}
    for broker in described["brokers"]:
        (directory,) = broker["logDirs"]
        assert directory["error"] is None and len(directory["partitions"]) == 3
        assert all(p["size"] > 0 for p in directory["partitions"])
    run_tool(
        NEW, CONSUMER, *server(cluster), "--topic", "t", "--from-beginning", "--group", "g",
        "--max-messages", "50",
    )  # fmt: skip
    groups = run_tool(NEW, GROUPS, *server(cluster), "--describe", "--group", "g").stdout
    # The 50 messages may all come from one partition, so expect at least one row.
    assert any(re.match(r"g +t +\d +\d+ +\d+", line) for line in lines(groups))
    state = run_tool(NEW, GROUPS, *server(cluster), "--describe", "--group", "g", "--state").stdout
    coordinator = cluster.coordinator("g")
    assert f"{coordinator.bootstrap} ({coordinator.broker_id})" in state.replace("  ", " ")


@pytest.mark.long
def test_the_election_tool_restores_preferred_leaders(cluster: Cluster) -> None:
    cluster.create("t", replica_assignment=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
    cluster[2].stop()
    cluster[2].start()
    cluster.wait_for_isr("t", 3)
    output = run_tool(
        NEW, ELECT, *server(cluster), "--election-type", "preferred", "--all-topic-partitions"
    ).stdout
    assert "Successfully completed leader election (PREFERRED)" in output or "Valid" in output
    # The controller has responded, but other brokers' metadata may lag.
    wait_for(
        "the preferred leaders",
        lambda: [cluster.leader("t", index).broker_id for index in range(3)] == [1, 2, 3],
    )


@pytest.mark.long
def test_old_tools_manage_topics_through_zookeeper(cluster: Cluster, tmp_path: Path) -> None:
    zookeeper = ("--zookeeper", cluster.connect)
    made = old_tool(
        OLD_TOPICS, *zookeeper, "--create", "--topic", "old",
        "--replica-assignment", "1:2,2:3", "--config", "retention.ms=3600000",
    )  # fmt: skip
    assert "Created topic old." in made
    wait_for("the topic", lambda: len(partitions_of(cluster, "old")) == 2)
    writer = Writer(cluster, "old", partitions=2).start()
    described = old_tool(OLD_TOPICS, *zookeeper, "--describe", "--topic", "old")
    assert "PartitionCount:2" in described and "Isr: 1,2" in described
    assert "retention.ms=3600000" in described
    old_tool(OLD_TOPICS, *zookeeper, "--alter", "--topic", "old", "--partitions", "3")
    wait_for("a partition more", lambda: len(cluster.metadata().topics["old"].partitions) == 3)
    old_tool(
        OLD_CONFIGS, *zookeeper, "--alter", "--entity-type", "topics",
        "--entity-name", "old", "--add-config", "max.message.bytes=500000",
    )  # fmt: skip
    described = run_tool(NEW, TOPICS, *server(cluster), "--describe", "--topic", "old").stdout
    assert "max.message.bytes=500000" in described
    file = plan(tmp_path / "plan", "old", {0: [3, 1], 1: [1, 2]})
    named = ("--reassignment-json-file", file)
    old_tool(OLD_REASSIGN, *zookeeper, *named, "--execute")

    def done() -> bool:
        output = old_tool(OLD_REASSIGN, *zookeeper, *named, "--verify")
        return output.count("completed successfully") == 2

    wait_for("the moves to end", done, 60)
    # The tool reads ZooKeeper, which is ahead of the brokers' metadata.
    wait_for(
        "the replicas", lambda: [replicas(cluster, "old")[at] for at in (0, 1)] == [[3, 1], [1, 2]]
    )
    cluster.wait_for_isr("old", 2)
    writer.stop()
    verify_records(writer)
    old_tool(OLD_ELECT, *zookeeper)
    wait_for("preferred leaders", lambda: cluster.leader("old", 0).broker_id == 3)
    old_tool(OLD_TOPICS, *zookeeper, "--delete", "--topic", "old")
    wait_for("the end of the topic", lambda: "old" not in cluster.metadata().topics)
