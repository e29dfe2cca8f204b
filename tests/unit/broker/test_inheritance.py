"""The settings that a starting broker takes from its cluster, its machine and its file."""

import asyncio
import json

import pytest

from kavka.broker.cluster.standalone_migration import write_nodes
from kavka.broker.inheritance import listener_base, users
from kavka.broker.inheritance.service import InheritedSettings
from kavka.broker.security import stored_secrets
from kavka.config.allowed_users import NOBODY
from kavka.config.broker import BrokerConfig
from kavka.replication import znodes
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.membership.registration import prepare_store
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import SystemClock
from tests.support.tls_broker import generate, values

LIST = "listener.name.sasl_plaintext.allowed.principals"
FILE = {"zookeeper.connect": "zk", "listeners": "PLAINTEXT://h:1,SASL_PLAINTEXT://h:2"}
A, B, AB, BC = "User:a", "User:b", "User:a;User:b", "User:b;User:c"
NODE = 101


class Cluster:
    """A store in which brokers 1 and 2 run, and broker 101 is about to start."""

    async def open(self, path):
        self.store = await LocalStore.open(str(path), SystemClock())
        await prepare_store(self.store)
        await write_nodes(self.store, [(znodes.broker_path(n), b"") for n in (1, 2)])
        self.overrides = OverrideStore(self.store, SystemClock())

    async def set_lists(self, copies, of_cluster=(), **more):
        for principals in of_cluster:
            parent = f"{znodes.MANAGEMENT}/allowed-users"
            body = json.dumps({"principals": principals, "brokers": [1, 2], **more}).encode()
            nodes = [(znodes.MANAGEMENT, b""), (parent, b""), (f"{parent}/sasl_plaintext", body)]
            await write_nodes(self.store, nodes)
        for node, value in copies.items():
            await self.overrides.alter("brokers", str(node), {LIST: value})

    async def unregister(self, node):
        await self.store.delete(znodes.broker_path(node))

    async def own(self):
        return await self.overrides.read("brokers", str(NODE))

    async def start(self, file=FILE, first=None):
        before = await self.own()
        self.inherited = InheritedSettings(BrokerConfig(file), NODE, self.store, self.overrides)
        await self.inherited.plan(first, has_new_disk=False)
        assert await self.own() == before, "a process with the same id may be running"
        await self.inherited.save()
        return await self.own()


@pytest.fixture
def run():
    with asyncio.Runner() as runner:
        yield runner.run


@pytest.fixture
def cluster(run, tmp_path):
    created = Cluster()
    run(created.open(tmp_path / "store"))
    yield created
    created.inherited.close()
    run(created.store.close())


@pytest.mark.parametrize(
    ("copies", "of_cluster", "expected"),
    [
        pytest.param({1: AB, 2: BC}, [], B, id="different"),
        pytest.param({1: A, 2: B}, [], NOBODY, id="disjoint"),
        pytest.param({1: A, 2: ""}, [], A, id="empty"),
        pytest.param({2: A}, [], A, id="only one"),
        pytest.param({1: AB, 2: AB, 9: A}, [], AB, id="a retired broker's"),
        pytest.param({1: AB, 2: A}, [AB], AB, id="a deliberate override"),
        pytest.param({1: A, 2: A}, [AB], A, id="changed by a script"),
        pytest.param({1: A, 2: A}, [None], A, id="set by a script"),
        pytest.param({1: A, 2: A, NODE: BC}, [A], A, id="returning"),
        pytest.param({NODE: A}, [None], None, id="lifted meanwhile"),
    ],
)
def test_a_new_brokers_list(run, cluster, copies, of_cluster, expected):
    run(cluster.set_lists(copies, of_cluster))
    assert run(cluster.start()).get(LIST) == expected


def test_one_brokers_wider_list_does_not_lift_that_in_the_files(run, cluster):
    run(cluster.set_lists({1: AB}))
    assert run(cluster.start({**FILE, LIST: A})) == {}


@pytest.mark.parametrize(("of_cluster", "expected"), [([], BC), ([AB], B)])
def test_a_member_is_restricted_only_by_a_change_that_it_missed(run, cluster, of_cluster, expected):
    run(write_nodes(cluster.store, [(znodes.known_broker_path(NODE), b"")]))
    run(cluster.set_lists({1: AB, 2: AB, NODE: BC}, of_cluster))
    assert run(cluster.start()) == {LIST: expected}


@pytest.mark.parametrize(
    ("copies", "of_cluster", "expected"),
    [({1: AB, 2: AB}, AB, AB), ({}, None, None), ({1: A, 2: A}, AB, A)],
    ids=["replaced", "lifted", "then narrowed by a script"],
)
def test_a_member_that_was_down_takes_the_list(run, cluster, copies, of_cluster, expected):
    run(write_nodes(cluster.store, [(znodes.known_broker_path(NODE), b"")]))
    run(cluster.set_lists({**copies, NODE: BC}, [of_cluster], absent=[NODE]))
    assert run(cluster.start()).get(LIST) == expected


def test_a_dead_brokers_copy_does_not_keep_a_list_in_force(run, cluster):
    topic = json.dumps({"version": 1, "partitions": {"0": [1, 2]}}).encode()
    run(write_nodes(cluster.store, [(f"{znodes.TOPICS}/t", topic)]))
    run(cluster.unregister(2))
    run(cluster.set_lists({1: A, 2: AB}, [AB]))
    assert run(cluster.start()) == {LIST: A}


@pytest.mark.parametrize(
    ("first", "own", "expected"),
    [("new", "taken", "new"), (None, "taken", None), ("new", "its own", "its own")],
)
def test_a_further_broker_follows_the_logins_that_it_shares(run, cluster, first, own, expected):
    name = "listener.name.sasl_plaintext.plain.sasl.jaas.config"
    file = FILE | {"password.encoder.secret": "0123456789abcdef"}
    config = BrokerConfig(file)

    def store(node, value):
        encrypted = stored_secrets.encrypt_secrets(config, {name: value} if value else {})
        run(cluster.overrides.alter("brokers", str(node), encrypted))

    store(1, "taken")
    run(cluster.start(file, first=1))
    cluster.inherited.close()
    run(write_nodes(cluster.store, [(znodes.known_broker_path(NODE), b"")]))
    store(1, first)
    store(NODE, own)
    found, _ = stored_secrets.decrypt_secrets(config, run(cluster.start(file, first=1)))
    assert found.get(name) == expected


def test_a_running_further_broker_follows_a_shared_rule(run, cluster):
    run(cluster.overrides.alter("brokers", "1", {"source.allow": "10.0.0.0/8"}))
    run(cluster.start(first=1))
    taken = asyncio.Event()
    cluster.overrides.subscribe("brokers", lambda name, _: name == str(NODE) and taken.set())
    narrower = {"source.allow": "10.1.0.0/16"}
    run(cluster.overrides.alter("brokers", "1", {**narrower, "source.deny": "10.1.1.1"}))
    run(asyncio.wait_for(taken.wait(), 60))
    assert run(cluster.own()) == narrower


def test_a_list_that_is_set_during_the_start_is_taken(run, cluster):
    assert run(cluster.start()) == {}
    taken = asyncio.Event()
    cluster.overrides.subscribe("brokers", lambda name, _: name == str(NODE) and taken.set())
    run(cluster.set_lists({1: A, 2: A}, [A]))
    run(asyncio.wait_for(taken.wait(), 60))
    assert run(cluster.own()) == {LIST: A}


def test_a_list_that_is_set_while_the_logs_load_is_taken_before_the_broker_listens(run, cluster):
    async def start():
        await cluster.inherited.plan(None, has_new_disk=True)
        await cluster.set_lists({1: A, 2: A}, [A])
        await cluster.inherited.save()
        return cluster.overrides.cached("brokers").get(str(NODE))

    cluster.inherited = InheritedSettings(
        BrokerConfig(FILE), NODE, cluster.store, cluster.overrides
    )
    assert run(start()) == {LIST: A}


def test_the_brokers_own_user_is_never_barred():
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    login = f'{module} required username="broker" password="x";'
    shared = {"inter.broker.listener.name": "SASL_PLAINTEXT", "sasl.jaas.config": login}
    config = BrokerConfig(FILE | shared)
    assert users.combine(config, "SASL_PLAINTEXT", [AB, BC]) == "User:b;User:broker"
    assert users.combine(config, "PLAINTEXT", [AB, BC]) == B


def test_the_brokers_certificates_are_never_barred(tmp_path):
    generate(tmp_path, "--host", "h")
    mutual = {
        "listeners": "SSL://h:1",
        "inter.broker.listener.name": "SSL",
        "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:.+/own/",
        "super.users": "User:a;User:barred",
    }
    config = BrokerConfig(FILE | values(tmp_path / "server.tls.properties") | mutual)
    assert users.combine(config, "SSL", [AB, BC]) == f"{AB};User:own"


def public(host, port, outside):
    return {
        "listeners": f"PLAINTEXT://{host}:{port},PUBLIC_PLAIN://:{port + 1}",
        "advertised.listeners": f"PLAINTEXT://{host}:{port},PUBLIC_PLAIN://nat:{outside}",
    }


@pytest.mark.parametrize("is_taken", [False, True])
def test_a_further_broker_takes_a_free_public_address_and_its_rules(run, cluster, is_taken):
    rule = {"listener.name.public_plain.source.allow": "10.0.0.0/8"}
    run(cluster.overrides.alter("brokers", "1", {**public("h", 1, 5), **rule, "log.roll.ms": "9"}))
    run(cluster.overrides.alter("brokers", "2", public("i", 1, 105 if is_taken else 6)))
    expected = public("h", 101, 105)
    if is_taken:
        expected = dict.fromkeys(expected, "PLAINTEXT://h:101")
    assert run(cluster.start(first=1)) == expected | rule


@pytest.mark.parametrize("has_base", [False, True])
def test_only_overrides_with_a_base_follow_the_file(run, cluster, has_base):
    stored = public("h", 1, 5)
    run(cluster.overrides.alter("brokers", str(NODE), stored))
    if has_base:
        config = BrokerConfig({"listeners": "PLAINTEXT://h:1"})
        run(listener_base.record(cluster.store, NODE, config, stored))
    for host in ("moved", "again"):
        found = run(cluster.start({"listeners": f"PLAINTEXT://{host}:1"}))
        assert found == (public(host, 1, 5) if has_base else stored)
