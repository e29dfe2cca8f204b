"""The admin client and the CLI commands on three brokers, one of which is killed."""

import json
import subprocess
import sys
from itertools import islice
from pathlib import Path
from urllib.request import urlopen

import pytest

from kavka.client.admin import brokers, groups, offsets, reassignment, topics
from kavka.client.connection import ClusterClient as Connected
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.support.admin import code, produce_numbers, run_admin
from tests.support.broker_process import wait_for
from tests.support.cli import kavka
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def test_reassign_moves_partitions_and_elect_restores_preferred_leaders(
    cluster: Cluster, tmp_path: Path
) -> None:
    cluster.create("t", replica_assignment=[[1, 2], [1, 2], [1, 2]])
    produce_numbers(cluster, "t", 1000)
    everywhere = ("--broker-list", "1,2,3")
    topics_file = tmp_path / "topics.json"
    topics_file.write_text('{"topics": [{"topic": "t"}], "version": 1}')
    proposed = kavka(
        cluster, "reassign", "--generate", *everywhere,
        "--topics-to-move-json-file", str(topics_file),
    )  # fmt: skip
    plan = tmp_path / "plan.json"
    plan.write_text(proposed.stdout.splitlines()[4])
    replicas = {p["partition"]: p["replicas"] for p in json.loads(plan.read_text())["partitions"]}
    # Each broker gets two replicas and is the preferred leader once.
    assert sorted(broker for each in replicas.values() for broker in each) == [1, 1, 2, 2, 3, 3]
    assert sorted(each[0] for each in replicas.values()) == [1, 2, 3]
    file = ("--reassignment-json-file", str(plan))
    begun = kavka(cluster, "reassign", "--execute", *file, "--throttle", "50000000")
    assert "Successfully started partition reassignments for t-0,t-1,t-2" in begun.stdout
    assert "The inter-broker throttle limit was set to 50000000 B/s" in begun.stdout
    ended = kavka(cluster, "reassign", "--verify", *file, "--wait")
    assert ended.stdout.count("is completed.") == 3
    assert "Clearing broker-level throttles on brokers 1,2,3" in ended.stdout
    assert "throttled" not in kavka(cluster, "topics", "--describe").stdout
    elected = kavka(cluster, "elect", "--election-type", "preferred", "--all-topic-partitions")
    assert elected.returncode == 0
    # The controller has responded, but other brokers' metadata may lag.
    wait_for(
        "the preferred leaders",
        lambda: all(cluster.leader("t", at).broker_id == each[0] for at, each in replicas.items()),
    )
    unknown = plan.read_text().replace("[3,", "[9,").replace(",3]", ",9]")
    plan.write_text(unknown)
    rejected = kavka(cluster, "reassign", "--execute", *file)
    assert rejected.returncode == 1 and rejected.stderr.startswith(
        "kavka: Unknown broker id 9 for partition t-"
    )


def test_a_dead_broker_is_reported_and_avoided(cluster: Cluster) -> None:
    cluster.create("t", replica_assignment=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
    cluster.create("alone", replica_assignment=[[2]])
    produce_numbers(cluster, "t", 10)
    read = ("consume", "--topic", "t", "--group", "g", "--from-beginning", "--max-messages", "10")
    assert kavka(cluster, *read).returncode == 0

    async def work(client: Connected) -> None:
        before = await groups.lag(client, ["g"])
        assert isinstance(before["g"], groups.GroupLag) and before["g"].total == 0
        cluster[2].kill()
        cluster.wait_for_brokers({1, 3})  # the client may ask either of them
        # The same client keeps working, although leaders and coordinators have moved.
        after = await groups.lag(client, ["g"])
        assert isinstance(after["g"], groups.GroupLag) and after["g"].total == 0
        described = await brokers.describe_cluster(client)
        assert [each.alive for each in described.brokers] == [True, False, True]
        assert described.without_leader >= 1
        assert described.brokers[1].out_of_sync == described.brokers[1].replicas >= 4
        tp = TopicPartition("alone", 0)
        ends = await offsets.end_offsets(client, [tp])
        assert code(ends[tp]) == ErrorCode.LEADER_NOT_AVAILABLE
        made = await topics.create_topics(client, [topics.NewTopic("new", 3, 2)])
        assert made == {"new": None}
        plan = await reassignment.generate_plan(client, ["alone"])
        assert plan[tp][0] in (1, 3)

    run_admin(cluster, work)
    shown = kavka(cluster, "topics", "--describe", "--unavailable-partitions").stdout
    assert "\tTopic: alone\tPartition: 0\tLeader: none\tReplicas: 2\t" in shown
    examined = kavka(cluster, "doctor")
    assert examined.returncode == 1 and "without a leader that responds: " in examined.stdout


def test_produce_and_consume_commands_survive_the_death_of_a_leader(cluster: Cluster) -> None:
    """``kavka produce`` writes each line exactly once, and ``kavka consume`` continues."""
    cluster.create("t", replica_assignment=[[2, 3, 1], [3, 1, 2]])
    lines = [f"line {number}" for number in range(3000)]
    program = [sys.executable, "-m", "kavka"]
    server = ("--topic", "t", "--bootstrap-server", cluster.bootstrap)
    reader = subprocess.Popen(
        [
            *program,
            "consume",
            *server,
            "--from-beginning",
            "--max-messages",
            str(len(lines)),
            "--timeout-ms",
            "60000",
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    writer = subprocess.Popen([*program, "produce", *server], stdin=subprocess.PIPE, text=True)
    assert reader.stdout is not None and writer.stdin is not None
    for number, line in enumerate(lines):
        writer.stdin.write(f"{line}\n")
        if number % 100 == 0:
            writer.stdin.flush()
        if number == 1000:
            read = [reader.stdout.readline()]
            cluster[2].kill()
    writer.stdin.close()
    assert writer.wait(90) == 0
    rest = reader.stdout.read()
    assert reader.wait(90) == 0
    assert sorted(read + rest.splitlines(keepends=True)) == sorted(f"{line}\n" for line in lines)


@pytest.mark.long
def test_the_live_tail_outlasts_its_leader(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    settings = {"management.listener": "127.0.0.1:0"}
    with running_cluster(zookeeper, tmp_path, settings=settings) as cluster:
        cluster.create("t", replica_assignment=[[2]])
        url = f"{cluster[1].console.rstrip('/')}/api/v1/topics/t/records:follow"
        with urlopen(url, timeout=120) as stream:
            lines = islice(stream, 1000)  # keep-alive comments never end
            offsets = (json.loads(x[5:])["offset"] for x in lines if x.startswith(b"data:"))
            for offset, end in enumerate((cluster[2].kill, cluster[2].stop, None)):
                sent = kavka(cluster, "produce --topic t --request-required-acks 1", stdin="a\n")
                assert sent.returncode == 0, sent.stderr
                assert next(offsets) == offset
                if end is not None:
                    end()
                    cluster.wait_for_brokers([1, 3])
                    cluster[2].start()
                    cluster.wait_for_brokers([1, 2, 3])
