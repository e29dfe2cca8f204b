"""Every write to a coordinator times out behind stalled followers, and its client repeats it."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import pytest

from kavka.protocol.errors import ErrorCode
from tests.simulator.coordinator_client import GROUP, Coordinators

pytestmark = pytest.mark.simulator

Step = Callable[[Coordinators], int | None]
"""A request that returns its error code."""

NO_GROUP = ErrorCode.GROUP_ID_NOT_FOUND
NO_MEMBER = ErrorCode.UNKNOWN_MEMBER_ID
ONE_ACK = {"offsets.commit.required.acks": "1", "log.flush.interval.messages": "1"}


class Write(NamedTuple):
    """A request, the steps that it needs before, and the check that it has taken effect.

    A client takes the error ``done_already`` for success.
    """

    before: Sequence[Step]
    send: Step
    holds: Callable[[Coordinators], bool]
    done_already: ErrorCode = ErrorCode.NONE
    settings: Mapping[str, str] = {}

    def is_acknowledged(self, client):
        return self.send(client) in (ErrorCode.NONE, self.done_already)


def commit(offset):
    return lambda c: c.commit(offset)


def has_offset(offset):
    return lambda c: c.offset() == offset


def is_gone(c):
    return GROUP not in c.groups() and c.offset() == -1


def rebalance(c):
    return c.join() or c.sync()


def join_static(c):
    return c.join("instance")


def is_classic_member(c):
    return c.classic_members() == [c.member_id]


def is_consumer(c):
    member = c.consumers().get("a")
    return member is not None and member.member_epoch == c.epochs["a"]


def join_share_group(c):
    return c.share_heartbeat(topics=["unknown"])


def leave_share_group(c):
    return c.share_heartbeat(epoch=-1)


def has_start_offset(offset):
    return lambda c: c.state().start_offset == offset


def add_partition(c):
    return c.producer.add("t")[0]


def add_offsets(c):
    return c.producer.add_offsets(GROUP)


def commit_in_transaction(c):
    return c.producer.commit_offset(GROUP, "t", 60)


def has_producer(c):
    found = c.transaction()
    return (found.producer_id, found.producer_epoch) == (c.producer.producer_id, c.producer.epoch)


def has_state(label):
    return lambda c: c.transaction().transaction_state == label and has_producer(c)


def has_ended(label, offset):
    return lambda c: has_state(label)(c) and c.offset() == offset


CLASSIC_LEFT = [rebalance, lambda c: c.leave(c.member_id)]
CONSUMER = [Coordinators.heartbeat]
CONSUMER_LEFT = [*CONSUMER, lambda c: c.heartbeat(epoch=-1)]
SHARE_OFFSET = [lambda c: c.reset_share_offset(0)]
SHARE_STATE = [lambda c: c.initialize_state(0)]
PRODUCER = [Coordinators.init_producer]
OPEN_TRANSACTION = [commit(10), *PRODUCER, add_offsets, commit_in_transaction]

WRITES = {
    # offsets
    "first commit": Write([], commit(60), has_offset(60)),
    "forward commit": Write([commit(10)], commit(60), has_offset(60)),
    "rewind": Write([commit(60)], commit(10), has_offset(10)),
    "first commit, acks=1": Write([], commit(60), has_offset(60), settings=ONE_ACK),
    "rewind, acks=1": Write([commit(60)], commit(10), has_offset(10), settings=ONE_ACK),
    "offset deletion": Write(
        [*CLASSIC_LEFT, commit(60)], Coordinators.delete_offset, has_offset(-1), NO_GROUP
    ),
    "deletion of a group of offsets": Write(
        [commit(60)], Coordinators.delete_group, is_gone, NO_GROUP
    ),
    # classic groups
    "classic rebalance": Write([], rebalance, is_classic_member),
    "classic static restart": Write(
        [join_static, Coordinators.sync], join_static, is_classic_member
    ),
    "classic last leave": Write(
        [rebalance], lambda c: c.leave(c.member_id), lambda c: not c.classic_members(), NO_MEMBER
    ),
    "classic group deletion": Write(CLASSIC_LEFT, Coordinators.delete_group, is_gone, NO_GROUP),
    # consumer groups
    "consumer join": Write([], Coordinators.heartbeat, is_consumer),
    "consumer upgrade": Write(CLASSIC_LEFT, Coordinators.heartbeat, is_consumer),
    "consumer subscription": Write(
        CONSUMER,
        lambda c: c.heartbeat(topics=["other"]),
        lambda c: c.consumers()["a"].subscribed_topic_names == ["other"],
    ),
    "consumer revocation": Write(
        [*CONSUMER, lambda c: c.heartbeat(topics=["other"])],
        lambda c: c.heartbeat(owned=[]),
        is_consumer,
    ),
    "consumer leave": Write(
        CONSUMER, lambda c: c.heartbeat(epoch=-1), lambda c: not c.consumers(), NO_MEMBER
    ),
    "consumer static leave": Write(
        [lambda c: c.heartbeat(instance_id="instance")],
        lambda c: c.heartbeat(epoch=-2, instance_id="instance"),
        is_consumer,
    ),
    "consumer static restart": Write(
        [
            lambda c: c.heartbeat("old", instance_id="instance"),
            lambda c: c.heartbeat("old", epoch=-2, instance_id="instance"),
        ],
        lambda c: c.heartbeat(instance_id="instance"),
        is_consumer,
    ),
    "consumer removal": Write(
        CONSUMER, lambda c: c.leave("a"), lambda c: not c.consumers(), NO_MEMBER
    ),
    "consumer leave with a downgrade": Write(
        [*CONSUMER, join_static], lambda c: c.heartbeat(epoch=-1), is_classic_member, NO_GROUP
    ),
    "consumer removal with a downgrade": Write(
        [*CONSUMER, join_static], lambda c: c.leave("a"), is_classic_member, NO_MEMBER
    ),
    "classic join of a consumer group": Write(
        CONSUMER, join_static, lambda c: c.member_id in c.consumers()
    ),
    "consumer group deletion": Write(CONSUMER_LEFT, Coordinators.delete_group, is_gone, NO_GROUP),
    # share groups
    "share join": Write([], join_share_group, lambda c: "a" in c.share_members()),
    "share subscription": Write(
        [join_share_group],
        lambda c: c.share_heartbeat(topics=["other"]),
        lambda c: c.share_members()["a"].subscribed_topic_names == ["other"],
    ),
    "share leave": Write(
        [join_share_group], leave_share_group, lambda c: not c.share_members(), NO_MEMBER
    ),
    "share offset reset": Write(
        SHARE_OFFSET, lambda c: c.reset_share_offset(5), has_start_offset(5)
    ),
    "share offset deletion": Write(
        SHARE_OFFSET,
        Coordinators.delete_share_offset,
        has_start_offset(-1),
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ),
    "share group deletion": Write(SHARE_OFFSET, Coordinators.delete_group, is_gone, NO_GROUP),
    "share group deletion, last step": Write(
        [join_share_group, leave_share_group], Coordinators.delete_group, is_gone, NO_GROUP
    ),
    "share acknowledgement": Write(
        [lambda c: c.cluster.produce(b"record"), *SHARE_OFFSET, Coordinators.acquire],
        Coordinators.accept_first_record,
        has_start_offset(1),
    ),
    # share state
    "state initialization": Write(
        [], lambda c: c.initialize_state(-1), lambda c: c.state().state_epoch == 1
    ),
    "state fencing": Write(
        SHARE_STATE, lambda c: c.read_state(7), lambda c: c.state().leader_epoch == 7
    ),
    "state update": Write(SHARE_STATE, lambda c: c.write_state(5), has_start_offset(5)),
    "state deletion": Write(SHARE_STATE, Coordinators.delete_state, has_start_offset(-1)),
    # transactions
    "first producer": Write([], Coordinators.init_producer, has_producer),
    "next producer": Write(PRODUCER, Coordinators.init_producer, has_producer),
    "epoch bump": Write(PRODUCER, lambda c: c.init_producer(claim=True), has_producer),
    "fencing": Write(
        OPEN_TRANSACTION, Coordinators.init_producer, lambda c: has_producer(c) and c.offset() == 10
    ),
    "added partition": Write(PRODUCER, add_partition, has_state("Ongoing")),
    "added offsets": Write(PRODUCER, add_offsets, has_state("Ongoing")),
    "transactional offset": Write(
        [*PRODUCER, add_offsets],
        commit_in_transaction,
        has_offset(ErrorCode.UNSTABLE_OFFSET_COMMIT),
    ),
    "transaction commit": Write(
        OPEN_TRANSACTION, lambda c: c.producer.end(True), has_ended("CompleteCommit", 60)
    ),
    "transaction abort": Write(
        OPEN_TRANSACTION, lambda c: c.producer.end(False), has_ended("CompleteAbort", 10)
    ),
    "transaction commit, version 2": Write(
        OPEN_TRANSACTION, Coordinators.end_and_bump, has_ended("CompleteCommit", 60)
    ),
    "forced abort": Write(OPEN_TRANSACTION, Coordinators.force_abort, has_offset(10)),
}

every_write = pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)


def timed_out(write):
    """Return a client whose ``write`` has just failed behind stalled followers."""
    client = Coordinators(write.settings)
    for step in write.before:
        assert not step(client)
    client.catch_up()
    client.stall_followers()
    assert not write.is_acknowledged(client), "it was acknowledged without replication"
    return client


def repeat_until_acknowledged(write, client):
    for _ in range(3):
        is_acknowledged = write.is_acknowledged(client)
        client.catch_up()
        if is_acknowledged:
            return
    pytest.fail("the write still fails although the followers are back")


def answers(client):
    return {
        "offset": client.offset(),
        "groups": client.groups(),
        "classic members": client.classic_members(),
        "consumers": client.consumers(),
        "share members": client.share_members(),
        "share state": client.state(),
        "transaction": client.transaction(),
    }


@every_write
def test_an_acknowledged_retry_survives_the_coordinator(write):
    client = timed_out(write)
    is_acknowledged = write.is_acknowledged(client)
    client.fail_over()
    if not is_acknowledged:
        repeat_until_acknowledged(write, client)
    assert write.holds(client)


@every_write
def test_a_reload_changes_no_answer_once_replication_has_caught_up(write):
    client = timed_out(write)
    write.send(client)
    client.catch_up()
    before = answers(client)
    client.fail_over()
    assert answers(client) == before


@every_write
def test_a_retry_succeeds_once_replication_has_caught_up(write):
    client = timed_out(write)
    client.catch_up()
    repeat_until_acknowledged(write, client)
    client.fail_over()
    assert write.holds(client)


@pytest.mark.parametrize("catches_up_first", [False, True])
@pytest.mark.parametrize("delete", [Coordinators.delete_group, Coordinators.delete_offset])
def test_a_deletion_covers_a_commit_that_timed_out(delete, catches_up_first):
    client = timed_out(WRITES["first commit"])
    if catches_up_first:
        client.catch_up()
    delete(client)
    client.catch_up()
    assert client.offset() == -1
    client.fail_over()
    assert client.offset() == -1


@pytest.mark.parametrize(
    "delete", [Coordinators.delete_offset, Coordinators.delete_share_offset], ids=["plain", "share"]
)
def test_an_offset_deletion_does_not_rely_on_an_unreplicated_group_deletion(delete):
    is_share = delete is Coordinators.delete_share_offset
    name = "share group deletion, last step" if is_share else "deletion of a group of offsets"
    client = timed_out(WRITES[name])
    assert delete(client) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    client.catch_up()
    assert delete(client) == NO_GROUP


def test_ordinary_heartbeats_do_not_wait_for_other_writes():
    client = Coordinators({})
    for step in (*CONSUMER, *PRODUCER, add_offsets):
        assert not step(client)
    client.stall_followers()
    assert commit_in_transaction(client) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert not client.heartbeat()
    assert not client.heartbeat(topics=["t"], owned=[0])  # as after a lost connection
