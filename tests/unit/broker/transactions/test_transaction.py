"""The state machine of one transactional id: responses, records and transaction markers."""

import pytest

from kavka.broker.transactions.model import (
    ALLOWED_FROM,
    BY_LABEL,
    NO_EPOCH,
    ProducerIdentity,
    ProducerResult,
    TransactionImage,
    TransactionState,
    WriteMarkers,
)
from kavka.broker.transactions.transaction import (
    LAST_EPOCH_FOR_PRODUCERS,
    MAX_EPOCH,
    Transaction,
    is_running,
)
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from tests.unit.broker.transactions.driver import (
    CONCURRENT,
    FENCED,
    NONE,
    NOW,
    P0,
    Driver,
    at_epoch,
    never_called,
    opened_v2,
)

P1 = TopicPartition("t", 1)


def opened(*partitions: TopicPartition) -> Driver:
    """Return a driver with an ongoing transaction."""
    driver = Driver()
    driver.init()
    driver.add(*(partitions or (P0, P1)))
    assert driver.state is TransactionState.ONGOING
    driver.stored.clear()
    driver.responses.clear()
    return driver


def test_a_new_id_gets_epoch_0() -> None:
    driver = Driver()
    assert driver.transaction.is_new
    assert driver.init(timeout_ms=5_000) == ProducerResult(NONE, ProducerIdentity(7, 0))
    assert not driver.transaction.is_new
    assert driver.stored == [
        TransactionImage(7, 0, 5_000, TransactionState.EMPTY, frozenset(), NOW, -1)
    ]


def test_each_new_producer_fences_the_earlier_ones() -> None:
    driver = Driver()
    first = driver.init().identity
    second = driver.init(timeout_ms=1_000).identity
    assert second == ProducerIdentity(7, 1)
    assert driver.transaction.current.timeout_ms == 1_000
    assert driver.add(P0, identity=first) is FENCED
    assert driver.end(True, identity=first) is FENCED
    assert driver.add(P0, identity=ProducerIdentity(8, 1)) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert driver.end(True, ProducerIdentity(8, 1)) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert driver.add(P0, identity=second) is NONE


@pytest.mark.parametrize("committed", [True, False])
def test_transaction_lifecycle(committed: bool) -> None:
    driver = Driver()
    identity = driver.init().identity
    assert driver.add(P0, now_ms=NOW + 1) is NONE
    assert driver.add(P1, now_ms=NOW + 2) is NONE
    stores = len(driver.stored)
    assert driver.add(P0, P1, now_ms=NOW + 3) is NONE
    assert len(driver.stored) == stores, "nothing new, nothing stored"
    open_image = driver.transaction.current
    assert open_image.partitions == {P0, P1}
    assert (open_image.start_ms, open_image.updated_ms) == (NOW + 1, NOW + 2)
    assert is_running(open_image)

    assert driver.end(committed, now_ms=NOW + 4) is NONE, (
        "the response comes before the markers are written"
    )
    decided = TransactionState.PREPARE_COMMIT if committed else TransactionState.PREPARE_ABORT
    assert driver.stored[-1] == open_image._replace(state=decided, updated_ms=NOW + 4)
    assert driver.markers == [WriteMarkers(identity, committed, frozenset({P0, P1}))]

    driver.mark(P0)
    assert driver.state is decided
    assert driver.transaction.partitions == {P1}
    driver.mark(P1)
    ended = TransactionState.COMPLETE_COMMIT if committed else TransactionState.COMPLETE_ABORT
    assert driver.stored[-1] == TransactionImage(7, 0, 60_000, ended, frozenset(), NOW + 9, NOW + 1)
    assert driver.transaction.current == driver.stored[-1]
    assert not is_running(driver.stored[-1])
    assert not driver.transaction.busy

    # A retry succeeds; the opposite outcome is rejected.
    assert driver.end(committed) is NONE
    assert driver.end(not committed) is ErrorCode.INVALID_TXN_STATE
    # The next transaction starts from a clean state.
    assert driver.add(P1, now_ms=NOW + 20) is NONE
    assert driver.transaction.current.partitions == {P1}
    assert driver.transaction.current.start_ms == NOW + 20


def test_end_txn_without_a_transaction_is_an_error() -> None:
    driver = Driver()
    driver.init()
    for committed in (True, False):
        assert driver.end(committed) is ErrorCode.INVALID_TXN_STATE


def test_transaction_without_partitions_completes_immediately() -> None:
    driver = Driver()
    driver.init()
    assert driver.add() is NONE
    assert driver.state is TransactionState.ONGOING
    assert driver.end(True) is NONE
    assert driver.markers == []
    assert driver.state is TransactionState.COMPLETE_COMMIT


@pytest.mark.parametrize("step", ["init", "add", "end", "marking"])
def test_requests_during_a_pending_change_get_concurrent_transactions(step: str) -> None:
    driver = opened(P0) if step in ("end", "marking") else Driver()
    if step == "add":
        driver.init()
    driver.hold = step != "marking"
    before = driver.transaction.current
    if step == "init":
        driver.init()
    elif step == "add":
        driver.add(P0)
    else:
        driver.run_effects(driver.transaction.end(driver.identity, True, never_called, NOW))
    response_count = len(driver.responses)
    identity = driver.identity
    if step != "marking":
        assert driver.transaction.current == before, "not before it is stored"
    assert driver.transaction.busy
    assert driver.add(P1) is CONCURRENT
    assert driver.end(True) is CONCURRENT
    assert driver.end(False) is CONCURRENT
    assert driver.init().error is CONCURRENT
    assert driver.init(claim=identity).error is CONCURRENT
    assert not driver.transaction.has_timed_out(NOW + 10**9)
    assert not driver.transaction.is_expired(NOW + 10**12, 1)
    assert not driver.transaction.needs_producer_id(None)
    del driver.responses[response_count:]
    if step == "marking":
        driver.mark(P0)
        assert driver.state is TransactionState.COMPLETE_COMMIT
    else:
        driver.finish()
        assert driver.error is NONE


@pytest.mark.parametrize("step", ["init", "add", "end", "fence"])
def test_a_failed_write_changes_nothing(step: str) -> None:
    driver = opened(P0) if step in ("end", "fence") else Driver()
    if step == "add":
        driver.init()
    driver.hold = True
    before = driver.transaction.current
    if step in ("init", "fence"):
        driver.init()
    elif step == "add":
        driver.add(P0)
    else:
        driver.run_effects(driver.transaction.end(driver.identity, True, never_called, NOW))
    driver.responses.clear()
    driver.finish(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert driver.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert len(driver.responses) == 1
    assert driver.transaction.current == before
    assert not driver.transaction.busy
    assert driver.markers == []
    assert driver.transaction.is_new == (step == "init")


# -- producer fencing -------------------------------------------------------------------------


def test_new_producer_aborts_the_ongoing_transaction_and_retries() -> None:
    driver = opened(P0, P1)
    assert driver.init().error is CONCURRENT
    assert driver.state is TransactionState.PREPARE_ABORT
    fence = ProducerIdentity(7, 1)
    assert driver.markers == [WriteMarkers(fence, False, frozenset({P0, P1}), 2)]
    assert driver.init().error is CONCURRENT, "while partitions are marked"
    driver.mark(P0, P1)
    assert driver.state is TransactionState.COMPLETE_ABORT
    assert driver.init() == ProducerResult(NONE, ProducerIdentity(7, 2)), (
        "no producer has had epoch 1"
    )


def test_timed_out_transaction_is_aborted_and_its_producer_fenced() -> None:
    driver = opened(P0)
    producer = driver.identity
    end = NOW + 60_000
    assert not driver.transaction.has_timed_out(end)
    assert driver.transaction.has_timed_out(end + 1)
    driver.run_effects(driver.transaction.time_out(end + 1))
    assert driver.responses == []
    assert driver.markers == [WriteMarkers(ProducerIdentity(7, 1), False, frozenset({P0}), 2)]
    driver.mark(P0)
    assert driver.state is TransactionState.COMPLETE_ABORT
    assert driver.end(True, producer) is FENCED
    assert driver.add(P0, identity=producer) is FENCED
    assert not driver.transaction.has_timed_out(end + 10**9), (
        "only an ongoing transaction times out"
    )


def test_failed_fencing_can_be_retried_without_using_up_epochs() -> None:
    driver = opened(P0)
    for _ in range(3):
        driver.hold = True
        driver.run_effects(driver.transaction.init_producer(1_000, None, None, never_called, NOW))
        assert driver.stored[-1].producer_epoch == 1
        driver.finish(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert driver.add(P1) is NONE, "the producer continues"


# -- recovery after an error (KIP-360) ---------------------------------------------------------


def test_producer_that_claims_its_identity_gets_the_next_epoch() -> None:
    driver = Driver()
    first = driver.init().identity
    second = driver.init(claim=first)
    assert second == ProducerResult(NONE, ProducerIdentity(7, 1))
    # The response was lost, and the retry gets the same identity.
    assert driver.init(claim=first) == second
    assert driver.init(claim=second.identity).identity == ProducerIdentity(7, 2)
    assert driver.init(claim=first).error is FENCED
    assert driver.init(claim=ProducerIdentity(8, 2)).error is FENCED


def test_fenced_producer_cannot_reclaim_the_id() -> None:
    driver = Driver()
    first = driver.init().identity
    second = driver.init().identity  # another producer, which claims no previous identity
    assert driver.init(claim=first).error is FENCED
    assert driver.init(claim=second).error is NONE


def test_fenced_producer_cannot_abort_its_successors_transaction() -> None:
    driver = Driver()
    first = driver.init().identity
    driver.init()
    driver.add(P0)
    assert driver.init(claim=first).error is FENCED
    assert driver.state is TransactionState.ONGOING
    assert driver.init(claim=driver.identity).error is CONCURRENT, (
        "its own transaction is aborted first"
    )
    assert driver.state is TransactionState.PREPARE_ABORT


def test_previous_identity_cannot_be_claimed_during_a_transaction() -> None:
    driver = Driver()
    first = driver.init().identity
    driver.init(claim=first)
    driver.add(P0)
    assert driver.init(claim=first).error is FENCED
    assert driver.state is TransactionState.ONGOING


def test_any_claim_is_accepted_for_a_new_transactional_id() -> None:
    driver = Driver()
    assert driver.init(claim=ProducerIdentity(3, 4)) == ProducerResult(NONE, ProducerIdentity(7, 0))
    assert driver.init(claim=ProducerIdentity(3, 4)).error is FENCED


# -- epoch exhaustion --------------------------------------------------------------------------


def test_epoch_exhaustion_needs_a_new_producer_id() -> None:
    driver = at_epoch(LAST_EPOCH_FOR_PRODUCERS - 1)
    assert not driver.transaction.needs_producer_id(None)
    assert driver.init().identity == ProducerIdentity(7, LAST_EPOCH_FOR_PRODUCERS)
    assert driver.transaction.needs_producer_id(None)
    assert driver.init(fresh_id=8).identity == ProducerIdentity(8, 0)


def test_a_producer_with_the_last_epoch_can_still_be_fenced() -> None:
    driver = at_epoch()
    driver.add(P0)
    assert not driver.transaction.needs_producer_id(None), "the transaction comes first"
    assert driver.init().error is CONCURRENT
    assert driver.markers[0].identity == ProducerIdentity(7, MAX_EPOCH)
    driver.mark(P0)
    assert driver.transaction.needs_producer_id(None)
    assert driver.init(fresh_id=8).identity == ProducerIdentity(8, 0)


def test_claim_at_epoch_exhaustion_gets_a_new_producer_id() -> None:
    driver = at_epoch()
    last = driver.identity
    assert driver.transaction.needs_producer_id(last)
    assert not driver.transaction.needs_producer_id(ProducerIdentity(7, 3))
    fresh = driver.init(claim=last, fresh_id=8)
    assert fresh.identity == ProducerIdentity(8, 0)
    assert not driver.transaction.needs_producer_id(last)
    assert driver.init(claim=last) == fresh, "the response was lost"
    assert driver.init(claim=fresh.identity).identity == ProducerIdentity(8, 1)


def test_lost_response_at_the_last_epoch_is_repeated() -> None:
    driver = at_epoch(LAST_EPOCH_FOR_PRODUCERS - 1)
    before = driver.identity
    first = driver.init(claim=before)
    assert first.identity.epoch == LAST_EPOCH_FOR_PRODUCERS
    assert not driver.transaction.needs_producer_id(before)
    assert driver.init(claim=before) == first


# -- transaction version 2 (KIP-890) --------------------------------------------------------------


@pytest.mark.parametrize("committed", [True, False])
def test_every_end_txn_bumps_the_epoch_and_the_markers_carry_it(committed: bool) -> None:
    driver = opened_v2(P0, P1)
    before, after = ProducerIdentity(7, 4), ProducerIdentity(7, 5)
    assert driver.end_and_bump(committed) == ProducerResult(NONE, after)
    assert driver.markers == [WriteMarkers(after, committed, frozenset({P0, P1}), 2)]
    assert driver.end_and_bump(committed, before).error is CONCURRENT
    assert driver.end_and_bump(committed, after).error is CONCURRENT
    driver.mark(P0, P1)
    assert driver.end_and_bump(committed, before) == ProducerResult(NONE, after), (
        "the response was lost"
    )
    opposite = driver.end_and_bump(not committed, before).error
    assert opposite is (ErrorCode.INVALID_TXN_STATE if committed else FENCED)
    assert driver.identity == after
    assert driver.transaction.current.client_version == 2


def test_abort_without_a_transaction_succeeds_but_commit_fails() -> None:
    driver = Driver()
    driver.init()
    assert driver.end_and_bump(True).error is ErrorCode.INVALID_TXN_STATE
    for epoch in (1, 2):
        assert driver.end_and_bump(False) == ProducerResult(NONE, ProducerIdentity(7, epoch))
        assert driver.state is TransactionState.COMPLETE_ABORT
    assert driver.end_and_bump(True).error is ErrorCode.INVALID_TXN_STATE
    assert driver.markers == []


def test_fenced_producer_cannot_end_a_transaction() -> None:
    driver = Driver()
    driver.init()
    zombie = driver.identity
    driver.init()
    assert driver.end_and_bump(False, zombie).error is FENCED
    driver.add(P0)
    assert driver.end_and_bump(True, zombie).error is FENCED
    assert driver.end(True) is NONE
    driver.mark(P0)
    # The new producer used version 1, so its EndTxn does not make the zombie its predecessor.
    assert driver.end_and_bump(True, zombie).error is FENCED


def test_timed_out_producer_continues_after_an_abort() -> None:
    driver = opened_v2()
    late = driver.identity
    driver.run_effects(driver.transaction.time_out(NOW + 60_001))
    driver.mark(P0)
    assert driver.end_and_bump(True, late).error is FENCED
    assert driver.end_and_bump(False, late) == ProducerResult(NONE, ProducerIdentity(7, 5))


@pytest.mark.parametrize("is_reloaded", [False, True])
def test_end_txn_at_the_last_epoch_returns_a_new_producer_id(is_reloaded: bool) -> None:
    driver = opened_v2(epoch=LAST_EPOCH_FOR_PRODUCERS)
    before, after = driver.identity, ProducerIdentity(99, 0)
    assert driver.transaction.needs_producer_id_to_end(before)
    assert driver.end_and_bump(True, fresh_id=99) == ProducerResult(NONE, after)
    assert driver.markers[0].identity == (7, MAX_EPOCH)
    if is_reloaded:
        driver = Driver(Transaction("x", driver.stored[-1]))
        driver.run_effects(driver.transaction.resume())
    assert driver.end_and_bump(True, before).error is CONCURRENT
    driver.mark(P0)
    assert driver.identity == after
    assert driver.end_and_bump(True, before) == ProducerResult(NONE, after)
    assert driver.end_and_bump(True, ProducerIdentity(7, 3)).error is (
        ErrorCode.INVALID_PRODUCER_ID_MAPPING
    )


def test_reserved_epoch_is_never_given_to_a_producer() -> None:
    driver = opened_v2(epoch=LAST_EPOCH_FOR_PRODUCERS)
    late = driver.identity
    driver.run_effects(driver.transaction.time_out(NOW + 60_001))
    driver.mark(P0)
    assert driver.identity.epoch == MAX_EPOCH
    assert driver.end_and_bump(False, late, fresh_id=99) == ProducerResult(
        NONE, ProducerIdentity(99, 0)
    )


def test_verification() -> None:
    driver = opened(P0)
    verify = driver.transaction.verify
    assert verify(driver.identity, [P0, P1]) == {P0}
    assert verify(ProducerIdentity(8, 0), [P0]) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert verify(ProducerIdentity(7, 5), [P0]) is FENCED
    driver.hold = True
    driver.add(P1)
    assert verify(driver.identity, [P0, P1]) == {P0}, "not before it is stored"
    driver.finish()
    assert verify(driver.identity, [P0, P1]) == {P0, P1}
    driver.hold = True
    driver.run_effects(driver.transaction.end(driver.identity, True, never_called, NOW))
    assert verify(driver.identity, [P0]) is CONCURRENT, "its markers may come any moment"
    driver.finish()
    assert verify(driver.identity, [P0]) is CONCURRENT
    driver.mark(P0, P1)
    assert verify(driver.identity, [P0]) == frozenset()


# -- expiration and crashes --------------------------------------------------------------------


def test_only_idle_ids_expire() -> None:
    driver = Driver()
    driver.init()
    transaction = driver.transaction
    assert not transaction.is_expired(NOW + 999, 1_000)
    assert transaction.is_expired(NOW + 1_000, 1_000)
    transaction.expire()
    assert transaction.is_being_deleted
    assert driver.add(P0) is CONCURRENT
    driver.finish(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert not transaction.is_being_deleted
    assert driver.add(P0) is NONE
    assert not transaction.is_expired(NOW + 10**12, 1_000), "it is open"
    driver.end(False)
    assert not transaction.is_expired(NOW + 10**12, 1_000), "it is being aborted"
    driver.mark(P0)
    assert transaction.is_expired(NOW + 10**12, 1_000)
    transaction.expire()
    assert transaction.stored(NONE) == []


@pytest.mark.parametrize("committed", [True, False])
def test_prepared_transaction_is_resumed_after_a_crash(committed: bool) -> None:
    driver = opened(P0, P1)
    driver.end(committed)
    driver.mark(P0)
    after = Driver(Transaction("x", driver.transaction.current))
    after.run_effects(after.transaction.resume())
    assert after.markers == driver.markers, "markers are resent to all partitions"
    after.mark(P1, P0)
    assert after.state.label == ("CompleteCommit" if committed else "CompleteAbort")
    assert Transaction("x", after.transaction.current).resume() == []


def test_an_open_transaction_is_left_open_after_a_crash() -> None:
    driver = opened(P0)
    after = Transaction("x", driver.transaction.current)
    assert after.resume() == []
    assert after.has_timed_out(NOW + 60_001)


def test_complete_record_is_retried_until_it_is_written() -> None:
    driver = opened(P0)
    driver.end(True)
    for retries in range(1, 4):
        driver.hold = True
        if retries == 1:
            driver.mark(P0)
        else:
            driver.run_effects(driver.transaction.complete(NOW))
        driver.finish(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        assert driver.retries == retries
        assert driver.state is TransactionState.PREPARE_COMMIT
        assert driver.end(True) is CONCURRENT
    driver.run_effects(driver.transaction.complete(NOW))
    assert driver.state is TransactionState.COMPLETE_COMMIT


# -- tables ------------------------------------------------------------------------------------


def test_state_ids_and_names_match_kafka() -> None:
    assert [(state.value, state.label) for state in TransactionState] == [
        (0, "Empty"),
        (1, "Ongoing"),
        (2, "PrepareCommit"),
        (3, "PrepareAbort"),
        (4, "CompleteCommit"),
        (5, "CompleteAbort"),
        (6, "Dead"),
        (7, "PrepareEpochFence"),
    ]
    assert BY_LABEL["PrepareAbort"] is TransactionState.PREPARE_ABORT
    # Kavka never enters PREPARE_EPOCH_FENCE.
    assert ALLOWED_FROM.keys() == set(TransactionState) - {TransactionState.PREPARE_EPOCH_FENCE}
    assert NO_EPOCH == -1
