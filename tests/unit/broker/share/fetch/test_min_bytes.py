"""A Fetch or ShareFetch that counts towards ``min_bytes`` responds when a full read would."""

import random
from functools import partial

import pytest

from kavka.broker.share.fetch.delayed_fetch import DelayedShareFetch
from kavka.broker.share.fetch.in_flight import ACCEPT, RELEASE
from kavka.config.limits import MIB
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k00_produce as k00
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.storage.integrity.survey import Damage
from kavka.storage.log.truncation import truncate
from tests.support.broker_loop import on_loop
from tests.support.broker_process import wait_for
from tests.support.logs import topic_config
from tests.support.scale import scaled
from tests.support.wire_share_consumer import acquired, batch, partitions_of
from tests.unit.broker.fetch.harness import FOREVER_MS, batch_counts, request

TOPIC, READ, WRITE, DENY, ALLOW = 2, 3, 4, 2, 3
SIZE = len(batch(1))


def park(broker, send):
    """Send a request, and return its delayed operation."""

    def parked():
        return set(on_loop(broker, broker.parts.purgatory.operations))

    before = parked()
    send()
    (operation,) = wait_for("the fetch to wait", lambda: parked() - before)
    return operation


def ready_member(broker, queue):
    """Return a member whose share partitions are loaded."""
    member = queue.member()
    member.poll()
    shares = broker.parts.share_partitions._groups[queue.name].values()
    wait_for("the share partitions", lambda: all(each.ready for each in shares))
    return member


@pytest.fixture(params=["Fetch", "ShareFetch"])
def waiting(request, broker, new_queue):
    return Waiting(broker, new_queue(partitions=2), request.param)


class Waiting:
    """A request that lacks many bytes, and has counted one batch of partition 0."""

    def __init__(self, broker, queue, api, version=12, offsets=(0, 0)):
        self.queue, self.api, self.version = queue, api, version
        self.log = broker.parts.replicas.partition(queue.name, 0).log
        if api == "Fetch":
            self.member = queue.member()
            body = request(queue.name, offsets, min_bytes=MIB, max_wait_ms=FOREVER_MS)
            self.operation = park(broker, lambda: self.member.send(body, version))
        else:
            self.member = ready_member(broker, queue)
            self.operation = park(broker, lambda: self.member.send_fetch(min_bytes=MIB))
        queue.produce(1)
        self._broker = broker
        assert self._is_parked()

    def _is_parked(self):
        return on_loop(self._broker, lambda: self.operation.parked)

    def error_after_other_append(self):
        """Append to partition 1, which must bring the response. Return partition 0's error."""
        self.queue.produce(1, partition=1)
        assert not self._is_parked()
        if self.api == "Fetch":
            response = self.member.receive(FetchResponse, self.version)
        else:
            response = self.member.receive_fetch()
        return {each.partition_index: each.error_code for each in partitions_of(response)}[0]


def test_a_roll_without_an_append_is_noticed(broker, waiting):
    on_loop(broker, waiting.log.roll)
    assert waiting.error_after_other_append() == ErrorCode.NONE


def test_damage_is_noticed(broker, waiting):
    on_loop(broker, waiting.log.files.active.mark, Damage(0, SIZE, 0, 0, "a wrong checksum"))
    assert waiting.error_after_other_append() == ErrorCode.CORRUPT_MESSAGE


def test_a_revoked_permission_is_noticed(waiting):
    acls = [
        k30.AclCreation(
            resource_type=TOPIC,
            resource_name=waiting.queue.name,
            principal="User:*",
            host="*",
            operation=operation,
            permission_type=permission,
        )
        for operation, permission in [(WRITE, ALLOW), (READ, DENY)]
    ]
    waiting.queue.client.call(k30.CreateAclsRequest(creations=acls), k30.CreateAclsResponse, 1)
    assert waiting.error_after_other_append() == ErrorCode.TOPIC_AUTHORIZATION_FAILED


def test_a_truncation_is_noticed(broker, new_queue):
    queue = new_queue(partitions=2)
    queue.produce(1, 1)
    waiting = Waiting(broker, queue, "Fetch", offsets=(2, 0))
    on_loop(broker, truncate, waiting.log, 1)
    assert waiting.error_after_other_append() == ErrorCode.OFFSET_OUT_OF_RANGE


def test_the_end_of_down_conversion_is_noticed(broker, new_queue):
    waiting = Waiting(broker, new_queue(partitions=2), "Fetch", version=3)
    on_loop(broker, waiting.log.update_config, topic_config(message_downconversion_enable=False))
    assert waiting.error_after_other_append() == ErrorCode.UNSUPPORTED_VERSION


def test_a_pipelined_request_that_rewinds_the_session_is_noticed(broker, new_queue):
    queue = new_queue(partitions=2)
    queue.produce(1, 1)
    client = queue.member()
    opened = client.call(request(queue.name, [2, 0], session_epoch=0), FetchResponse, 12)

    def send(offset, epoch):
        fields = {"session_id": opened.session_id, "min_bytes": 3 * SIZE, "max_wait_ms": FOREVER_MS}
        client.send(request(queue.name, [offset, 0], session_epoch=epoch, **fields), 12)

    first = park(broker, lambda: send(2, 1))
    park(broker, lambda: send(0, 2))
    queue.produce(1, partition=1)
    assert not on_loop(broker, lambda: first.parked)
    assert batch_counts(client.receive(FetchResponse, 12)) == [2, 1]


def test_a_misleading_sample_loses_no_bytes(broker, new_queue):
    queue = new_queue(partitions=8)
    client, batches = queue.member(), [batch(1, size=1000), *[batch(1)] * 7]
    min_bytes = sum(map(len, batches)) + 1
    body = request(queue.name, [0] * 8, min_bytes=min_bytes, max_wait_ms=FOREVER_MS)
    fetch = park(broker, lambda: client.send(body, 12))
    data = [k00.PartitionProduceData(index=at, records=each) for at, each in enumerate(batches)]
    topics = [k00.TopicProduceData(name=queue.name, partition_data=data)]
    queue.client.call(k00.ProduceRequest(acks=1, topic_data=topics), k00.ProduceResponse, 9)
    assert on_loop(broker, lambda: fetch.parked)
    queue.produce(1)
    assert not on_loop(broker, lambda: fetch.parked)
    assert batch_counts(client.receive(FetchResponse, 12)) == [2] + [1] * 7


def test_a_share_fetch_counts_only_the_changed_partition(broker, new_queue, monkeypatch):
    queue = new_queue(partitions=5)
    member = ready_member(broker, queue)
    park(broker, lambda: member.send_fetch(min_bytes=5 * SIZE))
    counted, available = [], DelayedShareFetch._available

    def noting(self, share):
        counted.append(share.partition.index)
        return available(self, share)

    monkeypatch.setattr(DelayedShareFetch, "_available", noting)
    for index in range(4):
        queue.produce(1, partition=index)
    assert on_loop(broker, counted.copy) == [0, 1, 2, 3]
    queue.produce(1, partition=4)
    assert len(acquired(member.receive_fetch())) == 5


@pytest.mark.parametrize("seed", range(scaled(20, default=2)))
def test_a_share_fetch_waits_only_while_a_full_count_lacks_bytes(broker, new_queue, seed):
    rng, queue = random.Random(seed), new_queue(partitions=3)
    waiter, rival = ready_member(broker, queue), ready_member(broker, queue)
    shares = broker.parts.share_partitions._groups[queue.name].values()
    held = []

    def is_overdue(fetch, min_bytes):
        is_settled = not broker.parts.purgatory._notified
        return is_settled and fetch.parked and sum(map(fetch._available, shares)) >= min_bytes

    for _ in range(10):
        min_bytes = rng.randint(2, 6) * SIZE
        fetch = park(broker, partial(waiter.send_fetch, min_bytes=min_bytes))
        while fetch.parked:
            choice = rng.random()
            if choice < 0.6:
                queue.produce(1, partition=rng.randrange(3))
            elif choice < 0.8:
                for data in partitions_of(rival.share_fetch(max_wait_ms=0, max_records=2)):
                    held += [(data.partition_index, each) for each in data.acquired_records]
            elif held:
                index, records = held.pop()
                kind = rng.choice([ACCEPT, RELEASE])
                ack = records.first_offset, records.last_offset, kind
                assert not rival.acknowledge(ack, partition=index)
            assert not on_loop(broker, is_overdue, fetch, min_bytes)
        assert acquired(waiter.receive_fetch())
        while waiter.acquire(max_wait_ms=0):
            pass  # released records come in responses of their own
