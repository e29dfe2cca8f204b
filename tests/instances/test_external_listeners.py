"""Public and cross-network listeners of brokers that are added to an instance."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from kavka.client.admin.addresses import (
    PublicAccess,
    plan_advertised_addresses,
    plan_public_access,
)
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.management.instances import external_listeners, files, ports
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.instance import Node
from kavka.management.instances.states import State
from tests.instances.samples import instance

PLAIN = "PLAINTEXT://127.0.0.1:9092"
NEW = [Node(4, 51, 52, 53), Node(5, 61, 62, 63)]
BUSY = 7


@pytest.fixture(autouse=True)
def one_port_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "is_free", lambda port, host: port != BUSY)


def listeners(public: str, cross: str, *, opened: bool = True) -> dict[int, dict[str, str]]:
    outer = ",PUBLIC_PLAIN://{0}:9094,CROSS_VPC://{1}:9011" if opened else ""
    config = {
        "profile": "managed",
        "listeners": PLAIN + outer.format("127.0.0.1", "127.0.0.1"),
        "advertised.listeners": PLAIN + outer.format("p", "c"),
    }
    return external_listeners.plan_external_listeners(
        instance(State.RUNNING),
        {1: BrokerConfig(config)},
        NEW,
        ports.of(NEW),
        public=public.split(),
        cross=cross.split(),
    )


def test_new_brokers_get_the_same_external_listeners() -> None:
    config = BrokerConfig(listeners("p:1 p:2", "c:3 c:4")[5])
    assert [each.port for each in config.listeners] == [61, 62, 2, 4]
    actual = [str(each) for each in config.advertised_listeners]
    assert actual[2:] == ["PUBLIC_PLAIN://p:2", "CROSS_VPC://c:4"]
    assert listeners("", "", opened=False) == {}
    with pytest.raises(InstanceError, match="Cross-network access addresses apply only"):
        listeners("", "c:3 c:4", opened=False)


@pytest.mark.parametrize(
    ("public", "cross", "message"),
    [
        ("p:1", "c:3 c:4", "Public access is enabled. Specify an address for each of the 2"),
        ("p:1 p:2", "", "Cross-network access is enabled. Specify an address for each of the 2"),
        ("p:1 p:x", "c:3 c:4", "Invalid address 'p:x'"),
        ("p:1 p:2", "c:3 300.0.0.1:4", "Invalid address"),
        ("p:1 0.0.0.0:2", "c:3 c:4", "The address of broker"),
        ("p:1 p:1", "c:3 c:4", "Brokers 4 and 5 have the same address"),
        ("p:1 p:2", "c:3 c:9011", "Brokers 1 and 5 have the same address"),
        ("p:1 q", "c:3 c:4", "Broker 5 cannot listen on port 9094"),
        ("p:1 p:2", "c:3 c:1", "Broker 5 cannot listen on port 1 because"),
        ("p:1 p:53", "c:3 c:4", "cannot listen on port 53"),
        (f"p:1 p:{BUSY}", "c:3 c:4", f"cannot listen on port {BUSY}"),
    ],
)
def test_each_new_broker_needs_distinct_addresses(public, cross, message) -> None:
    with pytest.raises(InstanceError, match=message):
        listeners(public, cross)


@pytest.mark.parametrize(
    ("host", "public", "expected"),
    [
        ("127.0.0.1", "", []),
        ("db1", "", ["db1:51", "db1:1051"]),
        ("127.0.0.1", "p:1", ["p:1", "p:1001"]),
    ],
)
def test_every_address_beyond_loopback_is_named(tmp_path: Path, host, public, expected) -> None:
    grown = replace(instance(State.RUNNING), host=host)
    files.write_broker(tmp_path, grown, grown.nodes[0], grown.size)
    new = replace(NEW[0], further=(1000,))
    planned = {}
    if public:
        both = "PLAINTEXT://127.0.0.1:51,REPLICATION://127.0.0.1:52,PUBLIC_PLAIN://{}"
        planned[new.id] = {
            "listeners": both.format("127.0.0.1:1"),
            "advertised.listeners": both.format(public),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT,"
            "PUBLIC_PLAIN:PLAINTEXT",
        }
    assert external_listeners.exposed_addresses(tmp_path, grown, [new], planned) == expected


def test_brokers_on_one_host_need_distinct_ports() -> None:
    configs = dict.fromkeys((1, 2), BrokerConfig({"listeners": PLAIN, "host.name": "127.0.0.1"}))
    hosts = {1: "a", 2: "b"}
    with pytest.raises(ConfigError, match="its own port"):
        plan_public_access(configs, PublicAccess(enabled=True, addresses=hosts))
    with pytest.raises(ConfigError, match="its own port"):
        plan_advertised_addresses(configs, "CROSS_VPC", hosts)
    assert plan_public_access(configs, PublicAccess(enabled=True, addresses=hosts, ports={2: 9096}))
