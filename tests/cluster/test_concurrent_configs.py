"""Simultaneous incremental changes of one entity's configs all take effect."""

from contextlib import ExitStack

import pytest

from kavka.protocol.messages import k32_describe_configs as k32
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

TOPIC = {"resource_type": 2, "resource_name": "orders"}
BROKER_DEFAULTS = {"resource_type": 4, "resource_name": ""}
KEYS = ["retention.ms", "retention.bytes", "segment.bytes", "index.interval.bytes"]


def set_at_once(clients: list[WireClient], entity: dict, keys: list[str], value: str) -> None:
    """Set each key through its own connection, and wait until all have the value."""
    for client, key in zip(clients, keys, strict=True):
        config = k44.AlterableConfig(name=key, config_operation=0, value=value)
        resource = k44.AlterConfigsResource(**entity, configs=[config])
        client.send(k44.IncrementalAlterConfigsRequest(resources=[resource]), 0)
    for client in clients:
        (response,) = client.receive(k44.IncrementalAlterConfigsResponse, 0).responses
        assert not response.error_code, response.error_message

    def values() -> list[str]:
        resource = k32.DescribeConfigsResource(**entity, configuration_keys=keys)
        request = k32.DescribeConfigsRequest(resources=[resource])
        (result,) = clients[0].call(request, k32.DescribeConfigsResponse, 2).results
        return [each.value for each in result.configs]

    wait_for(f"all of {keys}", lambda: values() == [value] * len(keys))


def test_no_change_is_lost_on_one_broker_or_between_brokers(cluster) -> None:
    cluster.create("orders")
    members = [*cluster.running, cluster.running[0]]
    with ExitStack() as stack:
        clients = [stack.enter_context(WireClient(each.port)) for each in members]
        for value in map(str, range(10**9, 10**9 + 5)):
            set_at_once(clients, TOPIC, KEYS, value)
            set_at_once(clients, BROKER_DEFAULTS, [f"log.{key}" for key in KEYS], value)
