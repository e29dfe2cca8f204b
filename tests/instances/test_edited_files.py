"""New brokers of an instance inherit the edits of the first broker's file."""

import pytest
from msgspec.structs import replace

from kavka.config.broker import BrokerConfig
from kavka.config.properties import render
from kavka.management.instances import files
from kavka.management.instances.states import State
from tests.instances.samples import instance
from tests.support.tls_broker import values

LARGE = replace(instance(State.RUNNING), settings={"log.retention.hours": "1"})


def extended(folder, edits, brokers=2):
    """Edit the first broker's file, and return a third broker's settings. None deletes a line."""
    small = replace(LARGE, nodes=LARGE.nodes[:brokers])
    created = replace(small, zookeeper=None) if brokers == 1 else small
    files.write_broker(folder, created, small.nodes[0], small.size)
    path = folder / "broker-1.properties"
    path.write_text(render({k: v for k, v in (values(path) | edits).items() if v is not None}))
    if brokers == 1:
        files.write_membership(folder, small, small.nodes[0], LARGE.size)
    files.write_broker(folder, small, LARGE.nodes[2], LARGE.size)
    return values(folder / "broker-3.properties")


@pytest.mark.parametrize("brokers", [1, 2])
def test_edits_are_inherited_except_ids_addresses_racks_and_directories(tmp_path, brokers):
    shared = {"log.encryption.enable": "true", "min.insync.replicas": "3"}
    own = {
        "broker.machine": "x",
        "broker.rack": "x",
        "log.dirs": "/elsewhere",
        "advertised.listeners": "PLAINTEXT://x:1",
        "schema.registry.listener": "127.0.0.1:1",
    }
    found = extended(tmp_path, {**shared, **own, "log.retention.hours": None}, brokers)
    assert shared.items() <= found.items() and not own.items() & found.items()
    assert "log.retention.hours" not in found
    assert (found["broker.id"], found["default.replication.factor"]) == ("3", "3")
    first_size = replace(LARGE.size, nodes=LARGE.nodes[:brokers])
    assert files.limit_settings(LARGE, first_size).items() <= found.items()


@pytest.mark.parametrize("budget", ["9000000000", None])
def test_a_new_broker_starts_with_the_first_brokers_budget(tmp_path, budget):
    found = extended(tmp_path, {"capacity.budget.bytes": budget})
    assert found.get("capacity.budget.bytes") == budget


def test_a_new_broker_does_not_inherit_a_budget_from_before_a_storage_extension(tmp_path):
    files.write_broker(tmp_path, LARGE, LARGE.nodes[0], LARGE.size)
    grown = replace(LARGE, storage=6000, extended=1)
    files.write_broker(tmp_path, grown, grown.nodes[1], grown.size)
    assert values(tmp_path / "broker-2.properties")["capacity.budget.bytes"] == "1867000000"


def test_an_expansion_keeps_what_was_set_at_creation(tmp_path, monkeypatch):
    monkeypatch.setitem(LARGE.settings, "min.insync.replicas", "1")
    assert extended(tmp_path, {}, brokers=1)["min.insync.replicas"] == "1"
    assert values(tmp_path / "broker-1.properties")["min.insync.replicas"] == "1"


def test_a_listener_that_was_secured_is_secured_on_the_new_broker(tmp_path):
    edits = {
        "listeners": "MORE://:1,SAFE://127.0.0.2:21,REPLICATION://127.0.0.1:22",
        "listener.security.protocol.map": "MORE:PLAINTEXT,SAFE:SASL_SSL,REPLICATION:PLAINTEXT",
    }
    listeners = BrokerConfig(extended(tmp_path, edits)).listeners
    assert [(e.protocol, e.port) for e in listeners] == [("SASL_SSL", 41), ("PLAINTEXT", 42)]
    assert listeners[0].host == "127.0.0.2"
