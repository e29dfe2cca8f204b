"""A released cluster's ZooKeeper data and directories open whole, and its rules still hold."""

import ssl
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from kazoo.client import KazooClient

from tests.support.ruled_machines import LIST, Machine
from tests.support.zookeeper import ZooKeeper, needs_zookeeper, running_zookeeper
from tests.upgrade import archives, checks, cluster
from tests.upgrade.release import format_of

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def relocate_uploads(zookeeper: ZooKeeper, name: str, directory: Path) -> None:
    """Correct the only paths in ZooKeeper: those of each broker's uploaded certificate."""
    with closing(KazooClient(zookeeper.address)) as client:
        client.start()
        for broker_id in cluster.IDS:
            znode = f"/kafka/config/brokers/{broker_id}"
            client.set(znode, archives.relocated(client.get(znode)[0], name, directory))
        client.stop()


def require_cluster_rules(machine: Machine) -> None:
    assert machine.admitted() == ["alice", "carol"]
    assert not machine.serves("OLD")
    stored = machine.command(f"configs describe --broker {machine.id} --all")
    assert f"{LIST}={';'.join(f'User:{name}' for name in cluster.ADMITTED)} " in stored
    assert "log.retention.ms=-1 " in stored


def kill_if_running(machine: Machine) -> None:
    if machine.process is not None:
        machine.kill()


@pytest.mark.parametrize("version", archives.versions("cluster"))
def test_a_cluster_opens_whole(version, tmp_path):
    name = f"cluster-{version}"
    archives.unpack(name, tmp_path)
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper, ExitStack() as stack:
        relocate_uploads(zookeeper, name, tmp_path)
        *machines, added = [cluster.machine(n, zookeeper, tmp_path) for n in (*cluster.IDS, 4)]
        for each in (*machines, added):
            stack.callback(kill_if_running, each)
        for each in machines:
            each.launch()
        for each in machines:
            each.await_ready()
        first = machines[0]
        address = {"bootstrap.servers": first.bootstrap}
        checks.await_replicas(address, len(machines))

        checks.require_whole(address, format_of(version))
        partners = f"127.0.0.1:{first.ports['PARTNERS']}"
        checks.require_user({"bootstrap.servers": partners, "security.protocol": "SASL_PLAINTEXT"})
        for each in machines:
            require_cluster_rules(each)
            assert each.serves("PUBLIC_PLAIN")
            uploaded = str(tmp_path / "uploaded/ca.crt")
            ssl.get_server_certificate(("127.0.0.1", each.ports["SSL"]), ca_certs=uploaded)
            for complaint in ("hides", "copy a log again", "Truncated committed", "damaged"):
                assert complaint not in each.log()

        require_cluster_rules(added.start())
