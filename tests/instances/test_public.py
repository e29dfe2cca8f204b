"""Public access to an instance that gets more brokers."""

from pathlib import Path
from typing import Any

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.management.cluster.addresses import PublicAccess, advertised, public_access
from kavka.management.instances import public, reaching
from kavka.management.instances.failures import InstanceError
from kavka.management.instances.states import State
from tests.instances.test_states import instance

PLAIN = "PLAINTEXT://127.0.0.1:9092"


@pytest.mark.parametrize(
    ("listeners", "new", "given", "found"),
    [
        (PLAIN, [], [], {}),
        (PLAIN, [4], [], {}),
        (PLAIN, [4], ["h:1"], "are for new brokers of an instance with public access"),
        (f"{PLAIN},PUBLIC_PLAIN://h:9094", [], [], {}),
        (f"{PLAIN},PUBLIC_PLAIN://h:9094", [4, 5], ["h:1", "h:2"], {4: "h:1", 5: "h:2"}),
        (f"{PLAIN},PUBLIC_PLAIN://h:9094", [4, 5], ["h:1"], "an address for each of the 2 new"),
    ],
)
def test_each_new_broker_needs_an_address(
    monkeypatch: pytest.MonkeyPatch, listeners: str, new: list[int], given: list[str], found: Any
) -> None:
    async def read(cluster: object, brokers: list[int]) -> dict[int, BrokerConfig]:
        config = BrokerConfig({"profile": "managed", "listeners": listeners})
        return dict.fromkeys(brokers, config)

    monkeypatch.setattr(reaching, "read_configs", read)
    running = instance(State.RUNNING)
    if isinstance(found, str):
        with pytest.raises(InstanceError, match=found):
            public.addresses_of(Path(), running, new, given)
    else:
        assert public.addresses_of(Path(), running, new, given) == found


def test_brokers_of_one_machine_need_ports_of_their_own() -> None:
    configs = dict.fromkeys((1, 2), BrokerConfig({"listeners": PLAIN, "host.name": "127.0.0.1"}))
    hosts = {1: "a", 2: "b"}
    with pytest.raises(ConfigError, match="a port of its own"):
        public_access(configs, PublicAccess(enabled=True, addresses=hosts))
    with pytest.raises(ConfigError, match="a port of its own"):
        advertised(configs, "CROSS_VPC", hosts)
    assert public_access(configs, PublicAccess(enabled=True, addresses=hosts, ports={2: 9096}))
