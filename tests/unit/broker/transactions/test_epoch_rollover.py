"""Producers that continue after a timeout, a lost response or the last epoch of their id."""

import pytest

from kavka.broker.transactions import records
from kavka.broker.transactions.model import (
    ProducerIdentity,
    ProducerResult,
    TransactionImage,
    TransactionState,
)
from kavka.broker.transactions.transaction import LAST_EPOCH_FOR_PRODUCERS, MAX_EPOCH, Transaction
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.transactions.driver import (
    CONCURRENT,
    FENCED,
    NONE,
    NOW,
    P0,
    Driver,
    at_epoch,
    opened_v2,
)

LAST = ProducerIdentity(7, LAST_EPOCH_FOR_PRODUCERS)
FRESH = ProducerIdentity(99, 0)


def reloaded(driver):
    """Return the state of a new coordinator that has read the last record written."""
    image = records.read_value(records.transaction_value(driver.stored[-1]))
    after = Driver(Transaction("x", image))
    after.stored.append(image)
    after.run_effects(after.transaction.resume())
    return after


def init(driver, claim):
    """Send InitProducerId; like the coordinator, allocate an id only on demand."""
    needed = driver.transaction.needs_producer_id(claim)
    return driver.init(claim, FRESH.producer_id if needed else None)


def end(driver, committed, identity):
    needed = driver.transaction.needs_producer_id_to_end(identity)
    return driver.end_and_bump(committed, identity, FRESH.producer_id if needed else None)


def ongoing(protocol, epoch):
    if protocol == 2:
        return opened_v2(P0, epoch=epoch)
    driver = at_epoch(epoch)
    assert driver.add(P0) is NONE
    return driver


def successor(epoch):
    return FRESH if epoch == LAST_EPOCH_FOR_PRODUCERS else ProducerIdentity(7, epoch + 1)


EPOCHS = pytest.mark.parametrize(
    "epoch", [0, LAST_EPOCH_FOR_PRODUCERS - 1, LAST_EPOCH_FOR_PRODUCERS]
)


@pytest.mark.parametrize("committed", [True, False])
@pytest.mark.parametrize("reload_at", [None, "markers", "completion", "complete"])
def test_the_new_id_is_retriable_until_the_rollover_is_complete(committed, reload_at):
    driver = opened_v2(P0, epoch=LAST.epoch)
    assert end(driver, committed, LAST) == ProducerResult(NONE, FRESH)

    def assert_all_retry():
        assert driver.add(P0, identity=FRESH) is CONCURRENT
        assert end(driver, False, FRESH).error is CONCURRENT
        assert init(driver, FRESH).error is CONCURRENT
        assert end(driver, committed, LAST).error is CONCURRENT
        assert init(driver, LAST).error is CONCURRENT

    if reload_at == "markers":
        driver = reloaded(driver)
    assert driver.markers[-1].identity == (7, MAX_EPOCH)
    assert_all_retry()
    driver.hold = True
    driver.mark(P0)
    assert_all_retry()
    if reload_at == "completion":  # written, but the old coordinator never learned it
        driver = reloaded(driver)
    else:
        driver.finish()
    if reload_at == "complete":
        driver = reloaded(driver)
    assert end(driver, committed, LAST) == ProducerResult(NONE, FRESH)
    opposite = end(driver, not committed, LAST).error
    assert opposite is (ErrorCode.INVALID_TXN_STATE if committed else ErrorCode.PRODUCER_FENCED)
    assert driver.add(P0, identity=FRESH) is NONE
    assert end(driver, committed, LAST).error is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert end(driver, True, FRESH) == ProducerResult(NONE, ProducerIdentity(99, 1))


@EPOCHS
@pytest.mark.parametrize("reloads", [False, True])
def test_an_abort_after_a_timeout_returns_a_usable_identity(epoch, reloads):
    driver = opened_v2(P0, epoch=epoch)
    late = driver.identity
    driver.run_effects(driver.transaction.time_out(NOW + 60_001))
    assert end(driver, False, late).error is CONCURRENT
    driver.mark(P0)
    for _ in range(2):  # the first response is lost
        if reloads:
            driver = reloaded(driver)
        assert end(driver, True, late).error is ErrorCode.PRODUCER_FENCED
        assert end(driver, False, late) == ProducerResult(NONE, successor(epoch))
    assert driver.add(P0, identity=successor(epoch)) is NONE


@EPOCHS
@pytest.mark.parametrize(("protocol", "reloads"), [(1, False), (2, False), (2, True)])
@pytest.mark.parametrize("cause", ["timeout", "own request"])
def test_init_producer_id_continues_after_the_coordinator_aborted(epoch, protocol, reloads, cause):
    driver = ongoing(protocol, epoch)
    own = driver.identity
    if cause == "timeout":
        driver.run_effects(driver.transaction.time_out(NOW + 60_001))
    else:
        assert init(driver, own).error is CONCURRENT
    if reloads:
        driver = reloaded(driver)
    assert init(driver, own).error is CONCURRENT
    driver.mark(P0)
    for _ in range(2):  # the first response is lost
        assert init(driver, own) == ProducerResult(NONE, successor(epoch))
    assert driver.add(P0, identity=successor(epoch)) is NONE


@pytest.mark.parametrize("claim", [LAST, None])
def test_a_new_coordinator_repeats_a_rollover_only_for_the_producer_that_requested_it(claim):
    driver = opened_v2(P0, epoch=LAST_EPOCH_FOR_PRODUCERS)
    driver.run_effects(driver.transaction.time_out(NOW + 60_001))
    driver.mark(P0)
    assert init(driver, claim) == ProducerResult(NONE, FRESH)
    for _ in range(2):
        driver = reloaded(driver)
        fenced = ProducerResult(ErrorCode.PRODUCER_FENCED)
        assert init(driver, LAST) == (ProducerResult(NONE, FRESH) if claim else fenced)
    assert init(driver, None).identity == (99, 1)
    assert init(reloaded(driver), LAST) == fenced


@EPOCHS
def test_init_producer_id_continues_after_a_lost_end_txn_response(epoch):
    driver = opened_v2(P0, epoch=epoch)
    own = driver.identity
    end(driver, True, own)
    driver.mark(P0)
    assert init(driver, own) == ProducerResult(NONE, successor(epoch))


@EPOCHS
@pytest.mark.parametrize("protocol", [1, 2])
def test_a_new_producer_fences_the_one_that_timed_out(epoch, protocol):
    driver = ongoing(protocol, epoch)
    zombie = driver.identity
    driver.run_effects(driver.transaction.time_out(NOW + 60_001))
    driver.mark(P0)
    new = init(driver, None).identity
    assert init(driver, zombie).error is FENCED
    assert end(driver, False, zombie).error in (FENCED, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
    assert driver.identity == new


def test_no_request_may_use_the_reserved_epoch():
    driver = at_epoch(MAX_EPOCH)
    reserved = driver.identity
    assert driver.add(P0, identity=reserved) is FENCED
    assert end(driver, False, reserved).error is FENCED
    assert driver.stored == []


def test_a_stored_transaction_with_the_reserved_epoch_still_times_out():
    image = TransactionImage(7, MAX_EPOCH, 1, TransactionState.ONGOING, frozenset({P0}), NOW, NOW)
    driver = Driver(Transaction("x", image))
    driver.run_effects(driver.transaction.time_out(NOW + 2))
    assert driver.markers[0].identity == (7, MAX_EPOCH)
    driver.mark(P0)
    assert init(driver, None) == ProducerResult(NONE, FRESH)


def test_an_abort_without_a_transaction_has_a_start_time():
    # A Kafka coordinator that loads the record cannot complete a transaction without one.
    driver = at_epoch(3)
    end(driver, False, driver.identity)
    assert [image.start_ms for image in driver.stored] == [NOW + 5, NOW + 5]


@pytest.mark.parametrize(
    ("epoch", "expected"),
    [(32_500, ProducerIdentity(7, 32_512)), (32_512, FRESH), (32_700, FRESH)],
)
def test_a_new_producer_gets_a_new_id_if_the_last_block_may_be_used(epoch, expected):
    driver = opened_v2(epoch=epoch)
    end(driver, True, driver.identity)
    after = reloaded(driver)
    after.mark(P0)
    assert init(after, None) == ProducerResult(NONE, expected)


def test_a_producer_that_claims_the_loaded_epoch_skips_none():
    driver = opened_v2(epoch=32_700)
    end(driver, True, driver.identity)
    after = reloaded(driver)
    after.mark(P0)
    assert init(after, after.identity) == ProducerResult(NONE, ProducerIdentity(7, 32_702))
