"""Instances with ``brokers.per.machine``."""

import asyncio
import signal
from types import SimpleNamespace

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from msgspec.structs import replace

from kavka.management.instances import further_brokers, operations, ports
from kavka.management.instances.home import SUPERVISOR
from kavka.management.instances.instance import Node
from kavka.management.instances.process import find
from kavka.management.instances.states import Operation
from kavka.runtime import cgroups, platform
from tests.instances.conftest import finish
from tests.support.broker_process import free_port, wait_for
from tests.support.zookeeper import needs_zookeeper

TWO = {"brokers.per.machine": "2"}


@pytest.mark.parametrize(
    ("step", "port"), [({}, None), ({}, 20_000), ({"brokers.per.machine.step": "100"}, None)]
)
def test_every_broker_gets_ports_of_its_own(monkeypatch, step, port):
    monkeypatch.setattr(ports, "is_free", lambda port, host: True)
    further = further_brokers.offsets(further_brokers.resolve(TWO | step, 2))
    nodes = ports.nodes([1, 2], set(), port, further)
    nodes += ports.more_nodes([3], ports.of(nodes), nodes[-1])
    assert len(ports.of(nodes)) == 3 * 5


@pytest.mark.parametrize(("cores", "gibibytes", "count"), [(2, 64, "1"), (64, 2, "2")])
def test_auto_respects_a_containers_limits(monkeypatch, cores, gibibytes, count):
    monkeypatch.setattr(platform, "usable_cores", lambda: 64)
    monkeypatch.setattr(cgroups, "cpu_limits", lambda: [cores])
    monkeypatch.setattr(cgroups, "memory_limits", lambda: [(0, gibibytes << 30)])
    resolved = further_brokers.resolve({"brokers.per.machine": "auto"}, 2)
    assert resolved["brokers.per.machine"] == count


def as_rewritten_by_0_7(instance):
    return replace(instance, nodes=[replace(node, further=()) for node in instance.nodes])


@pytest.mark.parametrize(("line", "forgotten"), [("broker.machine=broker-1", True), ("", False)])
def test_only_brokers_that_were_once_counted_are_restored(tmp_path, line, forgotten):
    (tmp_path / "broker-1.properties").write_text(line)
    settings = further_brokers.resolve(TWO, 1)
    instance = SimpleNamespace(nodes=[Node(1, 9092, 9192, 9292)], settings=settings)
    assert further_brokers.were_forgotten(tmp_path, instance) == forgotten


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_an_instance_is_created_extended_and_restarted(home):
    port = free_port(*(at + more for at in range(3) for more in (0, 100, 200, 300, 1000, 1100)))
    spec = operations.InstanceSpec(name="cores", brokers=1, unit="MB")
    folder = operations.create(home, spec, "me", port=port, settings=TWO)
    finish(folder)
    supervisor = find(folder.path / f"{SUPERVISOR}.pid")
    supervisor.signal(signal.SIGKILL)
    asyncio.run(supervisor.ended())
    folder.change(as_rewritten_by_0_7)
    operations.extend(folder, "me", brokers=3)
    finish(folder)
    assert [node.further for node in folder.read().nodes] == [(1000,)] * 3
    admin = AdminClient({"bootstrap.servers": folder.read().addresses, "log_level": 0})
    wait_for("six brokers", lambda: len(admin.list_topics(timeout=60).brokers) == 6)
    admin.create_topics([NewTopic("t", 12, 3)])["t"].result(60)
    topic = wait_for("the topic", lambda: admin.list_topics(timeout=60).topics.get("t"))
    for partition in topic.partitions.values():
        assert {node % 1000 for node in partition.replicas} == {1, 2, 3}
    operations.submit(folder, Operation.ROLL, "me")
    finish(folder)
    assert (folder.read().state, folder.read().past[0].error) == ("RUNNING", None)
