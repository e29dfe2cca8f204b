"""The transaction coordinator: persistence, loading, transaction markers and timeouts."""

import asyncio
import logging
from unittest.mock import Mock

import pytest

from kavka.broker.coordination.state_log import write_error
from kavka.broker.transactions import expiration, records
from kavka.broker.transactions.marker_sender import (
    RETRY_SECONDS,
    LocalMarkerChannel,
)
from kavka.broker.transactions.marker_writer import MarkerResults, TxnMarker
from kavka.broker.transactions.model import (
    NO_IDENTITY,
    ProducerIdentity,
    ProducerResult,
    TransactionImage,
    TransactionSettings,
    TransactionState,
)
from kavka.broker.transactions.transaction import LAST_EPOCH_FOR_PRODUCERS, MAX_EPOCH
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import TopicPartition
from tests.unit.broker.groups.harness import MemoryLog
from tests.unit.broker.transactions.driver import opened_v2
from tests.unit.broker.transactions.harness import (
    ELSEWHERE,
    ME,
    NONE,
    P0,
    P1,
    Harness,
    Written,
    run,
)

DAY_SECONDS = 86_400


# -- normal operation ---------------------------------------------------------------------------


def test_a_transaction_from_beginning_to_end() -> None:
    harness = Harness()
    identity = harness.producer()
    assert identity == ProducerIdentity(1001, 0)
    assert harness.add(identity, P0, ELSEWHERE) is NONE
    assert harness.end(identity, True) is NONE
    marker = TxnMarker(1001, 0, True, 5)
    assert sorted(harness.leaders.written) == [
        Written(1, marker, frozenset({P0})),
        Written(2, marker, frozenset({ELSEWHERE})),
    ]
    assert harness.stored() == [
        ("x", "Empty"),
        ("x", "Ongoing"),
        ("x", "PrepareCommit"),
        ("x", "CompleteCommit"),
    ]
    assert harness.add(identity, P1) is NONE
    assert harness.end(identity, False) is NONE
    assert harness.leaders.written[-1] == Written(ME, TxnMarker(1001, 0, False, 5), frozenset({P1}))
    assert harness.state() == "CompleteAbort"


def test_responses_and_markers_wait_for_replication() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.log.replicates = False
    responses: list[ProducerResult] = []
    harness.transactions.end("x", identity, True, responses.append)
    assert responses == []
    assert harness.leaders.written == []
    harness.log.replicate()
    assert responses == [ProducerResult(NONE)]
    assert len(harness.leaders.written) == 1
    assert harness.state() == "PrepareCommit"
    harness.log.replicate()
    assert harness.state() == "CompleteCommit"


def test_end_txn_responds_before_the_markers_are_written() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.leaders.holds = True
    assert harness.end(identity, True) is NONE
    assert harness.add(identity, P1) is ErrorCode.CONCURRENT_TRANSACTIONS
    harness.leaders.respond()
    assert harness.add(identity, P1) is NONE


def test_a_transaction_is_synced_once_it_has_a_partition_of_a_synced_topic() -> None:
    harness = Harness()
    harness.synced = {P1}
    identity = harness.producer()
    harness.add(identity, P0)
    assert not harness.image().is_synced
    harness.add(identity, P1)
    assert harness.image().is_synced


def test_transactional_id_maps_to_the_same_partition_as_in_kafka() -> None:
    harness = Harness(partitions=50)
    assert harness.transactions.partition_of("my-txn") == 45
    harness.producer("my-txn")
    assert harness.stored(45) == [("my-txn", "Empty")]


# -- errors -------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["", "x" * (limits.TRANSACTIONAL_ID_CHARACTERS_MAX + 1)])
def test_invalid_transactional_id_is_rejected(name: str) -> None:
    harness = Harness()
    error_code = ErrorCode.INVALID_REQUEST
    assert harness.init(name) == ProducerResult(error_code)
    assert harness.init(name, timeout_ms=0) == ProducerResult(error_code)
    assert harness.add(NO_IDENTITY, P0, name=name) is error_code
    assert harness.end(NO_IDENTITY, True, name=name) is error_code
    assert harness.transactions.verify(name, NO_IDENTITY, [P0]) == {P0: error_code}
    assert harness.transactions.describe(name) == (error_code, None)


def test_unknown_transactional_id_is_rejected() -> None:
    harness = Harness()
    identity = ProducerIdentity(1, 0)
    error_code = ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert harness.add(identity, P0) is error_code
    assert harness.end(identity, True) is error_code
    assert harness.transactions.verify("x", identity, [P0, P1]) == {P0: error_code, P1: error_code}
    assert harness.transactions.describe("x") == (ErrorCode.TRANSACTIONAL_ID_NOT_FOUND, None)
    assert harness.stored() == []


def test_a_client_that_adds_partitions_to_an_unknown_id_is_rejected_at_once() -> None:
    codes: list[ErrorCode] = []
    Harness().transactions.add_for_client("x", NO_IDENTITY, [P0], codes.append, lambda: False)
    assert codes == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]


@pytest.mark.parametrize("timeout_ms", [1, 900_000])
def test_the_shortest_and_the_longest_transaction_timeout_are_accepted(timeout_ms: int) -> None:
    assert Harness().init(timeout_ms=timeout_ms).error is NONE


@pytest.mark.parametrize("timeout_ms", [0, -1, 900_001])
def test_invalid_transaction_timeout_is_rejected(timeout_ms: int) -> None:
    harness = Harness()
    assert harness.init(timeout_ms=timeout_ms) == ProducerResult(
        ErrorCode.INVALID_TRANSACTION_TIMEOUT
    )
    assert harness.given_ids == 0


@pytest.mark.parametrize(
    "error_code",
    [
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ],
)
def test_unavailable_coordinator_reports_the_reason(error_code: ErrorCode) -> None:
    harness = Harness()
    identity = harness.producer()
    if error_code is ErrorCode.COORDINATOR_NOT_AVAILABLE:
        harness.transactions.stop()
    elif error_code is ErrorCode.NOT_COORDINATOR:
        harness.transactions.on_resigned(0)
    else:
        harness.in_thread = True
        harness.reload()
    assert harness.init() == ProducerResult(error_code)
    assert harness.add(identity, P0) is error_code
    assert harness.end(identity, True) is error_code
    assert harness.transactions.verify("x", identity, [P0]) == {P0: error_code}
    assert harness.transactions.describe("x") == (error_code, None)
    if error_code is not ErrorCode.NOT_COORDINATOR:
        assert harness.transactions.list_transactions((), (), -1).error is error_code


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.UNKNOWN_SERVER_ERROR),
        (ErrorCode.CORRUPT_MESSAGE, ErrorCode.CORRUPT_MESSAGE),
    ],
)
def test_write_errors_are_translated_for_producers(code: ErrorCode, expected: ErrorCode) -> None:
    assert write_error(code) is expected
    harness = Harness()
    harness.log.append_error = code
    assert harness.init() == ProducerResult(expected)
    assert harness.transactions.describe("x") == (ErrorCode.TRANSACTIONAL_ID_NOT_FOUND, None)
    harness.log.append_error = None
    identity = harness.producer()
    harness.log.append_error = code
    assert harness.add(identity, P0) is expected
    harness.log.append_error = None
    assert harness.add(identity, P0) is NONE


def test_replication_timeout_fails_the_request() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.log.replicates = False
    responses: list[ProducerResult] = []
    harness.transactions.end("x", identity, True, responses.append)
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    assert responses == [ProducerResult(ErrorCode.COORDINATOR_NOT_AVAILABLE)]
    assert harness.end(identity, True) is ErrorCode.CONCURRENT_TRANSACTIONS
    assert harness.leaders.written == []
    harness.log.replicates = True
    harness.log.replicate()
    assert len(responses) == 1
    assert harness.end(identity, True) is NONE
    assert harness.state() == "CompleteCommit"


# -- producer ids -------------------------------------------------------------------------------


def test_concurrent_init_producer_id_requests_for_a_new_id() -> None:
    harness = Harness()

    async def both() -> list[ProducerResult]:
        init = harness.transactions.init_producer_id
        return list(await asyncio.gather(init("x", 1_000, None), init("x", 1_000, None)))

    first, second = run(both())
    assert first.error is second.error is NONE
    assert first.identity.producer_id == second.identity.producer_id
    assert {first.identity.epoch, second.identity.epoch} == {0, 1}


def test_leadership_lost_while_allocating_a_producer_id() -> None:
    harness = Harness()
    harness.before_next_id = lambda: harness.transactions.on_resigned(0)
    assert harness.init() == ProducerResult(ErrorCode.NOT_COORDINATOR)
    assert harness.stored() == []


def test_producer_id_allocation_failure_is_reported() -> None:
    harness = Harness()

    def fail() -> None:
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)

    harness.before_next_id = fail
    assert harness.init() == ProducerResult(ErrorCode.COORDINATOR_NOT_AVAILABLE)


def test_epoch_exhaustion_allocates_a_new_producer_id() -> None:
    harness = Harness()
    identity = harness.producer()
    for _ in range(3):
        identity = harness.init(claim=identity).identity
    assert identity == ProducerIdentity(1001, 3)
    transaction = harness.transactions.describe("x")[1]
    assert transaction is not None
    transaction.current = transaction.current._replace(producer_epoch=32_766)
    assert harness.init().identity == ProducerIdentity(1002, 0)
    assert harness.given_ids == 2


def test_a_cancelled_wait_leaves_the_transaction_alone() -> None:
    harness = Harness()
    harness.log.replicates = False

    async def cancel() -> None:
        waiting = asyncio.ensure_future(harness.transactions.init_producer_id("x", 1_000, None))
        for _ in range(5):
            await asyncio.sleep(0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting

    run(cancel())
    harness.log.replicate()
    assert harness.image().identity == ProducerIdentity(1001, 0)


# -- leadership ---------------------------------------------------------------------------------


def test_loaded_state_matches_the_stored_state() -> None:
    harness = Harness(partitions=3)
    names = [f"name-{number}" for number in range(20)]
    identities = {name: harness.producer(name) for name in names}
    for name in names[5:]:
        harness.add(identities[name], P0, P1, name=name)
    for name in names[10:]:
        harness.end(identities[name], len(name) % 2 == 0, name=name)
    before = {name: harness.image(name) for name in names}
    after = Harness(partitions=3, log=harness.log)
    assert {name: after.image(name) for name in names} == before
    assert after.leaders.written == []


@pytest.mark.parametrize("committed", [True, False])
def test_next_coordinator_resumes_a_prepared_transaction(
    committed: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0, P1)
    harness.leaders.holds = True
    harness.end(identity, committed)
    after = Harness(log=harness.log)
    (written,) = after.leaders.written
    assert written == Written(ME, TxnMarker(1001, 0, committed, 5), frozenset({P0, P1}))
    assert after.state() == ("CompleteCommit" if committed else "CompleteAbort")
    assert "Resumed prepared transactions partition=0 transactions=1" in caplog.text
    # The previous coordinator ignores responses that arrive now.
    harness.transactions.on_resigned(0)
    stored = harness.stored()
    harness.leaders.respond()
    assert harness.stored() == stored


def test_markers_carry_the_leader_epoch_of_the_state_partition() -> None:
    harness = Harness()
    harness.reload(leader_epoch=9)
    identity = harness.producer()
    harness.add(identity, P0)
    harness.end(identity, True)
    assert harness.leaders.written[0].marker.coordinator_epoch == 9


def test_pending_request_fails_when_leadership_is_lost() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.log.replicates = False
    responses: list[ProducerResult] = []
    harness.transactions.end("x", identity, True, responses.append)
    harness.transactions.on_resigned(0)
    harness.log.replicate(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert responses == [ProducerResult(ErrorCode.NOT_COORDINATOR)]
    assert harness.leaders.written == []


def test_failed_complete_record_is_retried() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.leaders.holds = True
    harness.end(identity, True)
    harness.log.append_error = ErrorCode.KAFKA_STORAGE_ERROR  # for example, a full disk
    harness.leaders.respond()
    assert harness.state() == "PrepareCommit"
    harness.timers.advance(RETRY_SECONDS)
    assert harness.state() == "PrepareCommit"
    harness.log.append_error = None
    harness.timers.advance(RETRY_SECONDS)
    assert harness.state() == "CompleteCommit"


def test_a_partition_that_cannot_be_read_is_not_served(
    caplog: pytest.LogCaptureFixture,
) -> None:
    log = MemoryLog()
    Harness(log=log).producer("x")
    log.batches[0][0] = log.batches[0][0][:-1] + b"\xff"
    harness = Harness(log=log)
    assert harness.init() == ProducerResult(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert "Transactional ids failed to load" in caplog.text


def test_malformed_records_are_skipped(caplog: pytest.LogCaptureFixture) -> None:
    log = MemoryLog()
    log.append_records(0, [(b"\0\0\0\x01x", b"\0\x07?")])
    assert Harness(log=log).init().error is NONE
    assert "Skipped unknown or unreadable records partition=0 records=1" in caplog.text


def test_loading_logs_the_number_of_ids(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    harness = Harness()
    harness.producer("a")
    harness.producer("b")
    caplog.clear()
    after = Harness(log=harness.log)
    assert "Transactional ids loaded partition=0 found=2" in caplog.text
    run(after.transactions.loaded())


# -- markers ------------------------------------------------------------------------------------


def decided(harness: Harness, *partitions: TopicPartition) -> None:
    identity = harness.producer()
    assert harness.add(identity, *partitions) is NONE
    assert harness.end(identity, True) is NONE


@pytest.mark.parametrize(
    "code",
    [
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.BROKER_NOT_AVAILABLE,
        ErrorCode.UNKNOWN_SERVER_ERROR,
    ],
)
def test_marker_is_retried_until_it_is_written(
    code: ErrorCode, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    harness = Harness()
    harness.leaders.codes[P0] = code
    decided(harness, P0, P1)
    for tries in range(1, 5):
        assert len(harness.leaders.written) == tries
        assert harness.state() == "PrepareCommit"
        harness.timers.advance(RETRY_SECONDS)
    assert [w.partitions for w in harness.leaders.written[1:]] == [frozenset({P0})] * 4
    assert caplog.text.count("marker write failed and will be retried") == 1
    harness.leaders.codes.clear()
    harness.leaders.leaders[P0] = 3  # the leader changes in the meantime
    harness.timers.advance(RETRY_SECONDS)
    assert harness.leaders.written[-1].node_id == 3
    assert harness.state() == "CompleteCommit"


@pytest.mark.parametrize(
    "code",
    [
        ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
        ErrorCode.UNSUPPORTED_VERSION,
        ErrorCode.INVALID_PRODUCER_EPOCH,
    ],
)
def test_errors_that_make_a_marker_unnecessary(code: ErrorCode) -> None:
    harness = Harness()
    harness.leaders.codes[P0] = code
    decided(harness, P0, P1)
    assert harness.state() == "CompleteCommit"


def test_fenced_coordinator_stops_sending_markers(
    caplog: pytest.LogCaptureFixture,
) -> None:
    harness = Harness()
    harness.leaders.codes[P0] = ErrorCode.TRANSACTION_COORDINATOR_FENCED
    decided(harness, P0, P1)
    harness.timers.advance(60)
    assert len(harness.leaders.written) == 1
    assert harness.state() == "PrepareCommit"
    assert "Transaction marker fenced by a newer coordinator" in caplog.text


def test_marker_waits_for_a_partition_leader() -> None:
    harness = Harness()
    harness.leaders.leaders[P0] = -1
    decided(harness, P0)
    harness.timers.advance(3_600)
    assert harness.leaders.written == []
    assert harness.state() == "PrepareCommit"
    harness.leaders.leaders[P0] = ME
    harness.timers.advance(RETRY_SECONDS)
    assert harness.leaders.written == [Written(ME, TxnMarker(1001, 0, True, 5), frozenset({P0}))]
    assert harness.state() == "CompleteCommit"


def test_broker_zero_gets_its_marker() -> None:
    harness = Harness()
    harness.leaders.leaders[P0] = 0
    decided(harness, P0)
    assert [each.node_id for each in harness.leaders.written] == [0]


def test_a_standalone_broker_reports_another_leader_as_unavailable() -> None:
    results: list[MarkerResults] = []
    channel = LocalMarkerChannel(ME, Mock())
    channel.write(2, TxnMarker(1001, 0, True, 5), [ELSEWHERE], results.append)
    assert results == [{ELSEWHERE: ErrorCode.BROKER_NOT_AVAILABLE}]


def test_a_deleted_partition_gets_no_marker() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0, P1)
    del harness.leaders.leaders[P0]
    harness.leaders.deleted.add(P0)
    harness.end(identity, True)
    assert [w.partitions for w in harness.leaders.written] == [frozenset({P1})]
    assert harness.state() == "CompleteCommit"


def test_a_partition_that_is_only_unknown_does_not_count_as_deleted() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.leaders.holds = True
    harness.end(identity, False)
    after = Harness(log=harness.log, leads=False)
    del after.leaders.leaders[P0]
    after.transactions.on_elected(0, 6)
    after.timers.advance(60)
    assert after.leaders.written == []
    after.leaders.leaders[P0] = ME
    after.timers.advance(RETRY_SECONDS)
    assert len(after.leaders.written) == 1
    assert after.state() == "CompleteAbort"


def test_markers_stop_when_leadership_is_lost() -> None:
    harness = Harness()
    harness.leaders.codes[P0] = ErrorCode.NOT_LEADER_OR_FOLLOWER
    decided(harness, P0)
    harness.transactions.on_resigned(0)
    harness.timers.advance(60)
    assert len(harness.leaders.written) == 1


def test_markers_stop_when_the_coordinator_stops() -> None:
    harness = Harness()
    harness.leaders.codes[P0] = ErrorCode.NOT_LEADER_OR_FOLLOWER
    decided(harness, P0)
    harness.transactions.stop()
    harness.timers.advance(60)
    assert len(harness.leaders.written) == 1


# -- timeouts and expiration --------------------------------------------------------------------


def test_timed_out_transactions_are_aborted() -> None:
    harness = Harness(TransactionSettings(timeout_check_interval_ms=10_000))
    slow, fast = harness.producer("slow"), harness.init("fast", timeout_ms=5_000).identity
    harness.add(slow, P0, name="slow")
    harness.add(fast, P1, name="fast")
    harness.timers.advance(9)
    assert harness.state("fast") == "Ongoing", "checked every ten seconds"
    harness.timers.advance(1)
    assert harness.state("fast") == "CompleteAbort"
    assert harness.state("slow") == "Ongoing"
    assert harness.leaders.written == [
        Written(ME, TxnMarker(fast.producer_id, 1, False, 5, 2), frozenset({P1}))
    ]
    assert harness.end(fast, True, "fast") is ErrorCode.PRODUCER_FENCED
    harness.timers.advance(60)
    assert harness.state("slow") == "CompleteAbort"


def test_unused_transactional_ids_expire() -> None:
    harness = Harness()
    old = harness.producer("old")
    ended = harness.producer("ended")
    harness.add(ended, P0, name="ended")
    harness.end(ended, True, "ended")
    harness.timers.advance(DAY_SECONDS)
    harness.producer("young")
    harness.timers.advance(6 * DAY_SECONDS + 3_600)
    assert harness.stored()[-2:] == [("old", None), ("ended", None)]
    listed = harness.transactions.list_transactions((), (), -1)
    assert [t.transactional_id for t in listed.transactions] == ["young"]
    assert harness.add(old, P0, name="old") is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    after = Harness(log=harness.log)
    assert after.transactions.describe("old")[0] is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND


def test_id_is_kept_if_its_tombstone_is_not_written() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.timers.advance(7 * DAY_SECONDS - 60)
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    harness.timers.advance(7_200)
    harness.log.append_error = None
    assert harness.add(identity, P0) is NONE
    harness.log.replicates = False
    harness.timers.advance(30 * DAY_SECONDS)
    assert harness.log.waiting, "aborted after its timeout"


def test_id_expires_once_its_overdue_tombstone_is_replicated() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.log.replicates = False
    harness.timers.advance(8 * DAY_SECONDS)
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    harness.log.replicate()
    assert harness.add(identity, P0) is ErrorCode.INVALID_PRODUCER_ID_MAPPING


def test_expiring_id_is_not_listed() -> None:
    harness = Harness()
    harness.producer()
    harness.log.replicates = False
    harness.timers.advance(7 * DAY_SECONDS + 3_600)
    assert harness.transactions.describe("x")[0] is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
    assert harness.transactions.list_transactions((), (), -1).transactions == []
    assert harness.init().error is ErrorCode.CONCURRENT_TRANSACTIONS
    harness.log.replicate()
    harness.log.replicates = True
    assert harness.init().identity == ProducerIdentity(1002, 0)


def test_many_tombstones_are_split_into_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expiration, "TOMBSTONES_PER_BATCH", 10)
    harness = Harness()

    async def init_producers() -> None:
        for number in range(11):
            await harness.transactions.init_producer_id(str(number), 1_000, None)

    run(init_producers())
    before = len(harness.log.batches[0])
    harness.timers.advance(7 * DAY_SECONDS + 3_600)
    assert len(harness.log.batches[0]) == before + 2
    assert harness.transactions.list_transactions((), (), -1).transactions == []


def test_tombstones_of_long_ids_fit_the_largest_batch() -> None:
    harness = Harness()

    async def init_producers() -> None:
        for number in range(150):
            await harness.transactions.init_producer_id(f"{number:8000}", 1_000, None)

    run(init_producers())
    harness.timers.advance(7 * DAY_SECONDS + 3_600)
    assert harness.transactions.list_transactions((), (), -1).transactions == []
    assert max(map(len, harness.log.batches[0])) < 1_000_000


def test_stop_cancels_timeouts_and_expiration() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.transactions.stop()
    stored = harness.stored()
    harness.timers.advance(30 * DAY_SECONDS)
    assert harness.stored() == stored


# -- listing, describing and verification -------------------------------------------------------


def test_list_transactions_filters() -> None:
    harness = Harness(partitions=2)
    identities = {name: harness.producer(name) for name in ("a", "b", "c", "d")}
    harness.add(identities["b"], P0, name="b")
    harness.timers.advance(5)
    harness.add(identities["c"], P0, name="c")
    harness.add(identities["d"], P0, name="d")
    harness.end(identities["d"], True, "d")

    def listed(*states: str, ids: tuple[int, ...] = (), longer_than_ms: int = -1) -> set[str]:
        listing = harness.transactions.list_transactions(states, ids, longer_than_ms)
        assert listing.error is NONE
        return {transaction.transactional_id for transaction in listing.transactions}

    assert listed() == {"a", "b", "c", "d"}
    assert listed("Ongoing") == {"b", "c"}
    assert listed("Empty", "CompleteCommit") == {"a", "d"}
    assert listed("Nonsense") == set()
    unknown = harness.transactions.list_transactions(["Nonsense", "Dead"], (), -1)
    assert unknown.unknown_states == ["Nonsense"]
    assert listed(ids=(identities["a"].producer_id, 5)) == {"a"}
    assert listed(longer_than_ms=0) == {"b"}
    assert listed(longer_than_ms=4_999) == {"b"}
    assert listed(longer_than_ms=5_000) == set()


def test_prepared_transaction_shows_the_partitions_without_a_marker() -> None:
    harness = Harness()
    harness.leaders.codes[P1] = ErrorCode.NOT_LEADER_OR_FOLLOWER
    decided(harness, P0, P1)
    error, transaction = harness.transactions.describe("x")
    assert error is NONE
    assert transaction is not None
    assert transaction.partitions == {P1}


def test_verification() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    assert harness.transactions.verify("x", identity, [P0, P1]) == {
        P0: NONE,
        P1: ErrorCode.TRANSACTION_ABORTABLE,
    }
    later = ProducerIdentity(identity.producer_id, 1)
    assert harness.transactions.verify("x", later, [P0]) == {P0: ErrorCode.PRODUCER_FENCED}


def test_a_request_to_sync_no_partitions_begins_no_transaction() -> None:
    harness = Harness()
    codes: list[ErrorCode] = []
    harness.transactions.verify_and_sync("x", harness.producer(), [], codes.append)
    assert codes == [NONE]
    assert harness.stored() == [("x", "Empty")]


@pytest.mark.parametrize("lost", [False, True])
def test_end_txn_at_epoch_exhaustion_allocates_a_new_producer_id(lost: bool) -> None:
    """In transaction version 2 (KIP-890). Leadership may be lost while the id is allocated."""
    worn = TransactionImage(
        producer_id=7,
        producer_epoch=LAST_EPOCH_FOR_PRODUCERS,
        timeout_ms=60_000,
        state=TransactionState.ONGOING,
        partitions=frozenset({P0}),
        updated_ms=0,
        start_ms=0,
        previous_id=-1,
        next_id=-1,
        client_version=2,
    )
    log = MemoryLog()
    record = Record(0, 0, records.transaction_key("x"), records.transaction_value(worn), ())
    log.append(0, bytearray(build_batch([record], base_offset=0)))
    harness = Harness(log=log)
    responses: list[ProducerResult] = []
    if lost:
        harness.before_next_id = lambda: harness.transactions.on_resigned(0)
    harness.transactions.end("x", worn.identity, True, responses.append, transaction_v2=True)
    assert responses == []
    (work,) = harness.kept
    run(work)
    if lost:
        assert responses == [ProducerResult(ErrorCode.NOT_COORDINATOR)]
    else:
        assert responses == [ProducerResult(NONE, ProducerIdentity(1001, 0))]
        assert harness.image().identity == (1001, 0)
        assert harness.leaders.written[0].marker.producer_epoch == MAX_EPOCH


def at_last_epoch() -> tuple[Harness, ProducerIdentity]:
    """Return a coordinator whose ongoing transaction needs a new producer id to end."""
    worn = opened_v2(P0, epoch=LAST_EPOCH_FOR_PRODUCERS).transaction.current
    log = MemoryLog()
    log.append_records(0, [(records.transaction_key("x"), records.transaction_value(worn))])
    return Harness(log=log), worn.identity


def test_end_txn_at_epoch_exhaustion_is_rejected_if_its_id_is_deleted_meanwhile() -> None:
    harness, identity = at_last_epoch()
    responses: list[ProducerResult] = []
    harness.transactions.end("x", identity, True, responses.append, transaction_v2=True)
    harness.log.append_records(0, [(records.transaction_key("x"), None)])
    harness.reload()
    run(harness.kept.pop())
    assert responses == [ProducerResult(ErrorCode.INVALID_PRODUCER_ID_MAPPING)]


def test_end_txn_at_epoch_exhaustion_can_be_retried_if_no_producer_id_is_available() -> None:
    def fail() -> None:
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)

    harness, identity = at_last_epoch()
    responses: list[ProducerResult] = []
    for allocation in (fail, None):
        harness.before_next_id = allocation
        harness.transactions.end("x", identity, True, responses.append, transaction_v2=True)
        run(harness.kept.pop())
    assert [each.error for each in responses] == [ErrorCode.COORDINATOR_NOT_AVAILABLE, NONE]
    assert harness.state() == "CompleteCommit"


def test_next_coordinator_sends_no_markers_for_an_unreplicated_decision() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.add(identity, P0)
    harness.log.replicates = False
    harness.end(identity, True)
    harness.reload()
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    harness.timers.advance(RETRY_SECONDS)
    assert harness.leaders.written == []
    assert harness.end(identity, True) is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    listing = harness.transactions.list_transactions((), (), -1)
    assert listing.error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    harness.log.replicates = True
    harness.log.replicate()
    assert harness.state() == "CompleteCommit"


def test_coordinator_reloads_if_it_missed_a_leader_epoch() -> None:
    harness = Harness()
    harness.leaders.codes[P0] = ErrorCode.TRANSACTION_COORDINATOR_FENCED
    decided(harness, P0)
    del harness.leaders.codes[P0]
    harness.transactions.on_elected(0, 7)
    assert harness.leaders.written[-1].marker.coordinator_epoch == 7
    assert harness.state() == "CompleteCommit"


def test_the_next_leader_epoch_keeps_the_state_and_reaches_the_markers() -> None:
    harness = Harness()
    identity = harness.producer()
    harness.in_thread = True  # a reload would make the coordinator unavailable
    harness.transactions.on_elected(0, 6)
    assert harness.add(identity, P0) is NONE
    harness.end(identity, True)
    assert harness.leaders.written[0].marker.coordinator_epoch == 6
