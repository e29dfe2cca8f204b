"""Client quotas in ZooKeeper, shared between brokers and with old Kafka tools."""

import pytest

from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k48_describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)
from kavka.protocol.messages.k49_alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    EntityData,
    EntryData,
    OpData,
)
from kavka.protocol.records.batch import Record, build_batch
from tests.cluster.kafka_cluster import Cluster, Member
from tests.support import secured
from tests.support.broker_process import wait_for
from tests.support.kafka_process import zookeeper_tool
from tests.support.wire import WireClient, fetch_request
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

Entity = tuple[tuple[str, str | None], ...]


def configs_tool(release: str, connect: str, *arguments: str) -> str:
    return zookeeper_tool(release, "kafka.admin.ConfigCommand", "--zookeeper", connect, *arguments)


def throttle_ms(member: Member, client_id: str) -> int:
    """Produce 1 KB to a missing topic as ``client_id``, and return the throttle time."""
    with WireClient(member.port, client_id=client_id) as client:
        records = build_batch([Record(0, 1, None, b"x" * 1_000, ())], base_offset=0)
        return client.produce("nowhere", records, acks=1).throttle_time_ms


def described(member: Member) -> dict[Entity, dict[str, float]]:
    with WireClient(member.port) as client:
        response = client.call(DescribeClientQuotasRequest(), DescribeClientQuotasResponse, 1)
    assert response.entries is not None
    return {
        tuple(sorted((each.entity_type, each.entity_name) for each in entry.entity)): {
            value.key: value.value for value in entry.values
        }
        for entry in response.entries
    }


def alter(member: Member, entity: Entity, **values: float | None) -> None:
    entry = EntryData(
        entity=[EntityData(entity_type=kind, entity_name=name) for kind, name in entity],
        ops=[
            OpData(key=key, value=value or 0.0, remove=value is None)
            for key, value in values.items()
        ],
    )
    with WireClient(member.port) as client:
        response = client.call(
            AlterClientQuotasRequest(entries=[entry]), AlterClientQuotasResponse, 1
        )
    assert [each.error_code for each in response.entries] == [0], response


@pytest.mark.long
@pytest.mark.java
def test_old_tools_and_brokers_read_each_others_quotas(cluster: Cluster) -> None:
    release = "1.1"
    pair = (
        "--entity-type", "users", "--entity-name", "ANONYMOUS",
        "--entity-type", "clients", "--entity-name", "an app",
    )  # fmt: skip
    configs_tool(
        release, cluster.connect, "--alter", *pair,
        "--add-config", "producer_byte_rate=1000,request_percentage=200",
    )  # fmt: skip
    for member in cluster.running:
        wait_for("the quota", lambda member=member: throttle_ms(member, "an app") > 0)
        assert throttle_ms(member, "another") == 0
    of_pair: Entity = (("client-id", "an app"), ("user", "ANONYMOUS"))
    values = {"producer_byte_rate": 1000.0, "request_percentage": 200.0}
    assert described(cluster[2]) == {of_pair: values}

    default: Entity = (("client-id", None),)
    alter(cluster[3], default, consumer_byte_rate=2_048.0)
    shown = configs_tool(
        release, cluster.connect, "--describe", "--entity-type", "clients", "--entity-default"
    )
    assert "Configs for default client-id are consumer_byte_rate=2048" in shown
    assert described(cluster[1]) == {of_pair: values, default: {"consumer_byte_rate": 2048.0}}

    configs_tool(
        release, cluster.connect, "--alter", *pair,
        "--delete-config", "producer_byte_rate,request_percentage",
    )  # fmt: skip
    wait_for("no quota", lambda: throttle_ms(cluster[1], "an app") == 0)


def test_client_quotas_do_not_throttle_replication(cluster: Cluster) -> None:
    cluster.create("t", partitions=1, replicas=3)
    cluster.wait_for_isr("t", 3)
    alter(cluster[1], (("client-id", None),), consumer_byte_rate=1.0, request_percentage=0.01)
    for member in cluster.running:
        wait_for("the quota", lambda member=member: throttle_ms(member, "x") > 0)
    with WireClient(cluster.leader("t").port, client_id="w") as client:
        for _ in range(3):
            records = build_batch([Record(0, 1, None, b"x" * 500_000, ())], base_offset=0)
            response = client.produce("t", records, acks=-1)
            assert response.responses[0].partition_responses[0].error_code == 0
    assert cluster.isr("t") == {1, 2, 3}


def test_a_starting_broker_loads_the_clusters_quotas(cluster: Cluster) -> None:
    alter(cluster[1], (("user", None), ("client-id", None)), producer_byte_rate=1_000.0)
    assert cluster[3].stop() == 0
    cluster[3].start()
    assert throttle_ms(cluster[3], "x") > 0


def test_only_a_fetch_with_cluster_action_escapes_client_quotas(zookeeper, tmp_path):
    settings = {"quota.consumer.default": "1", "super.users": "User:ANONYMOUS;User:admin"}
    cluster = Cluster(zookeeper, tmp_path, 0)
    for number in (1, 2):
        cluster.add(number, secured.settings(["alice"]) | settings)

    def is_throttled(user, replica_id):
        port = int(secured.sasl_address(cluster[1]).rpartition(":")[2])
        request = fetch_request("nowhere", 0)
        request.replica_id = replica_id
        with WireClient(port, client_id=f"{user}{replica_id}") as client:
            response = secured.log_in(client, user).call(request, FetchResponse, 11)
        return response.throttle_time_ms > 0

    try:
        cluster.start()
        assert [is_throttled("admin", each) for each in (-1, -2, 2)] == [True, False, False]
        assert [is_throttled("alice", each) for each in (-1, -2, 2)] == [True, True, True]
    finally:
        cluster.stop()
