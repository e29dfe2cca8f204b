"""The admin client's choice of broker, failover and retries when brokers go down."""

import asyncio
from collections.abc import Callable

import pytest

from kavka.client.admin import groups, topics
from kavka.client.connection import ClusterClient, NoBrokersAvailable, ResponseLost
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import MetadataResponse, MetadataResponseBroker
from kavka.protocol.messages.k16_list_groups import ListedGroup, ListGroupsResponse
from kavka.protocol.messages.k18_api_versions import ApiVersion, ApiVersionsResponse
from kavka.protocol.messages.k19_create_topics import CreatableTopicResult, CreateTopicsResponse
from kavka.protocol.schema import Message
from kavka.wire_client import BrokerAddress, BrokerUnavailable

VERSIONS = [ApiVersion(api_key=key, min_version=0, max_version=5) for key in (3, 16, 18, 19)]


class Brokers:
    """Three fake brokers without sockets.

    Brokers in ``down`` refuse connections. Brokers in ``silent`` accept requests but never respond.
    """

    def __init__(self) -> None:
        self.down: set[int] = set()
        self.silent: set[int] = set()
        self.controller = 1
        self.requests: list[tuple[int, str]] = []
        self.connections: list[FakeConnection] = []

    async def connect(self, address: BrokerAddress) -> "FakeConnection":
        if address.port in self.down:
            raise BrokerUnavailable(f"{address.port} is down")
        self.connections.append(FakeConnection(self, address.port))
        return self.connections[-1]

    def respond(self, node: int, request: Message) -> Message:
        match type(request).__name__:
            case "ApiVersionsRequest":
                return ApiVersionsResponse(api_keys=VERSIONS)
            case "MetadataRequest":
                alive = [
                    MetadataResponseBroker(node_id=each, host="h", port=each)
                    for each in (1, 2, 3)
                    if each not in self.down
                ]
                return MetadataResponse(brokers=alive, controller_id=self.controller)
            case "ListGroupsRequest":
                return ListGroupsResponse(groups=[ListedGroup(group_id=f"of {node}")])
            case _:
                code = 0 if node == self.controller else ErrorCode.NOT_CONTROLLER
                result = CreatableTopicResult(name="t", error_code=code)
                return CreateTopicsResponse(topics=[result])


class FakeConnection:
    def __init__(self, brokers: Brokers, node: int) -> None:
        self.brokers = brokers
        self.node = node
        self.closed = False

    def exchange(
        self,
        request: Message,
        version: int,
        on_body: Callable[[memoryview], None],
        on_failure: Callable[[Exception], None],
        timeout: float | None = None,
    ) -> None:
        loop = asyncio.get_running_loop()
        self.brokers.requests.append((self.node, type(request).__name__))
        if self.closed or self.node in self.brokers.silent | self.brokers.down:
            loop.call_soon(on_failure, BrokerUnavailable("no response"))
            return
        body = codec.encode(self.brokers.respond(self.node, request), version)
        loop.call_soon(on_body, memoryview(body))

    def close(self) -> None:
        self.closed = True


def fake_cluster(*servers: int) -> tuple[Brokers, ClusterClient]:
    brokers = Brokers()
    return brokers, ClusterClient([("h", port) for port in servers], brokers.connect, timeout=5)


def test_the_next_bootstrap_server_is_tried_when_the_first_is_down() -> None:
    brokers, cluster = fake_cluster(1, 2)
    brokers.down = {1}
    assert sorted(asyncio.run(cluster.brokers())) == [2, 3]
    brokers, cluster = fake_cluster(1, 2)
    brokers.down = {1, 2, 3}
    with pytest.raises(NoBrokersAvailable, match="h:1: 1 is down; h:2: 2 is down"):
        asyncio.run(cluster.brokers())


def test_an_unresponsive_broker_is_bypassed() -> None:
    brokers, cluster = fake_cluster(1)

    async def run() -> None:
        await cluster.brokers()
        brokers.silent = {1}
        assert await topics.list_topics(cluster) == []
        assert brokers.requests[-1] == (2, "MetadataRequest")
        # The only bootstrap server is down, and all connections are closed.
        brokers.down = {1, 2}
        for connection in brokers.connections:
            connection.closed = True
        assert await topics.list_topics(cluster) == []
        assert brokers.requests[-1] == (3, "MetadataRequest")

    asyncio.run(run())


def test_a_request_is_retried_on_the_new_controller() -> None:
    brokers, cluster = fake_cluster(1)

    async def run() -> None:
        new_topics = [topics.NewTopic("t", 1, 1)]
        assert await topics.create_topics(cluster, new_topics) == {"t": None}
        brokers.controller = 3
        assert await topics.create_topics(cluster, new_topics) == {"t": None}
        assert [n for n, name in brokers.requests if name == "CreateTopicsRequest"] == [1, 1, 3]

    asyncio.run(run())


def test_a_non_idempotent_request_is_not_retried_after_a_lost_response() -> None:
    brokers, cluster = fake_cluster(2)

    async def run() -> None:
        new_topics = [topics.NewTopic("t", 1, 1)]
        await topics.create_topics(cluster, new_topics)
        brokers.silent = {1}
        brokers.requests.clear()
        with pytest.raises(ResponseLost):
            await topics.create_topics(cluster, new_topics)
        assert brokers.requests == [(1, "CreateTopicsRequest")]

    asyncio.run(run())


def test_list_groups_returns_partial_results_when_a_broker_does_not_respond() -> None:
    brokers, cluster = fake_cluster(1)

    async def run() -> None:
        await cluster.brokers()
        brokers.silent = {2}
        errors: dict[int, Exception] = {}
        found = await groups.list_groups(cluster, errors=errors)
        assert [group.name for group in found] == ["of 1", "of 3"] and list(errors) == [2]
        with pytest.raises(BrokerUnavailable):
            await groups.list_groups(ClusterClient([("h", 1)], brokers.connect, timeout=0.1))

    asyncio.run(run())


def test_an_unsupported_api_raises_a_clear_error() -> None:
    from kavka.client.admin.reassignment import list_reassignments

    _, cluster = fake_cluster(1)
    with pytest.raises(KafkaError, match=r"version does not support ListPartitionReass"):
        asyncio.run(list_reassignments(cluster))
