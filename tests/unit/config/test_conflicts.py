"""Stored dynamic settings that a broker cannot apply."""

import pytest

from kavka.config import source_rules
from kavka.config.broker import BrokerConfig
from kavka.config.conflicts import Layers

PROTOCOLS = "listener.security.protocol.map"
FILE = {
    "zookeeper.connect": "zk",
    "listeners": "INNER://h:1,A://h:2,B://h:3",
    "listener.security.protocol.map": "INNER:PLAINTEXT,A:SSL,B:PLAINTEXT",
    "inter.broker.listener.name": "INNER",
    "source.rule.sets": "office=10.0.0.0/8",
}


def closed(config):
    return [
        name
        for name in ("INNER", "A", "B", "MANAGEMENT")
        if not source_rules.evaluate(config, name, "10.0.0.1", of_brokers=name == "INNER").allowed
    ]


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ({"log.roll.ms": "0"}, []),
        ({"listeners": "A://h:2,B://h:3", "advertised.listeners": "A://h:2"}, []),
        ({"listeners": "A://h:2"}, ["B"]),
        ({"listeners": "A://h:2,B://h:3", PROTOCOLS: "A:SSL,B:SASL_SSL"}, ["B"]),
        ({"listeners": "A://h:2,B://h:3", PROTOCOLS: "A:PLAINTEXT,B:plaintext"}, []),
        ({"listener.name.a.allowed.principals": "alice"}, ["A"]),
        ({"listener.name.a.source.deny": "@gone"}, ["A"]),
        ({"ssl.client.auth": "always"}, ["A"]),
        ({"source.deny": "@gone"}, ["A", "B", "MANAGEMENT"]),
        ({"source.rule.sets": "office=x", "listener.name.b.source.allow": "@office"}, ["B"]),
    ],
)
def test_the_others_are_applied_and_only_unguarded_listeners_close(stored, expected):
    config = BrokerConfig(FILE)
    config.set_dynamic(Layers({"log.retention.bytes": "7"}, {**stored, "log.retention.ms": "-1"}))
    assert (config.retention_ms, config.get_int("log.retention.bytes")) == (-1, 7)
    assert (len(config.rejected), closed(config)) == (1, expected)
    config.set_dynamic(Layers({}, {}))
    assert (config.rejected, closed(config)) == ([], [])


def test_a_setting_may_need_one_of_the_other_layer():
    config = BrokerConfig(FILE)
    own = {"source.allow": "@lab", "log.roll.ms": "0"}
    config.set_dynamic(Layers({"source.rule.sets": "lab=10.0.0.1"}, own))
    assert config.dynamic_broker == {"source.allow": "@lab"}


def test_a_running_broker_keeps_the_previous_value():
    config = BrokerConfig(FILE)
    config.set_dynamic_broker({"log.retention.ms": "-1"})
    config.set_dynamic_broker({"log.retention.ms": "0", "log.roll.ms": "5"})
    assert (config.retention_ms, config.roll_ms) == (-1, 5)


def test_a_removed_listener_does_not_open_the_console_to_everyone():
    config = BrokerConfig(FILE | {PROTOCOLS: "INNER:SSL,A:SSL,B:PLAINTEXT"})
    config.set_dynamic_broker({"listeners": "A://h:2"})
    assert not config.gives_anonymous_full_access
