"""Truncation keeps every record on disk, even if nothing detects that the leader is wrong."""

import pytest

from kavka.client.diagnostics.findings import health_findings
from kavka.client.diagnostics.health_checks import Facts
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.replication import znodes
from kavka.replication.fetching import reconciliation
from kavka.storage.directories.log_directories import DataLoss, LogDirectories
from kavka.storage.log.epochs import EpochEndOffset
from kavka.storage.log.log import Log
from kavka.storage.log.truncated_files import files_of, load_tails
from tests.simulator.clients import values_of
from tests.simulator.cluster import TP, Cluster
from tests.simulator.restores import restore_disk, snapshot
from tests.simulator.store import SimStore
from tests.support.logs import append, batch

pytestmark = pytest.mark.simulator

VALUES = [b"%0100d" % number for number in range(100)]


def set_aside(cluster: Cluster, number: int, directory: str = "/data/t-0") -> list[bytes]:
    fs = cluster.nodes[number].fs
    return [
        value
        for tail in load_tails(fs, directory)
        for file in files_of(fs, f"{directory}/{tail.name}")
        for _, value in values_of(fs.read_bytes(file.path))
    ]


def report(cluster: Cluster, number: int) -> DescribeHealthResponse:
    return cluster.call(number, DescribeHealthRequest(), DescribeHealthResponse, 0)


@pytest.fixture
def erased(monkeypatch) -> Cluster:
    """A cluster whose last leader came back, unnoticed, with 10 of 100 records."""
    monkeypatch.setattr(LogDirectories, "loss", lambda *_: DataLoss.NONE)
    cluster = Cluster()
    cluster.produce(*VALUES[:10])
    image = snapshot(cluster.nodes[1])
    for first in range(10, 100, 10):
        cluster.produce(*VALUES[first : first + 10])
    cluster.wait(cluster.replicas_match)
    for node in reversed(cluster.nodes.values()):
        node.process.loop.start(node.process.stop())
        cluster.wait(lambda node=node: not node.is_up)
    image.rename("/data", "/restored")
    restore_disk(cluster.nodes[1], image)
    cluster.nodes[1].settings["log.dirs"] = "/restored"
    for node in cluster.nodes.values():
        node.start()
        cluster.wait(lambda node=node: node.is_ready)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3} and cluster.replicas_match())
    assert cluster.log(2).log_end_offset == 10
    return cluster


def test_an_older_copy_that_leads_raises_the_alarm_until_an_operator_decides(erased) -> None:
    node = erased.nodes[2]
    node.kill(power=True)
    node.settings |= {"log.truncated.retention.ms": "0", "log.truncated.retention.bytes": "0"}
    node.start()
    erased.world.run(erased.world.now + 20)
    assert set_aside(erased, 2) == set_aside(erased, 3) == VALUES[10:]
    reports = {number: report(erased, number) for number in erased.nodes}
    assert [each.truncated_partitions for each in reports.values()] == [0, 1, 1]
    [path] = reports[2].truncated_places
    assert path.endswith("-committed-10-99")
    findings = health_findings(Facts(erased.controller(), [1, 2, 3], reports, [], {}))
    assert any(path in each.detail for each in findings)
    node.fs.remove_tree(path)
    erased.world.run(erased.world.now + 11)
    assert (report(erased, 2).truncated_partitions, report(erased, 2).truncated_bytes) == (0, 0)


@pytest.mark.parametrize("is_down", [False, True])
def test_the_records_outlast_a_reassignment_but_not_their_topic(erased, is_down: bool) -> None:
    def directories(number: int) -> list[str]:
        return [name for name in erased.nodes[number].fs.listdir("/data") if "t-0" in name]

    async def create(path: str, data: bytes) -> None:
        await SimStore(erased.zookeeper, 0, erased.outside).create(path, data)

    plan = b'{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[1,2]}]}'
    node = erased.nodes[3]
    if is_down:
        node.kill(power=False)
        erased.wait(lambda: erased.isr() == {1, 2})
    erased.run(create("/admin/reassign_partitions", plan))
    erased.wait(lambda: erased.zookeeper.replicas(TP) == [1, 2])
    node.start_unless_up()
    erased.wait(lambda: node.is_ready and directories(3) != ["t-0"])
    erased.run(create(f"{znodes.DELETE_TOPICS}/t", b""))
    erased.wait(lambda: not directories(2), 90)
    assert report(erased, 2).truncated_bytes == 0
    [stray] = directories(3)
    assert set_aside(erased, 3, f"/data/{stray}") == VALUES[10:]
    [path] = report(erased, 3).truncated_places
    node.kill(power=False)
    node.start()
    erased.wait(lambda: node.is_ready)
    assert report(erased, 3).truncated_places == [path]
    node.fs.remove_tree(f"/data/{stray}")
    erased.world.run(erased.world.now + 11)
    assert (report(erased, 3).truncated_partitions, report(erased, 3).truncated_bytes) == (0, 0)


@pytest.mark.parametrize("is_compacted", [True, False])
def test_an_epoch_that_compaction_has_removed_raises_no_alarm(is_compacted, monkeypatch) -> None:
    def rejected_once(*arguments):  # as by a leader that has just changed its epoch
        monkeypatch.undo()
        request = reconciliation.batch_request(*arguments)
        request.topics[0].partitions[0].current_leader_epoch += 1
        return request

    monkeypatch.setattr(reconciliation, "batch_request", rejected_once)
    cluster = Cluster()
    cluster.produce(b"shared")
    cluster.wait(cluster.replicas_match)
    for _ in range(2):  # makes room for two more epochs
        cluster.nodes[3].kill(power=False)
        cluster.wait(lambda: cluster.isr() == {1, 2})
        cluster.nodes[3].start()
        cluster.wait(lambda: cluster.isr() == {1, 2, 3} and cluster.nodes[3].is_ready)
    cluster.nodes[1].kill(power=False)
    # Broker 3 has epoch 1. In its place the next leader has a gap, or else more records of epoch 0.
    append(cluster.log(3), b"committed", epoch=1)
    cluster.log(3).advance_high_watermark(2)
    if not is_compacted:
        append(cluster.log(2), b"rival")
    cluster.log(2).append_as_follower(batch(b"latest", base_offset=2, leader_epoch=2)[1])
    cluster.wait(lambda: cluster.log(3).log_end_offset == 3)
    assert set_aside(cluster, 3) == [b"committed"]
    assert report(cluster, 3).truncated_partitions == (not is_compacted)


def test_a_copied_log_without_a_high_watermark_is_kept_quietly_for_a_time(monkeypatch) -> None:
    cluster = Cluster(log_truncated_retention_ms="25000")
    # This is a leader's response if the epochs of a copied log exceed its own.
    monkeypatch.setattr(Log, "end_offset_for_epoch", lambda *_: EpochEndOffset(-1, -1))
    cluster.nodes[1].kill(power=False)
    for value in VALUES:
        for number in (2, 3):
            append(cluster.log(number), value)
    assert cluster.world.run(cluster.world.now + 20, lambda: cluster.leads(2))
    cluster.world.run(cluster.world.now + 15)
    assert set_aside(cluster, 3) == VALUES
    assert report(cluster, 3).truncated_partitions == 0
    cluster.world.run(cluster.world.now + 25)
    assert set_aside(cluster, 3) == []
