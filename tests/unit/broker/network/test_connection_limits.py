"""The listeners and hosts to which connection limits apply."""

import asyncio

from kavka.broker.network.admission import AdmissionLimits, limits_of
from kavka.broker.server import Server
from kavka.config.broker import BrokerConfig
from tests.support.broker_process import wait_for
from tests.support.name_server import NameServer

CLUSTER = {"zookeeper.connect": "zk:2181"}
TWO = {"listeners": "PLAINTEXT://127.0.0.1:1001,SSL://127.0.0.1:1002"}


def limits(settings: dict[str, str]) -> AdmissionLimits:
    config = BrokerConfig({"source.allow": "10.0.0.0/8", **settings})
    return limits_of(config, [endpoint.name for endpoint in config.listeners])


def test_without_a_cluster_every_listener_is_for_clients() -> None:
    found = limits(TWO)
    assert found.protected is None
    assert found.sources.keys() == {"PLAINTEXT", "SSL"}
    for rules in found.sources.values():
        assert rules.rejecting_rule("127.0.0.1") == "source.allow"
        assert not rules.of_brokers


def test_the_inter_broker_listener_has_only_its_own_limits() -> None:
    found = limits({**TWO, **CLUSTER})
    assert found.protected == "PLAINTEXT"
    assert found.sources.keys() == {"SSL"}
    own = limits({**TWO, **CLUSTER, "listener.name.plaintext.source.deny": "10.1.0.0/16"})
    assert own.sources["PLAINTEXT"].rejecting_rule("10.1.0.1") == "source.deny"
    assert own.sources["PLAINTEXT"].rejecting_rule("127.0.0.1") is None
    assert own.sources["PLAINTEXT"].of_brokers


def test_a_listener_that_brokers_share_with_all_clients_has_the_limits_of_clients() -> None:
    found = limits(CLUSTER)
    assert found.protected is None
    assert found.sources["PLAINTEXT"].rejecting_rule("127.0.0.1") == "source.allow"
    assert found.sources["PLAINTEXT"].of_brokers


def test_a_change_of_limits_does_not_wait_for_dns(tmp_path, monkeypatch) -> None:
    dns, setting = NameServer(monkeypatch), "max.connections.per.ip.overrides"
    settings = {"log.dirs": str(tmp_path), "listeners": "PLAINTEXT://127.0.0.1:0"}
    config = BrokerConfig({**settings, setting: f"{dns.host}:1"})

    async def run() -> None:
        server = Server(config)
        await server.start()
        admission = server.broker.network.admission
        try:
            assert admission.limits.overrides == {"127.0.0.1": 1}
            dns.responds.clear()
            dns.answer = ["127.0.0.2"]
            config.set_dynamic_broker({setting: f"{dns.host}:2,0:0:0:0:0:0:0:1:3"})
            assert admission.limits.overrides == {"127.0.0.1": 2, "::1": 3}
            config.set_dynamic_broker({setting: f"{dns.host}:4"})
            dns.responds.set()
            await asyncio.to_thread(
                wait_for, "the new address", lambda: admission.limits.overrides == {"127.0.0.2": 4}
            )
        finally:
            await server.stop()

    monkeypatch.setattr("kavka.runtime.resolver._REUSE_SECONDS", 0)
    asyncio.run(run())
