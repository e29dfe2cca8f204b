"""Registries that share the topic ``_schemas`` of an in-memory cluster."""

import asyncio
import json
import uuid

import pytest

from kavka.client.admin import offsets
from kavka.client.connection import ClusterClient, ResponseLost
from kavka.client.errors import error_or_none
from kavka.client.routing import send_to_coordinators
from kavka.management.registry import highest_ids
from kavka.management.registry.api import respond
from kavka.management.registry.calls import Caller
from kavka.management.registry.highest_ids import HighestIds
from kavka.management.registry.service import Registry
from kavka.management.registry.topic import TopicStore
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k11_join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from kavka.protocol.messages.k37_create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from kavka.protocol.messages.k30012_append_schemas import AppendSchemasRequest
from kavka.testing import KavkaCluster, NewRecord
from kavka.testing.interceptor import INTER_BROKER_LISTENER
from kavka.wire_client import BrokerClient
from tests.support.registry_client import avro, versions

COMPACT = {"cleanup.policy": "compact"}
TAKE_OVER = "PUT", "/mode?force=true", {"mode": "READWRITE"}


@pytest.fixture(scope="module")
def shared_cluster():
    with KavkaCluster(3, {"cluster.id": "ours"}) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster, monkeypatch):
    # The highest ids outlive a reset, so each test keeps them in an entry of its own.
    monkeypatch.setattr(highest_ids, "_NAME", uuid.uuid4().hex)
    yield shared_cluster
    shared_cluster.reset()


class InterceptedClient(ClusterClient):
    """A client that runs a hook in place of its next append."""

    on_append = None

    async def send(self, request, *args, **kwargs):
        def send():
            return ClusterClient.send(self, request, *args, **kwargs)

        if isinstance(request, AppendSchemasRequest) and self.on_append is not None:
            hook, self.on_append = self.on_append, None
            return await hook(send)
        return await send()


class Node:
    """The registry of one broker."""

    def __init__(self, cluster):
        brokers = cluster.control._brokers()
        servers = [each.advertised_endpoints[INTER_BROKER_LISTENER] for each in brokers]
        self.reader = ClusterClient(servers, connect)
        self.writer = InterceptedClient(servers, connect)
        store = TopicStore(self.reader, self.writer, HighestIds(self.reader), "ours", 3)
        self.registry = Registry(store, "ours")

    async def call(self, method, target, body=None):
        reply = await respond(self.registry, Caller(), method, target, json.dumps(body).encode())
        return json.loads(reply.body)

    async def register(self, subject, schema):
        """Return the id, or the error code."""
        result = await self.call("POST", versions(subject), {"schema": schema})
        return result.get("id") or result["error_code"]


def connect(address):
    return BrokerClient.connect(address, "registry", request_timeout=60)


def run(cluster, count, scenario):
    async def main():
        nodes = [Node(cluster) for _ in range(count)]
        try:
            await scenario(*nodes)
        finally:
            for node in nodes:
                await node.reader.close()
                await node.writer.close()
                node.registry.parser.close()

    asyncio.run(main())


def test_the_loser_of_a_race_decides_again_and_leaves_no_record(cluster):
    async def scenario(first, second):
        async def overtaken(send):
            assert await second.register("s", avro("b")) == 1
            return await send()

        first.writer.on_append = overtaken
        assert await first.register("s", avro("a")) == 2
        assert await second.call("GET", versions("s")) == [1, 2]

    run(cluster, 2, scenario)
    assert [each.json()["id"] for each in cluster.records("_schemas")] == [1, 2]


def test_a_write_whose_response_is_lost_happens_once(cluster):
    async def lost(send):
        await send()
        raise ResponseLost("the leader died")

    async def scenario(node):
        for number, field in enumerate("ab", 1):
            node.writer.on_append = lost
            assert await node.register("s", avro(field)) == number
        node.writer.on_append = lost
        assert await node.call("DELETE", "/subjects/s/versions/latest") == 2
        assert await node.call("GET", versions("s")) == [1]

    run(cluster, 1, scenario)


def test_concurrent_writers_lose_nothing_when_the_leader_is_killed(cluster):
    async def scenario(*nodes):
        async def kill_leader(send):
            await asyncio.to_thread(cluster.kill, cluster.leader("_schemas"))
            return await send()

        async def write(number):
            if number == 10:
                nodes[1].writer.on_append = kill_leader
            return await nodes[number % 3].register(f"s{number % 2}", avro(f"f{number}"))

        ids = await asyncio.gather(*map(write, range(10)))
        ids += await asyncio.gather(*map(write, range(10, 20)))
        assert len(cluster.brokers) == 2
        assert sorted(ids) == list(range(1, 21))
        for node in nodes:
            stored = {each["id"]: each["schema"] for each in await node.call("GET", "/schemas")}
            assert stored == {each: avro(f"f{number}") for number, each in enumerate(ids)}
            assert await node.call("GET", versions("s0")) == list(range(1, 11))

    run(cluster, 3, scenario)


def test_known_schemas_are_served_while_the_topic_is_offline(cluster, monkeypatch):
    cluster.create_topic("_schemas", replication_factor=1, config=COMPACT)

    async def scenario(node):
        assert await node.register("s", avro("a")) == 1
        await node.call("GET", "/subjects")
        leader = cluster.leader("_schemas")
        await asyncio.to_thread(cluster.stop, leader)
        monkeypatch.setattr("kavka.management.registry.service._READ_SECONDS", 0.3)
        assert await node.register("s", avro("a")) == 1
        assert (await node.call("GET", "/schemas/ids/1"))["schema"] == avro("a")
        for path in ("/schemas/ids/2", versions("unknown")):
            assert (await node.call("GET", path))["error_code"] in (50001, 50002)

    run(cluster, 1, scenario)


def test_a_copy_at_other_offsets_is_read_only_until_it_is_taken_over(cluster):
    async def write(node):
        for field in "abc":
            await node.register(field, avro(field))
        for permanent in ("false", "true"):
            await node.call("DELETE", f"/subjects/c?permanent={permanent}")

    run(cluster, 1, write)
    compacted = {each.key: each.value for each in cluster.records("_schemas")}
    cluster.reset()
    cluster.create_topic("_schemas", config=COMPACT)
    source = {"kavka.cluster.id": "theirs"}
    copies = [NewRecord(value, key, source) for key, value in compacted.items() if value]
    noop = (b'{"keytype":"NOOP","magic":0}', None)
    cluster.seed({"_schemas": [noop, (b"not JSON", b"\xff"), *copies]})
    count = len(cluster.records("_schemas"))

    async def scenario(node):
        assert await node.register("b", avro("b")) == 2
        assert await node.register("d", avro("d")) == 42205
        assert (await node.call("PUT", "/mode", {"mode": "READWRITE"}))["error_code"] == 42205
        assert await node.call("GET", "/mode") == {"mode": "READONLY"}
        assert len(cluster.records("_schemas")) == count
        await node.call(*TAKE_OVER)
        assert await node.register("d", avro("d")) == 4
        cluster.seed({"_schemas": [noop]})
        assert await node.register("e", avro("e")) == 42205

    run(cluster, 1, scenario)


def test_an_empty_topic_is_left_to_a_running_registry(cluster):
    async def scenario(node):
        join = JoinGroupRequest(
            group_id="schema-registry",
            session_timeout_ms=60_000,
            rebalance_timeout_ms=60_000,
            protocol_type="sr",
            protocols=[JoinGroupRequestProtocol(name="v0", metadata=b"")],
        )

        async def send(broker, groups):
            join.member_id = ""
            for _ in range(2):  # the first response only assigns the member id
                response = await node.reader.send(join, JoinGroupResponse, broker)
                join.member_id = response.member_id
            return {groups[0]: error_or_none(response.error_code)}

        assert await send_to_coordinators(node.reader, [join.group_id], send) == {
            join.group_id: None
        }
        assert await node.register("s", avro("a")) == 42205

    run(cluster, 1, scenario)


def test_a_topic_without_compaction_is_not_written_to(cluster):
    cluster.create_topic("_schemas", 1)

    async def scenario(node):
        error = await node.call("POST", versions("s"), {"schema": avro()})
        assert "cleanup.policy=compact" in error["message"]

    run(cluster, 1, scenario)
    assert cluster.records("_schemas") == []


def test_a_copy_that_is_spread_over_partitions_is_refused(cluster):
    cluster.create_topic("_schemas", 2, config=COMPACT)
    cluster.seed({"_schemas": [NewRecord(b"{}", b"{}", partition=1)]})

    async def scenario(node):
        assert "must be in partition 0" in (await node.call("GET", "/subjects"))["message"]

    run(cluster, 1, scenario)


def test_added_partitions_are_ignored(cluster):
    async def scenario(running, restarted):
        assert await running.register("s", avro("a")) == 1
        request = CreatePartitionsRequest(
            topics=[CreatePartitionsTopic(name="_schemas", count=3, assignments=None)],
            timeout_ms=60_000,
        )
        response = await running.reader.send_to_controller(request, CreatePartitionsResponse)
        assert response.results[0].error_code == 0
        await asyncio.to_thread(cluster.seed, {"_schemas": [NewRecord(b"x", b"x", partition=2)]})
        assert await running.register("s", avro("a", "b")) == 2
        assert await restarted.call("GET", versions("s")) == [1, 2]

    run(cluster, 2, scenario)


@pytest.mark.parametrize("contexts_max", [500, 1])
def test_no_id_is_reused_after_the_topic_is_deleted(cluster, monkeypatch, contexts_max):
    monkeypatch.setattr(highest_ids, "_CONTEXTS_MAX", contexts_max)

    async def scenario(writer, idle, restarted):
        assert await idle.register("old", avro("a")) == 1
        assert await writer.register("old", avro("a", "b")) == 2
        assert await writer.register(":.other:old", avro("a")) == 1
        await asyncio.to_thread(cluster.reset)
        assert await idle.register("new", avro("c")) == 3
        assert await restarted.register(":.other:new", avro("c")) == 2
        assert await writer.call("GET", "/subjects") == [":.other:new", "new"]
        assert (await writer.call("GET", "/schemas/ids/1"))["error_code"] == 40403

    run(cluster, 3, scenario)


def test_a_request_waits_for_the_leader_of_a_recreated_topic(cluster, monkeypatch):
    errors = []

    async def list_offsets(*args, **kwargs):
        if errors:
            raise errors.pop()
        return await offsets.list_offsets(*args, **kwargs)

    async def scenario(node):
        assert await node.register("old", avro("a")) == 1
        await asyncio.to_thread(cluster.reset)
        errors.append(KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "the leader lags"))
        assert await node.register("new", avro("b")) == 2
        assert not errors

    monkeypatch.setattr("kavka.management.registry.topic.list_offsets", list_offsets)
    run(cluster, 1, scenario)


def test_ids_that_could_not_be_saved_are_saved_later(cluster, monkeypatch):
    monkeypatch.setattr(highest_ids, "_RETRY_SECONDS", 0.01)
    monkeypatch.setattr(highest_ids, "_WAIT_SECONDS", 0.01)

    async def fail(*_):
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)

    async def scenario(node):
        with monkeypatch.context() as outage:
            outage.setattr(highest_ids.Store, "put", fail)
            assert await node.register("s", avro("a")) == 1
        saved = HighestIds(node.reader)
        while saved.of(".") != 1:
            await saved.load()

    run(cluster, 1, scenario)


@pytest.fixture
def stalling(monkeypatch):
    """Return a cluster in which broker 2 follows ``_schemas``, and stays in its ISR if cut off."""
    monkeypatch.setattr("kavka.management.registry.topic._APPEND_TIMEOUT_MS", 100)
    with KavkaCluster(2, {"cluster.id": "ours", "replica.lag.time.max.ms": 600_000}) as cluster:
        cluster.create_topic("_schemas", config=COMPACT)
        if cluster.leader("_schemas") != 1:
            cluster.move_leader("_schemas", to=1)
        yield cluster


async def refused(monkeypatch, call):
    """Return whether a request, with a short deadline, ends in the error for a timeout."""
    with monkeypatch.context() as patch:
        patch.setattr("kavka.management.registry.service._REQUEST_SECONDS", 1.0)
        return (await call).get("error_code") == 50002


def test_no_write_is_answered_from_a_state_that_an_unreplicated_one_changes(stalling, monkeypatch):
    async def scenario(first, second):
        assert await first.register("s", avro("a")) == 1
        assert await second.call("GET", versions("s")) == [1]
        await asyncio.to_thread(stalling.cut, 1, 2)
        assert await second.register("s", avro("a")) == 1  # a stall alone refuses nothing
        assert await refused(monkeypatch, first.call("DELETE", "/subjects/s"))
        for node in (first, second):
            again = node.call("POST", versions("s"), {"schema": avro("a")})
            assert await refused(monkeypatch, again)
            assert await node.call("GET", versions("s")) == [1]
        # Without the wait, this would fail because the subject is not soft-deleted.
        assert await refused(monkeypatch, second.call("DELETE", "/subjects/s?permanent=true"))
        await asyncio.to_thread(stalling.heal)
        assert await second.register("s", avro("a")) == 1
        assert await first.call("GET", versions("s")) == [2]

    run(stalling, 2, scenario)


def test_an_abandoned_deletion_cannot_run_after_a_confirmed_registration(cluster):
    abandoned = []

    async def delayed(send):
        abandoned.append(send)
        await asyncio.Event().wait()

    async def scenario(node):
        assert await node.register("s", avro("a")) == 1
        node.writer.on_append = delayed
        deletion = asyncio.create_task(node.call("DELETE", "/subjects/s"))
        while not abandoned:
            await asyncio.sleep(0.01)
        deletion.cancel()
        await asyncio.wait([deletion])
        assert await node.register("s", avro("a")) == 1
        assert (await abandoned[0]()).error_code == ErrorCode.INVALID_UPDATE_VERSION
        assert await node.call("GET", versions("s")) == [1]

    run(cluster, 1, scenario)


def test_a_refused_change_blocks_no_known_schema_below_the_minimum_isr():
    async def scenario(first, second):
        assert await first.register("s", avro("a")) == 1
        await asyncio.to_thread(cluster.stop, 2)
        assert await first.register("other", avro("b")) == 50001
        assert (await first.call("DELETE", "/subjects/s"))["error_code"] == 50001
        for node in (first, second):
            assert await node.register("s", avro("a")) == 1

    with KavkaCluster(2, {"cluster.id": "ours"}) as cluster:
        cluster.create_topic("_schemas", config={**COMPACT, "min.insync.replicas": 2})
        if cluster.leader("_schemas") != 1:
            cluster.move_leader("_schemas", to=1)
        run(cluster, 2, scenario)
