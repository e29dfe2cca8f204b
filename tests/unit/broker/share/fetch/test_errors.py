"""The errors of ShareFetch and ShareAcknowledge. A request that fails changes nothing."""

import select

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.security.authorization import Operation, Resource
from kavka.broker.share.fetch import sessions
from kavka.broker.share.fetch.in_flight import ACCEPT, RELEASE, RENEW
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from kavka.protocol.messages.k30_create_acls import (
    AclCreation,
    CreateAclsRequest,
    CreateAclsResponse,
)
from kavka.protocol.messages.k78_share_fetch import FetchPartition, FetchTopic
from tests.support.broker_process import wait_for
from tests.support.wire_share_consumer import Queue, only, partitions_of, port_of


@pytest.fixture
def holder(queue):
    """A member that holds the offsets 0 to 4, while another holds 5 to 9."""
    queue.produce(5, 5)
    member = queue.member()
    assert member.acquire(max_records=5) == [(0, 4, 1)]
    assert queue.member().acquire() == [(5, 9, 1)]
    return member


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"group_id": None}, ErrorCode.INVALID_REQUEST),
        ({"group_id": "x" * 8_001}, ErrorCode.INVALID_REQUEST),
        ({"group_id": "x" * 8_000}, ErrorCode.SHARE_SESSION_NOT_FOUND),
        ({"member_id": None}, ErrorCode.INVALID_REQUEST),
        ({"member_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"member_id": "x" * 37}, ErrorCode.INVALID_REQUEST),
        ({"member_id": "other"}, ErrorCode.SHARE_SESSION_NOT_FOUND),
        ({"group_id": "other", "share_session_epoch": -1}, ErrorCode.SHARE_SESSION_NOT_FOUND),
        ({"share_session_epoch": 7}, ErrorCode.INVALID_SHARE_SESSION_EPOCH),
        ({"share_session_epoch": -2}, ErrorCode.INVALID_SHARE_SESSION_EPOCH),
    ],
)
def test_bad_ids_and_epochs(holder, fields, code):
    assert holder.share_fetch((0, 4, RELEASE), **fields).error_code == code
    assert holder.acknowledge((0, 4, RELEASE), **fields) == code
    assert holder.acknowledge((0, 4, ACCEPT), share_session_epoch=1) == ErrorCode.NONE


@pytest.mark.parametrize(
    "fields", [{"share_session_epoch": 0}, {"is_renew_ack": True}, {"share_acquire_mode": 2}]
)
def test_invalid_fetches(holder, fields):
    assert holder.share_fetch((0, 4, RELEASE), **fields).error_code == ErrorCode.INVALID_REQUEST
    assert holder.acknowledge((0, 4, ACCEPT), share_session_epoch=1) == ErrorCode.NONE


def test_only_a_fetch_opens_a_session_and_a_replacement_keeps_the_locks(holder):
    assert holder.acknowledge(share_session_epoch=0) == ErrorCode.INVALID_SHARE_SESSION_EPOCH
    holder.epoch = 0
    assert holder.poll() == []
    assert holder.acquire((0, 2, ACCEPT), share_session_epoch=-1) == []
    assert holder.acknowledge() == ErrorCode.SHARE_SESSION_NOT_FOUND
    assert holder.queue.member().acquire() == [(3, 4, 2)]


@pytest.mark.parametrize(
    ("bad", "code"),
    [
        ((3, 2, ACCEPT), ErrorCode.INVALID_REQUEST),
        ((0, 4, ACCEPT), ErrorCode.INVALID_REQUEST),
        ((2, 4), ErrorCode.INVALID_REQUEST),
        ((2, 4, ACCEPT, ACCEPT), ErrorCode.INVALID_REQUEST),
        ((2, 4, 9), ErrorCode.INVALID_REQUEST),
        ((2, 4, RENEW), ErrorCode.INVALID_REQUEST),
        ((10, 2**63 - 1, ACCEPT), ErrorCode.INVALID_REQUEST),
        ((1, 4, ACCEPT), ErrorCode.INVALID_RECORD_STATE),
        ((2, 5, ACCEPT), ErrorCode.INVALID_RECORD_STATE),
    ],
)
def test_one_bad_range_fails_all_acknowledgements_of_its_partition(holder, bad, code):
    assert holder.acknowledge((0, 1, RELEASE), bad) == code
    partition = only(holder.share_fetch((0, 1, RELEASE), bad, max_wait_ms=0))
    assert (partition.error_code, partition.acknowledge_error_code) == (ErrorCode.NONE, code)
    assert holder.acknowledge((0, 4, ACCEPT)) == ErrorCode.NONE


def test_a_finished_record_can_be_acknowledged_again_only_below_the_start_offset(holder):
    assert holder.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT)) == ErrorCode.NONE
    assert holder.acknowledge((0, 0, RELEASE)) == ErrorCode.NONE
    assert holder.acknowledge((2, 2, RELEASE)) == ErrorCode.INVALID_RECORD_STATE


def test_a_group_can_forbid_renewing(holder):
    holder.queue.configure(share_renew_acknowledge_enable="false")
    assert holder.acknowledge((0, 4, RENEW), is_renew_ack=True) == ErrorCode.INVALID_RECORD_STATE


def test_a_group_that_forbids_renewing_takes_other_acknowledgements(holder):
    holder.queue.configure(share_renew_acknowledge_enable="false")
    assert holder.acknowledge((0, 4, ACCEPT)) == ErrorCode.NONE
    assert holder.queue.stored() == (5, 0)


def test_unknown_partitions_are_reported_without_ending_every_long_poll(queue):
    member = queue.member()
    topics = [
        FetchTopic(topic_id=topic_id, partitions=[FetchPartition(partition_index=index)])
        for topic_id, index in ((b"x" * 16, 0), (queue.topic_id, 5), (queue.topic_id, 0))
    ]
    errors = [ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    response = member.share_fetch(topics=topics)
    assert [each.error_code for each in partitions_of(response)] == [*errors, ErrorCode.NONE]
    assert member.acknowledge((0, 0, ACCEPT), partition=5) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    member.send_fetch()
    queue.produce(1)
    found = {each.error_code: each for each in partitions_of(member.receive_fetch())}
    assert found.keys() == {*errors, ErrorCode.NONE} and found[ErrorCode.NONE].acquired_records


def test_a_partition_that_the_group_has_not_initialized(new_queue):
    member = new_queue(start=None).member()
    assert only(member.share_fetch()).error_code == ErrorCode.UNKNOWN_SERVER_ERROR
    assert member.acknowledge((0, 0, ACCEPT)) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_fetches_of_a_partition_without_state_do_not_spin(broker, new_queue, caplog):
    member = new_queue(start=None).member()
    assert only(member.share_fetch()).error_code == ErrorCode.UNKNOWN_SERVER_ERROR
    assert "has not been initialized" in caplog.text
    member.send_fetch()
    assert not select.select([member.socket], [], [], 0.2)[0]


def test_deleting_the_topic_ends_a_waiting_fetch(holder):
    holder.send_fetch()
    request = DeleteTopicsRequest(topic_names=[holder.queue.name], timeout_ms=10_000)
    holder.queue.client.call(request, DeleteTopicsResponse, 5)
    assert only(holder.receive_fetch()).error_code in (
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
    )
    assert holder.acknowledge((0, 4, ACCEPT)) == ErrorCode.UNKNOWN_TOPIC_ID


@pytest.mark.parametrize(
    ("resource", "code"),
    [
        (Resource.GROUP, ErrorCode.GROUP_AUTHORIZATION_FAILED),
        (Resource.TOPIC, ErrorCode.TOPIC_AUTHORIZATION_FAILED),
    ],
)
def test_reading_needs_permission_on_group_and_topic(holder, resource, code):
    for_another = AclCreation(
        resource_type=resource,
        resource_name=holder.queue.name,
        principal="User:other",
        host="*",
        operation=Operation.READ,
        permission_type=3,
    )
    holder.queue.client.call(CreateAclsRequest(creations=[for_another]), CreateAclsResponse, 3)
    response = holder.share_fetch()
    assert (response.error_code or only(response).error_code) == code
    assert holder.acknowledge((0, 4, ACCEPT)) == code


def test_the_number_of_sessions_is_limited():
    settings = {
        "group.share.max.share.sessions": "2",
        "group.share.max.size": "2",
        "share.coordinator.state.topic.num.partitions": "1",
    }
    with EmbeddedBroker(settings) as broker:
        queue = Queue(port_of(broker.bootstrap))
        one, two, three = (queue.member() for _ in range(3))
        assert one.poll() == two.poll() == []

        def join():
            return three.share_fetch(max_wait_ms=10, share_session_epoch=0).error_code

        assert join() == ErrorCode.SHARE_SESSION_LIMIT_REACHED
        one.socket.close()
        wait_for("a free session", lambda: join() == ErrorCode.NONE)
        queue.close()


@pytest.mark.parametrize(
    "bound", ["SHARE_SESSION_PARTITIONS_MAX", "SHARE_SESSIONS_PARTITIONS_TOTAL_MAX"]
)
def test_the_partitions_of_sessions_are_limited(holder, monkeypatch, bound):
    monkeypatch.setattr(sessions, bound, 10)
    partitions = [FetchPartition(partition_index=index) for index in range(10)]
    topics = [FetchTopic(topic_id=b"x" * 16, partitions=partitions)]
    response = holder.share_fetch(topics=topics, max_wait_ms=0)
    assert response.error_code == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert holder.acknowledge() == ErrorCode.SHARE_SESSION_NOT_FOUND


def test_nothing_stays_in_memory_after_the_last_member(broker, holder):
    holder.send_fetch()
    holder.queue.close()
    manager = broker.parts.share_partitions
    wait_for("the cleanup", lambda: not len(manager) and not len(manager.sessions))
    assert not manager.sessions._by_connection and not manager.sessions._partitions


def test_nothing_stays_in_memory_after_a_last_member_that_holds_no_records(broker, clock, queue):
    queue.produce(1)
    member = queue.member()
    member.acquire()
    assert member.acknowledge((0, 0, ACCEPT)) == ErrorCode.NONE
    clock.advance(31)  # or the lock timer would clean up
    assert member.poll() == []
    queue.close()
    wait_for("the cleanup", lambda: not len(broker.parts.share_partitions))
