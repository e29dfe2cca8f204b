"""Requests that arrive while the markers of the previous transaction are being written."""

import asyncio
from types import SimpleNamespace

import pytest

from kavka.broker.transactions import verification
from kavka.broker.transactions.held_requests import HELD_PER_ID_MAX, HOLD_SECONDS
from kavka.broker.transactions.transaction import LAST_EPOCH_FOR_PRODUCERS
from kavka.broker.transactions.verification import TransactionVerifier
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.transactions.driver import CONCURRENT
from tests.unit.broker.transactions.harness import NONE, P0, P1, Harness


class Ending(Harness):
    """A coordinator whose only transaction waits for its marker."""

    def __init__(self, transaction_v2=False):
        super().__init__()
        self.identity = self.producer()
        self.add(self.identity, P0)
        self.leaders.holds = True
        ended = []
        self.transactions.end("x", self.identity, True, ended.append, transaction_v2=transaction_v2)
        self.next_identity = ended[0].identity if transaction_v2 else self.identity
        self.codes = []
        self.is_gone = False

    def request(self, partition=P1):
        self.transactions.add_for_client(
            "x", self.identity, [partition], self.codes.append, lambda: self.is_gone
        )

    def init_during(self, *events):
        return asyncio.run(during(self.transactions.init_producer_id("x", 1000, None), events))

    def verify_during(self, identity, *events, add, sync=False):
        """Verify a producer's first batch on P1, which the coordinator's own broker leads."""
        producers = SimpleNamespace(
            is_in_transaction=lambda *_: False, get=lambda _: None, last_marker_offset=lambda _: -1
        )
        partition = SimpleNamespace(topic_partition=P1, log=SimpleNamespace(producers=producers))
        verifier = TransactionVerifier(SimpleNamespace(get=lambda: self.transactions), self.leaders)
        request = verifier.verify("x", identity, [partition], add=add, sync=sync)
        return asyncio.run(during(request, events))[P1]


async def during(request, events):
    """Start a request, let the events happen while it waits, and return its result."""
    task = asyncio.create_task(request)
    await asyncio.sleep(0)
    for event in events:
        event()
    return await asyncio.wait_for(task, 10)


@pytest.fixture
def no_retries(monkeypatch):
    monkeypatch.setattr(verification, "_ATTEMPTS", 1)


def test_held_requests_begin_the_next_transaction_one_after_another():
    ending = Ending()
    ending.request(P0)
    ending.request(P1)
    ending.log.replicates = False
    ending.leaders.respond()
    for responded in range(3):
        ending.log.replicate()
        assert ending.codes == [NONE] * responded
    ending.timers.advance(HOLD_SECONDS)
    assert ending.codes == [NONE, NONE]
    assert ending.image().partitions == {P0, P1}


def test_the_number_and_the_wait_of_held_requests_are_bounded():
    ending = Ending()
    for _ in range(HELD_PER_ID_MAX + 1):
        ending.request()
    assert ending.codes == [CONCURRENT]
    ending.timers.advance(HOLD_SECONDS)
    ending.leaders.respond()
    assert ending.codes == [CONCURRENT] * (HELD_PER_ID_MAX + 1)
    assert ending.state() == "CompleteCommit"


def test_a_client_that_has_gone_begins_no_transaction():
    ending = Ending()
    ending.request()
    ending.is_gone = True
    ending.leaders.respond()
    assert ending.codes == [CONCURRENT]
    assert ending.state() == "CompleteCommit"


def test_a_coordinator_that_resigns_sends_held_requests_to_its_successor():
    ending = Ending()
    result = ending.init_during(
        ending.request,
        lambda: ending.transactions.on_resigned(0),
        lambda: ending.timers.advance(HOLD_SECONDS),
    )
    assert [result.error, *ending.codes] == [ErrorCode.NOT_COORDINATOR] * 2


@pytest.mark.parametrize("is_first", [True, False])
def test_a_new_producer_fences_a_busy_one_with_its_first_request(is_first):
    ending = Ending()
    if not is_first:
        ending.request()
    ending.init_during(ending.request, ending.leaders.respond, ending.leaders.respond)
    assert ending.codes[-1] is ErrorCode.PRODUCER_FENCED


def test_a_held_initialization_that_needs_a_new_producer_id_is_retried():
    ending = Ending()
    _, transaction = ending.transactions.describe("x")
    transaction.current = transaction.current._replace(producer_epoch=LAST_EPOCH_FOR_PRODUCERS)
    assert ending.init_during(ending.leaders.respond).error is CONCURRENT
    assert ending.producer().epoch == 0


def test_a_held_initialization_does_not_act_on_the_state_from_before_a_reload():
    ending = Ending()
    ending.leaders.respond()
    ending.log.replicates = False
    ending.add(ending.identity, P1)  # keeps the id busy

    def reload():
        ending.log.replicates = True
        ending.reload()

    result = ending.init_during(reload, ending.log.replicate)
    assert result.error is CONCURRENT
    assert ending.stored()[-1] == ("x", "Ongoing")
    assert ending.state() == "Ongoing"


def test_a_request_that_is_held_during_a_timeout_is_fenced():
    ending = Ending()
    ending.request()
    ending.leaders.respond()
    while ending.state() == "Ongoing":
        ending.timers.advance(60)
    ending.request()
    ending.leaders.respond()
    assert ending.codes == [NONE, ErrorCode.PRODUCER_FENCED]


@pytest.mark.parametrize("sync", [False, True])
def test_a_held_batch_of_version_2_begins_the_next_transaction(no_retries, sync):
    ending = Ending(transaction_v2=True)
    code = ending.verify_during(ending.next_identity, ending.leaders.respond, add=True, sync=sync)
    assert code is NONE
    assert ending.image().partitions == {P1}
    assert ending.image().is_synced == sync


def test_a_held_batch_of_the_ended_transaction_is_fenced(no_retries):
    ending = Ending(transaction_v2=True)
    code = ending.verify_during(ending.identity, ending.leaders.respond, add=True)
    assert code is ErrorCode.PRODUCER_FENCED
    assert ending.state() == "CompleteCommit"


def test_a_held_request_to_sync_begins_no_transaction(no_retries):
    ending = Ending()
    code = ending.verify_during(ending.identity, ending.leaders.respond, add=False, sync=True)
    assert code is ErrorCode.TRANSACTION_ABORTABLE
    assert ending.state() == "CompleteCommit"


def test_a_held_request_to_sync_follows_the_addition_of_its_partition(no_retries):
    ending = Ending()
    ending.request()
    code = ending.verify_during(ending.identity, ending.leaders.respond, add=False, sync=True)
    assert code is NONE
    assert ending.image().is_synced


def test_the_retries_of_a_batch_are_not_held_again():
    ending = Ending(transaction_v2=True)
    code = ending.verify_during(
        ending.next_identity, lambda: ending.timers.advance(HOLD_SECONDS), add=True
    )
    assert code is CONCURRENT


def test_a_transaction_times_out_although_its_producer_keeps_it_busy():
    harness = Harness()
    identity = harness.init(timeout_ms=1).identity
    harness.add(identity, P0)
    harness.log.replicates = False
    codes = []
    for _ in range(2):  # as a producer does that sends offsets again and again
        harness.transactions.add_for_client("x", identity, [P0], codes.append, lambda: False)
        harness.timers.advance(harness.transactions.settings.timeout_check_interval_ms / 1000)
        harness.log.replicates = True
        harness.log.replicate()
    assert codes == [NONE, ErrorCode.PRODUCER_FENCED]
    assert harness.state() == "CompleteAbort"
