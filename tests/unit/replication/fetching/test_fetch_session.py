"""The follower's fetch session handler, tested against the leader's session cache."""

import random

from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.broker.fetch.sessions import FetchSessions
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.protocol.topics import TopicPartition
from kavka.replication.fetching.session import (
    FetchSessionHandler,
    PartitionFetchParams,
    SessionRequest,
)
from kavka.runtime.clock import ManualClock
from tests.support.scale import scaled

TPS = [TopicPartition(topic, index) for topic in ("a", "b") for index in range(3)]


def on_the_wire(request: SessionRequest) -> FetchRequest:
    message = FetchRequest(
        replica_id=2,
        session_id=request.session_id,
        session_epoch=request.session_epoch,
        topics=request.topics,
        forgotten_topics_data=request.forgotten,
    )
    return codec.decode(FetchRequest, codec.encode(message, 11), 11)


class Pair:
    """A follower's and a leader's side of a session."""

    def __init__(self, slots: int = 10) -> None:
        self.leader = FetchSessions(slots, ManualClock(), random.Random(1))
        self.client = FetchSessionHandler(1000)
        self.fetchable: dict[TopicPartition, PartitionFetchParams] = {}
        self.changed: set[TopicPartition] = set()

    def want(self, tp: TopicPartition, offset: int) -> None:
        self.fetchable[tp] = PartitionFetchParams(offset, 0, 7)
        self.changed.add(tp)

    def drop(self, tp: TopicPartition) -> None:
        self.fetchable.pop(tp, None)
        self.changed.add(tp)

    def request(self) -> SessionRequest | None:
        named = self.fetchable
        if not self.client.is_full:
            named = {tp: self.fetchable[tp] for tp in self.changed if tp in self.fetchable}
        request = self.client.request(named, sorted(self.changed))
        self.changed.clear()
        return request

    def turn(self) -> dict[TopicPartition, int] | None:
        """Exchange one request. Return the fetch offsets that the leader has, or None."""
        request = self.request()
        if request is None:
            return None
        return self.deliver(request)

    def deliver(self, request: SessionRequest) -> dict[TopicPartition, int] | None:
        try:
            context = self.leader.open(on_the_wire(request), 11, follower=True)
        except KafkaError as error:
            lost = error.code is ErrorCode.FETCH_SESSION_ID_NOT_FOUND
            self.client.on_error(request.generation, lost=lost)
            return None
        self.client.on_response(request.generation, context.session_id)
        return {TopicPartition(e.topic, e.index): e.fetch_offset for e in context.partitions}

    def offsets(self) -> dict[TopicPartition, int]:
        return {tp: want.fetch_offset for tp, want in self.fetchable.items()}


def test_an_incremental_request_lists_only_changes() -> None:
    pair = Pair()
    for tp in TPS:
        pair.want(tp, 1)
    assert pair.turn() == pair.offsets()
    request = pair.request()
    assert request is not None
    assert (request.topics, request.forgotten) == ([], [])
    assert pair.deliver(request) == pair.offsets()
    pair.want(TPS[2], 9)
    pair.drop(TPS[0])
    request = pair.request()
    assert request is not None
    assert [p.fetch_offset for topic in request.topics for p in topic.partitions] == [9]
    assert [topic.partitions for topic in request.forgotten] == [[0]]
    assert pair.deliver(request) == pair.offsets()


def test_every_request_is_full_if_the_leader_has_no_session_slot() -> None:
    pair = Pair(slots=0)
    pair.want(TPS[0], 1)
    for offset in range(1, 4):
        pair.want(TPS[0], offset)
        assert pair.turn() == pair.offsets()
        assert not pair.client.is_open
        assert pair.client.is_full


def test_two_rejected_in_flight_requests_start_only_one_new_session() -> None:
    pair = Pair()
    pair.want(TPS[0], 1)
    pair.turn()
    first, second = pair.request(), pair.request()
    assert first is not None
    assert second is not None
    pair.leader = FetchSessions(10, ManualClock(), random.Random(2))  # the leader restarted
    assert pair.deliver(first) is None
    full = pair.request()
    assert full is not None
    assert full.session_epoch == 0
    assert pair.deliver(second) is None
    assert pair.deliver(full) == pair.offsets()
    assert pair.client.is_open
    assert pair.turn() == pair.offsets()


def test_fetching_resumes_after_the_last_partition_was_removed() -> None:
    pair = Pair()
    pair.want(TPS[0], 1)
    pair.turn()
    pair.drop(TPS[0])
    assert pair.turn() is None
    pair.want(TPS[1], 5)
    assert pair.turn() == {TPS[1]: 5}


steps = st.lists(
    st.one_of(
        st.tuples(st.just("want"), st.sampled_from(TPS), st.integers(0, 9)),
        st.tuples(st.just("drop"), st.sampled_from(TPS), st.just(0)),
        st.tuples(st.sampled_from(["turn", "lose", "restart", "reset"]), st.none(), st.just(0)),
    ),
    max_size=40,
)


@settings(deadline=None, max_examples=scaled(150))
@given(steps)
def test_both_sides_agree_after_any_lost_requests(
    script: list[tuple[str, TopicPartition | None, int]],
) -> None:
    pair = Pair()
    for what, tp, offset in script:
        if what == "want":
            assert tp is not None
            pair.want(tp, offset)
        elif what == "drop":
            assert tp is not None
            pair.drop(tp)
        elif what == "turn":
            seen = pair.turn()
            if seen is not None:
                assert seen == pair.offsets()
        elif what == "lose":  # the connection breaks with a request in flight
            pair.request()
            pair.client.reset()
        elif what == "restart":
            pair.leader = FetchSessions(10, ManualClock(), random.Random(len(script)))
        else:
            pair.client.reset()
    for _ in range(2):  # at most one error before the session recovers
        seen = pair.turn()
        if seen is not None:
            break
    assert (seen or {}) == pair.offsets()
