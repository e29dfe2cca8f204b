"""The metrics that the private APIs report for a running broker."""

import os
import shutil
import time
from collections.abc import Iterator

import pytest

from kavka import __version__
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.requests.apis import PRIVATE_HANDLERS
from kavka.protocol import headers, keys
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k11_join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from kavka.protocol.messages.k30000_describe_statistics import (
    ApiStatistics,
    DescribeStatisticsRequest,
    DescribeStatisticsResponse,
    PartitionStatistics,
)
from kavka.protocol.messages.k30001_describe_connections import (
    DescribeConnectionsRequest,
    DescribeConnectionsResponse,
)
from kavka.protocol.messages.k30004_describe_rebalances import (
    DescribeRebalancesRequest,
    DescribeRebalancesResponse,
)
from kavka.protocol.messages.k30005_describe_machine import (
    DescribeMachineRequest,
    DescribeMachineResponse,
)
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
    ZooKeeperState,
)
from kavka.protocol.records.batch import Record, build_batch
from tests.support.wire import WireClient, fetch_request, produce_request

PRODUCE, FETCH = 0, 1
RECORDS = 7
BATCH = build_batch(
    [Record(n, 1_700_000_000_000, None, b"v" * 100, ()) for n in range(RECORDS)], base_offset=0
)


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker(
        {"max.connections.per.ip": "1000", "group.initial.rebalance.delay.ms": "0"}
    ) as broker:
        yield broker


@pytest.fixture
def client(broker: EmbeddedBroker) -> Iterator[WireClient]:
    with WireClient(int(broker.bootstrap.rpartition(":")[2])) as client:
        yield client


def read(client: WireClient) -> tuple[DescribeStatisticsResponse, dict[str, dict]]:
    """Return the first response, and the partition metrics of all pages by topic and index."""
    found: dict[str, dict[int, PartitionStatistics]] = {}
    first = response = client.call(DescribeStatisticsRequest(), DescribeStatisticsResponse, 0)
    assert first.broker is not None
    while True:
        assert response.error_code == ErrorCode.NONE
        assert sum(len(topic.partitions) for topic in response.topics) <= 200
        for topic in response.topics:
            partitions = found.setdefault(topic.name, {})
            for each in topic.partitions:
                assert each.partition_index not in partitions
                partitions[each.partition_index] = each
        if response.next_cursor is None:
            return first, found
        request = DescribeStatisticsRequest(cursor=response.next_cursor)
        response = client.call(request, DescribeStatisticsResponse, 0)
        assert response.broker is None


def api(response: DescribeStatisticsResponse, key: int) -> ApiStatistics:
    assert response.broker is not None
    return next((each for each in response.broker.apis if each.key == key), ApiStatistics(key=key))


def produce(client: WireClient, topic: str, count: int, acks: int = 1) -> None:
    """Send pipelined requests, so that all but the first take the fast path."""
    request = produce_request(topic, BATCH, acks=acks)
    frame = headers.encode_request(PRODUCE, 7, 1, client.client_id, request)
    client.socket.sendall(frame * count)
    for _ in range(count if acks else 0):
        assert client.receive_frame()


def test_bytes_and_messages_are_exact(client: WireClient) -> None:
    client.create_topics("exact", partitions=2)
    before, _ = read(client)
    produce(client, "exact", 100)
    produce(client, "exact", 50, acks=0)
    client.produce("exact", BATCH, partition=1)
    fetched = sum(
        len(client.fetch("exact", 0, version=version).responses[0].partitions[0].records)
        for version in (4, 11)
    )
    after, partitions = read(client)
    first, second = partitions["exact"][0], partitions["exact"][1]
    assert (first.messages_in, first.bytes_in) == (150 * RECORDS, 150 * len(BATCH))
    assert (second.messages_in, second.bytes_in) == (RECORDS, len(BATCH))
    assert first.bytes_out == fetched > 0
    assert second.bytes_out == first.replicated_in == first.replicated_out == 0
    assert first.high_watermark == first.log_end_offset == 150 * RECORDS
    assert first.size == 150 * len(BATCH)
    assert first.leader_id == after.broker_id
    assert api(after, PRODUCE).count - api(before, PRODUCE).count == 151
    assert api(after, PRODUCE).errors == api(before, PRODUCE).errors
    assert api(after, FETCH).count - api(before, FETCH).count == 2
    (listener,), (earlier,) = after.broker.listeners, before.broker.listeners
    assert listener.name == listener.protocol == "PLAINTEXT"
    assert listener.bytes_in - earlier.bytes_in > 151 * len(BATCH)
    assert listener.bytes_out - earlier.bytes_out > fetched


def test_a_duplicate_batch_counts_once(client: WireClient) -> None:
    client.create_topics("twice")
    record = Record(0, 1_700_000_000_000, None, b"v", ())
    batch = build_batch([record], base_offset=0, producer_id=4, producer_epoch=0, base_sequence=0)
    for _ in range(3):
        assert not client.produce("twice", batch).responses[0].partition_responses[0].error_code
    _, partitions = read(client)
    assert partitions["twice"][0].messages_in == 1
    assert partitions["twice"][0].bytes_in == len(batch)


def test_errors_and_delayed_responses_are_reported(client: WireClient) -> None:
    client.create_topics("idle")
    before, _ = read(client)
    client.produce("nowhere", BATCH)
    client.fetch("nowhere", 0)
    began = time.monotonic()
    for _ in range(4):  # the repeats take the fast path
        client.fetch("idle", 0, max_wait_ms=100, version=6)
    waited = time.monotonic() - began
    after, _ = read(client)
    assert api(after, PRODUCE).errors - api(before, PRODUCE).errors == 1
    assert api(after, FETCH).errors - api(before, FETCH).errors == 1
    assert api(after, FETCH).count - api(before, FETCH).count == 5
    taken = (api(after, FETCH).time_us - api(before, FETCH).time_us) / 1e6
    assert 0.4 <= taken <= waited + 0.01
    assert sum(api(after, FETCH).histogram[17:19]) >= 4


def test_pages_list_each_existing_partition_once(client: WireClient) -> None:
    client.create_topics("many", partitions=450)
    client.create_topics("gone", "kept")
    _, partitions = read(client)
    assert list(partitions["many"]) == list(range(450))
    assert "gone" in partitions
    request = DeleteTopicsRequest(topic_names=["gone"], timeout_ms=10_000)
    assert not client.call(request, DeleteTopicsResponse, 1).responses[0].error_code
    while "gone" in partitions:
        _, partitions = read(client)
    assert "kept" in partitions
    assert list(partitions) == sorted(partitions)


def test_connections_are_described(broker: EmbeddedBroker, client: WireClient) -> None:
    port = int(broker.bootstrap.rpartition(":")[2])
    named = ApiVersionsRequest(client_software_name="tester", client_software_version="1.2-a")
    others = [WireClient(port, client_id=f"c{number}") for number in range(250)]
    try:
        for other in others:
            other.call(named, ApiVersionsResponse, 3)
        client.create_topics("silent")
        others[7].send(fetch_request("silent", 0, max_wait_ms=10_000), 4)
        found: dict[int, object] = {}
        after, more = 0, True
        while more:
            request = DescribeConnectionsRequest(after=after)
            response = client.call(request, DescribeConnectionsResponse, 0)
            assert len(response.connections) <= 200
            found |= {each.port: each for each in response.connections}
            after, more = response.connections[-1].number, response.more
        for number, other in enumerate(others):
            each = found[other.socket.getsockname()[1]]
            assert (each.host, each.listener) == ("127.0.0.1", "PLAINTEXT")
            assert (each.client_id, each.principal) == (f"c{number}", "User:ANONYMOUS")
            assert each.client_software_name == "tester"
            assert each.client_software_version == "1.2-a"
            assert each.in_flight == 0 or number == 7
            assert 0 <= each.idle_ms <= each.age_ms
        first, _ = read(client)
        assert first.broker.connections == first.broker.listeners[0].connections > 250
    finally:
        for other in others:
            other.socket.close()


def test_rebalances_are_described(client: WireClient) -> None:
    asked = DescribeRebalancesRequest(group_id="readers")
    response = client.call(asked, DescribeRebalancesResponse, 0)
    while response.error_code:  # until there is a coordinator
        client.call(FindCoordinatorRequest(key="readers"), FindCoordinatorResponse, 1)
        response = client.call(asked, DescribeRebalancesResponse, 0)
    assert response.rebalances == []
    protocols = [JoinGroupRequestProtocol(name="range", metadata=b"")]
    join = JoinGroupRequest(
        group_id="readers",
        session_timeout_ms=10_000,
        rebalance_timeout_ms=10_000,
        protocol_type="consumer",
        protocols=protocols,
    )
    member = client.call(join, JoinGroupResponse, 3)
    assert member.error_code == ErrorCode.NONE
    (rebalance,) = client.call(asked, DescribeRebalancesResponse, 0).rebalances
    assert rebalance.member_id == member.member_id
    assert (rebalance.client_id, rebalance.client_host) == ("wire", "/127.0.0.1")
    assert rebalance.reason


def test_private_apis_are_not_advertised(client: WireClient) -> None:
    offered = client.call(ApiVersionsRequest(), ApiVersionsResponse, 0).api_keys
    assert not {each.api_key for each in offered} & PRIVATE_HANDLERS.keys()
    assert PRIVATE_HANDLERS.keys() >= keys.PRIVATE.keys()
    assert all(entry.module == keys.module_name(key) for key, entry in PRIVATE_HANDLERS.items())


def test_private_apis_require_cluster_authorization() -> None:
    settings = {"authorizer.class.name": "kafka.security.authorizer.AclAuthorizer"}
    with (
        EmbeddedBroker(settings) as broker,
        WireClient(int(broker.bootstrap.rpartition(":")[2])) as client,
    ):
        for key in keys.PRIVATE:
            request, response_class = keys.message_classes(key)
            response = client.call(request(), response_class, 0)
            assert response == response_class(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)


def test_a_healthy_broker_reports_no_problems(client: WireClient) -> None:
    found = client.call(DescribeHealthRequest(), DescribeHealthResponse, 0)
    # The time and the load vary.
    found.wall_ms, found.saturation, found.saturated_ms, found.busiest_clients = -1, 0, 0, []
    assert [each.state for each in found.scrubs] == ["idle"]
    found.configured_factors, found.scrubs, found.machine = [], [], ""  # facts, not problems
    found.listeners, found.rules = [], []
    assert found == DescribeHealthResponse(
        broker_id=1, zookeeper=ZooKeeperState.NOT_USED, version=__version__
    )


def test_the_machine_is_described(client: WireClient) -> None:
    found = client.call(DescribeMachineRequest(), DescribeMachineResponse, 0)
    assert found.error_code == ErrorCode.NONE
    assert 0 < found.cores <= os.cpu_count()
    assert 0 <= found.cpu_us <= found.cpu_total_us
    assert 0 < found.resident <= found.memory_used <= found.memory_total
    (disk,) = found.disks
    assert 0 < disk.free <= disk.total == shutil.disk_usage(disk.path).total


def test_requests_appended_together_are_counted_separately(client: WireClient) -> None:
    client.create_topics("together")
    frame = headers.encode_request(PRODUCE, 7, 1, "c", produce_request("together", BATCH, 0, 1))
    client.socket.sendall(frame * 20)
    for _ in range(20):
        client.receive_frame()
    assert read(client)[1]["together"][0].produces == 20
