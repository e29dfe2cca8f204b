"""Reassignments between brokers and log directory moves, under load."""

import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import pytest
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource

from kavka.protocol.messages.k34_alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from kavka.protocol.messages.k35_describe_log_dirs import (
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
)
from tests.cluster.java_tools import REASSIGN, replicas, server
from tests.cluster.kafka_cluster import Cluster, Member
from tests.cluster.verifiable_writer import Writer, compare_replicas, log_directory, verify_records
from tests.java import run_tool
from tests.support.broker_process import wait_for
from tests.support.kafka_tools import NEW
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.java, needs_zookeeper]

TOPIC = "t"
ANY = "any"


@pytest.fixture
def cluster(zookeeper: ZooKeeper, tmp_path: Path) -> Iterator[Cluster]:
    """Run four brokers with two log directories each, ``a`` and ``b``."""
    members = Cluster(zookeeper, tmp_path, 4, {"log.segment.delete.delay.ms": "0"})
    for member in members.members.values():
        member.settings["log.dirs"] = f"{member.data_dir}/a,{member.data_dir}/b"
    try:
        yield members.start()
    except BaseException:
        print(members.logs())
        raise
    finally:
        members.stop()


def plan(
    path: Path, assignment: Mapping[int, Sequence[int]], directories: Mapping[int, Sequence[str]]
) -> tuple[str, str]:
    """Write a reassignment JSON file, and return the tool's arguments for it."""
    partitions = [
        {
            "topic": TOPIC,
            "partition": index,
            "replicas": targets,
            "log_dirs": directories.get(index, [ANY] * len(targets)),
        }
        for index, targets in assignment.items()
    ]
    path.write_text(json.dumps({"version": 1, "partitions": partitions}))
    return "--reassignment-json-file", str(path)


def reassign(cluster: Cluster, *arguments: str) -> str:
    return run_tool(NEW, REASSIGN, *server(cluster), *arguments).stdout


def directory_of(member: Member, index: int) -> str:
    """Return the log directory that holds a replica."""
    directory = log_directory(member, TOPIC, index)
    assert directory is not None
    return str(directory.parent)


def other_directory(member: Member, index: int) -> str:
    """Return the broker's log directory that does not hold the replica."""
    current = directory_of(member, index)
    (other,) = {f"{member.data_dir}/a", f"{member.data_dir}/b"} - {current}
    return other


def move(member: Member, index: int, path: str) -> None:
    """Request a move of a replica to another log directory of the same broker."""
    topic = AlterReplicaLogDirTopic(name=TOPIC, partitions=[index])
    request = AlterReplicaLogDirsRequest(dirs=[AlterReplicaLogDir(path=path, topics=[topic])])
    with WireClient(member.port) as client:
        (result,) = client.call(request, AlterReplicaLogDirsResponse, 1).results
    assert [each.error_code for each in result.partitions] == [0]


def limit_moves(cluster: Cluster, member: Member, rate: str) -> None:
    """Throttle a broker's log directory moves to ``rate`` bytes per second."""
    name = "replica.alter.log.dirs.io.max.bytes.per.second"
    entry = ConfigEntry(name, rate, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(
        ConfigResource.Type.BROKER, str(member.broker_id), incremental_configs=[entry]
    )
    admin = cluster.admin()
    admin.incremental_alter_configs([resource])[resource].result(30)


def described(member: Member, index: int) -> dict[str, DescribeLogDirsPartition]:
    """Return a broker's DescribeLogDirs results for a partition, by directory."""
    request = DescribeLogDirsRequest(topics=None)
    with WireClient(member.port) as client:
        directories = client.call(request, DescribeLogDirsResponse, 1).results
    return {
        directory.log_dir: partition
        for directory in directories
        for topic in directory.topics
        if topic.name == TOPIC
        for partition in topic.partitions
        if partition.partition_index == index
    }


def is_settled(member: Member, index: int, path: str) -> bool:
    """Return whether a replica is in this directory only, with no move in progress."""
    found = described(member, index)
    return list(found) == [path] and not found[path].is_future_key


@pytest.mark.long
def test_replicas_move_to_other_brokers_and_directories_while_they_are_written(
    cluster: Cluster, tmp_path: Path
) -> None:
    cluster.create(TOPIC, replica_assignment=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
    writer = Writer(cluster, TOPIC, size=4000).start()
    # Reassign to brokers 2, 3 and 4, with explicit directories for the new replicas. One existing
    # replica also changes its directory.
    assignment = {0: [2, 3, 4], 1: [3, 4, 2], 2: [4, 2, 3]}
    on_4 = [f"{cluster[4].data_dir}/{name}" for name in ("b", "a", "b")]
    moved = other_directory(cluster[3], 0)
    directories = {0: [ANY, moved, on_4[0]], 1: [ANY, on_4[1], ANY], 2: [on_4[2], ANY, ANY]}
    named = plan(tmp_path / "plan", assignment, directories)
    throttle = ("--throttle", "10000000", "--replica-alter-log-dirs-throttle", "10000000")
    begun = reassign(cluster, *named, "--execute", *throttle)
    assert "Successfully started partition reassignments for t-0,t-1,t-2" in begun
    assert begun.count("log directory to") == 4

    def done() -> bool:
        output = reassign(cluster, *named, "--verify")
        return (
            output.count("is completed") == 3
            and output.count("completed successfully") == 4
            and "Clearing topic-level throttles" in output
        )

    wait_for("the metadata update", lambda: replicas(cluster, TOPIC) == assignment, 90)
    wait_for("the move to end", done, 90)
    cluster.wait_for_isr(TOPIC, 3)
    for index in range(3):
        wait_for("an old replica to go", lambda index=index: not described(cluster[1], index))
        assert is_settled(cluster[4], index, on_4[index]), described(cluster[4], index)
    assert is_settled(cluster[3], 0, moved)
    writer.progress()

    # Move leaders and followers between the directories of their brokers.
    leaders = {index: cluster.leader(TOPIC, index) for index in range(3)}
    targets = [
        (member, index, other_directory(member, index))
        for index, leader in leaders.items()
        for member in (leader, cluster[4])
    ]
    for member, index, path in dict.fromkeys(targets):
        move(member, index, path)
    for member, index, path in targets:
        wait_for(
            f"{index} to be in {path}",
            lambda member=member, index=index, path=path: is_settled(member, index, path),
        )
    writer.progress()
    assert {index: cluster.leader(TOPIC, index) for index in range(3)} == leaders

    # Cancel a log directory move and a reassignment. A throttle lets the first fetch of 1 MB pass.
    wait_for("more records than two fetches return", lambda: len(writer.acknowledged[0]) > 600)
    index, leader = 0, leaders[0]
    source, target = directory_of(leader, index), other_directory(leader, index)
    back = plan(tmp_path / "back", {0: [2, 3, 1]}, {})
    cluster[1].stop()
    cluster.wait_for_brokers({2, 3, 4})  # only the tool rejects a stopped broker, by the metadata
    rejected = run_tool(NEW, REASSIGN, *server(cluster), *back, "--execute", check=False)
    assert rejected.returncode != 0
    cluster[1].start()
    cluster.wait_for_brokers({1, 2, 3, 4})
    reassign(cluster, *back, "--execute", "--throttle", "1")
    limit_moves(cluster, leader, "1000")
    move(leader, index, target)
    wait_for("a copy", lambda: len(described(leader, index)) == 2)
    assert described(leader, index)[target].is_future_key
    listed = reassign(cluster, "--list")
    assert "t-0: replicas: 2,3,1,4. adding: 1. removing: 4." in listed
    wait_for("a replica that is behind", lambda: described(cluster[1], 0))
    assert 1 not in cluster.isr(TOPIC)
    move(leader, index, source)
    assert is_settled(leader, index, source)
    cancelled = reassign(cluster, *back, "--cancel")
    assert "Successfully cancelled partition reassignment for: t-0" in cancelled
    wait_for("the metadata update", lambda: replicas(cluster, TOPIC)[0] == [2, 3, 4])
    wait_for("the cancelled replica's deletion", lambda: not described(cluster[1], 0))
    writer.progress()
    # Repeat the reassignment and let it complete.
    reassign(cluster, *back, "--execute")
    wait_for("the move to end", lambda: replicas(cluster, TOPIC)[0] == [2, 3, 1], 60)
    wait_for("the old replica to go", lambda: not described(cluster[4], 0))
    writer.progress()
    writer.stop()
    verify_records(writer)
    assert compare_replicas(cluster, TOPIC, replicas=3) > 1_000_000
