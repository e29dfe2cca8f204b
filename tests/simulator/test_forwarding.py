"""Any broker accepts admin requests, and the controller treats them as the client's own."""

from types import SimpleNamespace

import pytest

from kavka.broker.handlers import forwarding
from kavka.protocol import headers, keys
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k46_list_partition_reassignments as k46
from kavka.protocol.messages import k49_alter_client_quotas as k49
from kavka.protocol.messages.k58_envelope import AdminClientData, EnvelopeRequest
from kavka.replication.controller import partition_cap
from kavka.wire_client import BrokerUnavailable
from tests.simulator.interruptions.operator import Operator
from tests.simulator.interruptions.site import Site
from tests.simulator.steps import pass_time

pytestmark = pytest.mark.simulator


@pytest.fixture
def site():
    return Site(1, "ABCD", {})


def broker(site, name):
    return site.node(name).process.broker


async def send(site, name, request, version):
    _, response_class = keys.message_classes(request.API_KEY)
    return await site.request(site.ids[name], request, response_class, version)


def creation(topic, partitions=1):
    new = k19.CreatableTopic(name=topic, num_partitions=partitions, replication_factor=1)
    return k19.CreateTopicsRequest(topics=[new], timeout_ms=5000)


def create(site, topic, through="B"):
    return ErrorCode(site.run(send(site, through, creation(topic), 7)).topics[0].error_code)


def test_every_admin_request_works_on_another_broker(site):
    operator = Operator(site, avoids_controller=True)
    site.run(operator.create("ABC", "CAB"))
    site.run(operator.add_third_partition("BDA"))
    site.run(operator.move("BAC"))
    site.run(operator.elect())
    site.run(operator.add_user())
    assert site.assignment() == ["BAC", "CAB", "BDA"]
    listing = k46.ListPartitionReassignmentsRequest(topics=None)
    assert site.run(send(site, "B", listing, 0)).error_code == ErrorCode.NONE
    site.run(operator.delete())
    assert operator.errors == []


@pytest.mark.parametrize("through", "ABD")
def test_a_request_waits_for_the_next_controller(site, through):
    site.kill(site.node("C"))
    assert create(site, "orders", through) is ErrorCode.NONE


def test_a_request_is_not_repeated_when_the_controller_freezes(site):
    site.node("C").process.loop.pause()

    async def is_disconnected():
        with pytest.raises(BrokerUnavailable, match="closed"):
            await send(site, "B", creation("orders"), 7)

    site.run(is_disconnected())
    assert site.assignment("orders") == []


def test_the_forwarding_broker_lists_the_topic_that_it_confirms(site):
    site.network.block(site.ids["C"], site.ids["B"])
    site.outside.call_later(0.5, site.network.heal_all)
    assert create(site, "orders") is ErrorCode.NONE
    assert "orders" in broker(site, "B").metadata.topics


def test_a_request_is_forwarded_only_once(site):
    broker(site, "B").metadata.controller_id = site.ids["A"]
    assert create(site, "orders") is ErrorCode.NOT_CONTROLLER


def test_a_controller_that_skips_the_tagged_client_does_nothing(site, monkeypatch):
    wrap = forwarding._envelope

    def without_tags(*arguments):
        sent = wrap(*arguments)
        return EnvelopeRequest(
            request_data=sent.request_data, request_principal=sent.request_principal
        )

    monkeypatch.setattr(forwarding, "_envelope", without_tags)
    assert create(site, "orders") is ErrorCode.NOT_CONTROLLER
    assert site.assignment("orders") == []


@pytest.mark.parametrize(
    ("inner", "principal", "code"),
    [
        (creation("orders"), "User:alice", ErrorCode.NONE),
        (creation("orders"), "Broker:itself", ErrorCode.NONE),
        (creation("orders"), "Group:admins", ErrorCode.PRINCIPAL_DESERIALIZATION_FAILURE),
        (k49.AlterClientQuotasRequest(entries=[]), "User:alice", ErrorCode.INVALID_REQUEST),
    ],
)
def test_an_envelope_holds_only_what_brokers_forward(site, inner, principal, code):
    client = AdminClientData(principal=principal, host="10.0.1.1", listener="PLAINTEXT")
    frame = headers.encode_request(inner.API_KEY, 0, 0, "client", inner)[4:]
    envelope = EnvelopeRequest(request_data=frame, request_principal=None, admin_client=client)
    assert site.run(send(site, "C", envelope, 0)).error_code == code


def test_acls_are_not_bypassed_through_a_controller_without_them(site):
    broker(site, "C").authorizer = None
    assert create(site, "orders") is ErrorCode.NOT_CONTROLLER


def test_the_partition_cap_holds_across_brokers(site, monkeypatch):
    flavour = SimpleNamespace(name="small", partitions=6)
    monkeypatch.setattr(partition_cap, "flavour_of", lambda _: flavour)
    tasks = [site.outside.start(send(site, name, creation(name, 3), 7)) for name in "ABCD"]
    site.wait(lambda: all(task.done() for task in tasks))
    codes = sorted(task.result().topics[0].error_code for task in tasks)
    assert codes == [ErrorCode.NONE, *[ErrorCode.POLICY_VIOLATION] * 3]


def test_all_brokers_share_a_client_s_mutation_quota(site):
    entry = k49.EntryData(
        entity=[k49.EntityData(entity_type="client-id", entity_name="client")],
        ops=[k49.OpData(key="controller_mutation_rate", value=0.1)],
    )
    site.run(send(site, "B", k49.AlterClientQuotasRequest(entries=[entry]), 0))
    pass_time(site, 1)
    assert site.run(send(site, "A", creation("first", 20), 7)).topics[0].error_code == 0
    response = site.run(send(site, "B", creation("second"), 7))
    assert response.topics[0].error_code == ErrorCode.THROTTLING_QUOTA_EXCEEDED
    assert response.throttle_time_ms > 0
    assert broker(site, "B").network.manager.traffic["PLAINTEXT"].throttled == 1
