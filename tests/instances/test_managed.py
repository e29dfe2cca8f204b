"""Instances with the managed profile."""

import ssl

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from msgspec.structs import replace

from kavka.config.broker import BrokerConfig
from kavka.management.instances import files, managed, operations, ports
from kavka.management.instances.edits import with_edits
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import Home
from kavka.management.instances.security import Login, java_client_file
from kavka.management.instances.states import Operation, State
from tests.instances.conftest import finish
from tests.instances.samples import PASSWORD
from tests.support.broker_process import free_port
from tests.support.browser import Browser
from tests.support.cli import run
from tests.support.zookeeper import needs_zookeeper

MANAGED = {"profile": "managed", "login": Login("alice", PASSWORD)}
SHARED_HOST = "127.0.0.1:9093,127.0.0.1:9103,127.0.0.1:9113"


@pytest.fixture
def plan(tmp_path, monkeypatch):
    """Return a function that records an instance on an idle machine, without starting it."""
    monkeypatch.setattr(operations, "wake", lambda folder: None)
    monkeypatch.setattr(ports, "is_free", lambda port, host: True)
    monkeypatch.setattr(ports, "is_local", lambda host: True)

    def record(name="orders", port=None, settings=None, **options):
        spec = operations.InstanceSpec(name=name, **MANAGED | options)
        return operations.create(Home(tmp_path), spec, "me", port=port, settings=settings).read()

    return record


def test_each_broker_of_each_instance_has_the_services_ports(plan):
    assert plan("one").addresses == "127.0.0.1:9093,127.0.0.2:9093,127.0.0.3:9093"
    assert plan("two").addresses == "127.0.1.1:9093,127.0.1.2:9093,127.0.1.3:9093"


def test_brokers_share_the_only_loopback_address(plan, monkeypatch):
    monkeypatch.setattr(ports, "is_local", lambda host: host == "127.0.0.1")
    assert plan().addresses == SHARED_HOST


def test_replication_stays_on_loopback_with_a_reachable_host(plan):
    instance = plan(host="127.example.org")
    assert instance.addresses == SHARED_HOST.replace("127.0.0.1", "127.example.org")
    assert set(map(instance.inter_broker_host, instance.nodes)) == {"127.0.0.1"}


@pytest.mark.parametrize(
    ("busy", "addresses"),
    [
        ("127.0.0.1:9011", "127.0.1.1:9093,127.0.1.2:9093,127.0.1.3:9093"),
        ("127.0.0.2:9091", "127.0.0.1:9093,127.0.0.1:9103,127.0.0.3:9093"),
        (":9095", "127.0.0.1:9103,127.0.0.2:9103,127.0.0.3:9103"),
    ],
)
def test_taken_ports_are_avoided(plan, monkeypatch, busy, addresses):
    monkeypatch.setattr(ports, "is_free", lambda port, host: not f"{host}:{port}".endswith(busy))
    assert plan().addresses == addresses


@pytest.mark.parametrize("has_more_hosts", [True, False])
def test_no_address_is_allocated_twice(plan, monkeypatch, has_more_hosts):
    monkeypatch.setattr(ports, "is_local", lambda host: has_more_hosts or host == "127.0.0.1")
    instances = [
        plan("plain", profile="default"),
        plan("cores", settings={"brokers.per.machine": "2"}),
        plan("large", flavour="none", brokers=50),
        plan("given", flavour="none", brokers=50, port=20_000),
        plan("later", profile="default"),
    ]
    added = managed.more_nodes(instances[1], [4, 5], instances)
    instances[1] = replace(instances[1], nodes=instances[1].nodes + added)
    addresses = [address for each in instances for address in ports.reserved_by(each)]
    assert len(addresses) == len(set(addresses))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"login": None}, "requires a user"),
        ({"profile": "default", "public": True}, "requires the managed profile"),
        ({"port": 82}, "at least 83"),
    ],
)
def test_options_that_do_not_fit_are_refused(plan, options, message):
    with pytest.raises(InstanceError, match=message):
        plan(**options)


def test_the_ports_require_sasl_in_a_release_without_the_setting(plan):
    instance = plan()
    settings = files.network_settings(instance, instance.nodes[1], 3)
    assert settings.pop("sasl.required") == "true"
    protocols = {each.port: each.protocol for each in BrokerConfig(settings).listeners}
    assert protocols == {9093: "SASL_SSL", 9091: "SASL_PLAINTEXT", 9011: "SASL_SSL"}


def test_a_new_broker_keeps_its_host_when_the_first_ones_listeners_were_edited(plan):
    instance = plan(brokers=2)
    first, new = (files.network_settings(instance, node, 2) for node in instance.nodes)
    edited = first | {"listeners": first["listeners"].rpartition(",")[0]}
    listeners = with_edits(new, edited, [first])["listeners"]
    assert listeners == "INTERNAL_SASL_SSL://127.0.0.2:9093,REPLICATION://127.0.0.2:9091"


@pytest.mark.parametrize(
    ("profile", "settings", "has_acls"),
    [
        ("managed", {}, True),
        ("default", {"zookeeper.set.acl": "True"}, True),
        ("default", {}, True),
        ("strict", {}, True),
        ("default", {"zookeeper.set.acl": "false"}, False),
    ],
)
def test_brokers_get_a_zookeeper_login_for_acls(plan, tmp_path, profile, settings, has_acls):
    instance = plan(profile=profile, settings=settings)
    folder = tmp_path / instance.id
    (folder / "certs").mkdir()
    (folder / "certs" / "server.tls.properties").touch()
    written = files.broker_settings(folder, instance, instance.nodes[0], instance.size)
    assert (written["zookeeper.set.acl"].lower() == "true") == has_acls
    assert ("zookeeper.digest" in written) == has_acls


def assert_ports_need_credentials(folder, node, scratch):
    instance = folder.read()
    for listener in ("INTERNAL_SASL_SSL", "PUBLIC_SASL_SSL", "CROSS_VPC", "REPLICATION"):
        endpoint = managed.endpoint(instance, node, listener)
        file = java_client_file(folder.path, instance)
        if listener == "REPLICATION":
            file = folder.path / "own.properties"
        right = file.read_text()
        wrong = right.replace('";', 'x";')  # the password comes last
        anonymous = right.replace("SASL_", "")
        for settings, status in ((right, 0), (wrong, 1), (anonymous, 1)):
            scratch.write_text(settings)
            address = f"{endpoint.host}:{endpoint.port}"
            done = run("topics", "list", "-b", address, "--command-config", str(scratch))
            assert done.returncode == status, (endpoint, done)


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_every_port_needs_credentials_after_scaling_and_a_restart(home, tmp_path):
    port = free_port(0, 80, 82, 84, 282, 382) + 82
    spec = operations.InstanceSpec(name="safe", brokers=1, public=True, unit="MB", **MANAGED)
    folder = operations.create(home, spec, "me", port=port)
    finish(folder)
    operations.extend(folder, "me", brokers=2)
    finish(folder)
    operations.submit(folder, Operation.RESTART, "me")
    finish(folder)
    instance = folder.read()
    assert instance.state is State.RUNNING
    assert instance.addresses == f"127.0.0.1:{port},127.0.0.2:{port}"
    for node in instance.nodes:
        assert_ports_need_credentials(folder, node, tmp_path / "client.properties")
    assert {e.stat().st_mode & 0o777 for e in folder.path.glob("certs/clients/*")} == {0o600}

    trust = ssl.create_default_context(cafile=folder.path / "certs" / "ca.crt")
    browser = Browser(instance.consoles[1], trust)
    assert browser.get("/api/v1/instances").status == 401
    browser.send("POST", "/api/v1/session", {"name": "alice", "password": PASSWORD})
    assert f"127.0.0.2:{port}" in browser.get("/instances").text
    assert f"127.0.0.2:{port + 2}" in browser.get("/instances/safe").text

    zookeeper = KazooClient(f"127.0.0.1:{instance.zookeeper}/kavka")
    zookeeper.start(60)
    try:
        with pytest.raises(NoAuthError):
            zookeeper.get("/config/users/alice")
        with pytest.raises(NoAuthError):
            zookeeper.create("/config/users/bob")
    finally:
        zookeeper.stop()
        zookeeper.close()
