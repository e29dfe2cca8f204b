"""``kavka doctor`` tells a broker that keeps a lost leadership from an ordinary election."""

import pytest

from kavka.client.diagnostics import findings
from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrResponse
from kavka.replication.metadata import MetadataCache
from kavka.replication.replicas.controller_requests import ControllerRequests
from kavka.testing import KavkaCluster
from tests.support.cli import run


@pytest.fixture
def cluster():
    with KavkaCluster() as running:
        running.create_topic("orders")
        yield running


def doctor(cluster):
    return run("doctor", "--bootstrap-server", cluster.bootstrap_servers)


def test_a_replaced_leader_with_correct_metadata_fails(cluster, monkeypatch):
    old = cluster.leader("orders")
    replicas = cluster._nodes[old].parts.replicas
    apply = ControllerRequests.apply_leader_and_isr

    def miss_on_old_leader(requests, request):
        return (
            LeaderAndIsrResponse() if requests._replicas is replicas else apply(requests, request)
        )

    with monkeypatch.context() as patch:
        patch.setattr(MetadataCache, "supersedes", lambda *_: False)
        patch.setattr(ControllerRequests, "apply_leader_and_isr", miss_on_old_leader)
        cluster.move_leader("orders")
        examined = doctor(cluster)
    assert examined.returncode == 1
    assert f"Broker {old} still leads partitions that have another leader" in examined.stdout
    assert "[orders-0]" in examined.stdout
    assert "checks passed" not in examined.stdout


def test_elections_between_its_requests_are_no_fault(cluster, monkeypatch):
    find = findings.find_replaced_leaders
    suspicions = []

    async def find_after_an_election(client, views):
        cluster.move_leader("orders")
        suspicions.append(await find(client, views))
        return set(suspicions[-1])

    monkeypatch.setattr(findings, "find_replaced_leaders", find_after_an_election)
    assert "still leads" not in doctor(cluster).stdout
    assert [len(each) for each in suspicions] == [1, 1]
