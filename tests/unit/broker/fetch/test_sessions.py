"""Fetch sessions (KIP-227): ids, epochs, cached partitions and eviction."""

import random

import pytest

from kavka.broker.fetch.sessions import EVICTION_SECONDS, FetchSessions
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchTopic,
    ForgottenTopic,
)
from kavka.runtime.clock import ManualClock

VERSION = 11


def fetch(
    session_id: int = 0,
    epoch: int = -1,
    wanted: dict[str, dict[int, int]] | None = None,
    forgotten: dict[str, list[int]] | None = None,
) -> FetchRequest:
    """Return a request; ``wanted`` maps topic → partition → offset."""
    return FetchRequest(
        session_id=session_id,
        session_epoch=epoch,
        topics=[
            FetchTopic(
                topic=topic,
                partitions=[
                    FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=100)
                    for index, offset in partitions.items()
                ],
            )
            for topic, partitions in (wanted or {}).items()
        ],
        forgotten_topics_data=[
            ForgottenTopic(topic=topic, partitions=partitions)
            for topic, partitions in (forgotten or {}).items()
        ],
    )


def sessions(slots: int = 10) -> tuple[FetchSessions, ManualClock]:
    clock = ManualClock()
    return FetchSessions(slots, clock, random.Random(1)), clock


def test_a_sessionless_fetch_caches_nothing() -> None:
    cache, _ = sessions()
    context = cache.open(fetch(0, -1, {"t": {0: 5}}), VERSION, follower=False)
    assert context.session is None and context.session_id == 0
    assert [(p.topic, p.index, p.fetch_offset) for p in context.partitions] == [("t", 0, 5)]
    assert len(cache) == 0


def test_a_session_adds_updates_and_removes_partitions() -> None:
    cache, _ = sessions()
    first = cache.open(fetch(0, 0, {"t": {0: 1, 1: 2}}), VERSION, follower=False)
    assert first.session is not None and not first.incremental
    sid = first.session_id
    second = cache.open(fetch(sid, 1), VERSION, follower=False)
    assert second.incremental
    assert [(p.index, p.fetch_offset) for p in second.partitions] == [(0, 1), (1, 2)]
    third = cache.open(fetch(sid, 2, {"t": {1: 9, 2: 0}}, {"t": [0]}), VERSION, follower=False)
    assert [(p.index, p.fetch_offset) for p in third.partitions] == [(1, 9), (2, 0)]
    empty = cache.open(fetch(sid, 3, {}, {"t": [1, 2]}), VERSION, follower=False)
    assert empty.partitions == [] and empty.session_id == 0
    assert len(cache) == 0


def test_a_name_that_no_topic_can_have_is_not_kept() -> None:
    cache, _ = sessions()
    overlong = {"t" * 250: {0: 0}}
    context = cache.open(fetch(0, 0, overlong), VERSION, follower=False)
    assert context.session is None and len(context.partitions) == 1
    sid = cache.open(fetch(0, 0, {"t" * 249: {0: 0}}), VERSION, follower=False).session_id
    assert len(cache) == 1
    with pytest.raises(KafkaError, match="FETCH_SESSION_ID_NOT_FOUND"):
        cache.open(fetch(sid, 1, overlong), VERSION, follower=False)
    assert (len(cache), cache.partitions) == (0, 0)


def test_served_partitions_move_to_the_end() -> None:
    cache, _ = sessions()
    first = cache.open(fetch(0, 0, {"t": {0: 1, 1: 2, 2: 3}}), VERSION, follower=False)
    assert first.session is not None
    first.session.move_to_end(first.partitions[0])
    second = cache.open(fetch(first.session_id, 1), VERSION, follower=False)
    assert [p.index for p in second.partitions] == [1, 2, 0]


@pytest.mark.parametrize(
    ("session_id", "epoch", "code"),
    [
        (123, 1, ErrorCode.FETCH_SESSION_ID_NOT_FOUND),
        (None, 2, ErrorCode.INVALID_FETCH_SESSION_EPOCH),
        (None, 17, ErrorCode.INVALID_FETCH_SESSION_EPOCH),
    ],
)
def test_a_wrong_id_or_epoch_is_rejected(
    session_id: int | None, epoch: int, code: ErrorCode
) -> None:
    cache, _ = sessions()
    first = cache.open(fetch(0, 0, {"t": {0: 1}}), VERSION, follower=False)
    wanted = first.session_id if session_id is None else session_id
    with pytest.raises(KafkaError) as caught:
        cache.open(fetch(wanted, epoch), VERSION, follower=False)
    assert caught.value.code == code


def test_names_and_ids_do_not_mix_in_a_session() -> None:
    cache, _ = sessions()
    first = cache.open(fetch(0, 0, {"t": {0: 1}}), VERSION, follower=False)
    with pytest.raises(KafkaError) as caught:
        cache.open(fetch(first.session_id, 1), 13, follower=False)
    assert caught.value.code == ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR


@pytest.mark.parametrize("epoch", [0, -1])
def test_a_full_fetch_closes_the_old_session(epoch: int) -> None:
    cache, _ = sessions()
    first = cache.open(fetch(0, 0, {"t": {0: 1}}), VERSION, follower=False)
    again = cache.open(fetch(first.session_id, epoch, {"t": {0: 1}}), VERSION, follower=False)
    assert len(cache) == (1 if epoch == 0 else 0)
    assert again.session_id != first.session_id or epoch == 0


def test_the_cache_is_bounded_and_keeps_active_and_large_sessions() -> None:
    cache, clock = sessions(slots=2)
    small = cache.open(fetch(0, 0, {"t": {0: 0}}), VERSION, follower=False)
    large = cache.open(fetch(0, 0, {"t": {0: 0, 1: 0, 2: 0}}), VERSION, follower=False)
    uncached = cache.open(fetch(0, 0, {"t": {0: 0, 1: 0}}), VERSION, follower=False)
    assert uncached.session_id == 0, "a full cache of young sessions gives no room"
    clock.advance(EVICTION_SECONDS - 1)
    for context in (small, large):
        cache.open(fetch(context.session_id, 1), VERSION, follower=False)
    clock.advance(2)
    taken = cache.open(fetch(0, 0, {"t": {0: 0, 1: 0}}), VERSION, follower=False)
    assert taken.session_id, "a larger one takes the place of a settled smaller one"
    assert {s.id for s in cache} == {large.session_id, taken.session_id}
    clock.advance(EVICTION_SECONDS + 1)
    cache.open(fetch(taken.session_id, 1), VERSION, follower=False)
    clock.advance(1)
    late = cache.open(fetch(0, 0, {"t": {0: 0}}), VERSION, follower=False)
    assert {s.id for s in cache} == {taken.session_id, late.session_id}, "unused ones go first"


def test_the_total_of_cached_partitions_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kavka.broker.fetch.sessions.FETCH_SESSION_PARTITIONS_MAX", 5)
    cache, _ = sessions()
    first = cache.open(fetch(0, 0, {"t": {0: 0, 1: 0, 2: 0}}), VERSION, follower=False)
    assert cache.partitions == 3
    uncached = cache.open(fetch(0, 0, {"t": {0: 0, 1: 0, 2: 0}}), VERSION, follower=False)
    assert uncached.session is None
    assert len(uncached.partitions) == 3  # it is served without a session
    other = cache.open(fetch(0, 0, {"t": {0: 0, 1: 0}}), VERSION, follower=False)
    assert other.session is not None
    cache.open(fetch(first.session_id, 1, {"t": {7: 0}}, {"t": [0, 1]}), VERSION, follower=False)
    assert cache.partitions == 4
    with pytest.raises(KafkaError) as caught:
        cache.open(fetch(other.session_id, 1, {"u": {0: 0, 1: 0}}), VERSION, follower=False)
    assert caught.value.code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert {s.id for s in cache} == {first.session_id}
    assert cache.partitions == 2
    cache.open(fetch(first.session_id, -1), VERSION, follower=False)
    assert (len(cache), cache.partitions) == (0, 0)


def test_a_follower_evicts_a_new_session_of_a_consumer_but_not_of_a_follower() -> None:
    cache, _ = sessions(slots=1)
    cache.open(fetch(0, 0, {"t": {0: 0, 1: 0}}), VERSION, follower=False)
    assert not cache.open(fetch(0, 0, {"t": {0: 0, 1: 0, 2: 0}}), VERSION, follower=False).session
    follower = cache.open(fetch(0, 0, {"t": {0: 0}}), VERSION, follower=True)
    assert list(cache) == [follower.session]
    assert not cache.open(fetch(0, 0, {"t": {0: 0, 1: 0}}), VERSION, follower=True).session


def test_a_full_cache_is_not_searched_for_every_fetch(monkeypatch: pytest.MonkeyPatch) -> None:
    cache, clock = sessions(slots=1)
    searches, search = [], cache._find_evictable
    monkeypatch.setattr(cache, "_find_evictable", lambda *a: searches.append(a) or search(*a))
    for _ in range(10):
        cache.open(fetch(0, 0, {"t": {0: 0}}), VERSION, follower=False)
    assert len(searches) == 1
    clock.advance(EVICTION_SECONDS + 1)
    assert cache.open(fetch(0, 0, {"t": {0: 0}}), VERSION, follower=False).session


def test_a_session_may_begin_empty_and_its_last_request_is_served() -> None:
    cache, _ = sessions()
    first = cache.open(fetch(0, 0), VERSION, follower=False)
    assert first.session_id
    closing = fetch(first.session_id, 1, {"t": {0: 5}}, {"t": [0]})
    last = cache.open(closing, VERSION, follower=False)
    assert (last.session_id, [p.fetch_offset for p in last.partitions]) == (0, [5])
    assert (len(cache), cache.partitions) == (0, 0)


def test_every_negative_leader_epoch_means_none() -> None:
    request = fetch(wanted={"t": {0: 0}})
    request.topics[0].partitions[0].current_leader_epoch = -2
    context = sessions()[0].open(request, VERSION, follower=False)
    assert context.partitions[0].current_leader_epoch == -1
