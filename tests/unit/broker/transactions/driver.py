"""A driver for a single transaction, without a coordinator."""

from collections.abc import Iterable

from kavka.broker.transactions.model import (
    CompleteLater,
    ProducerIdentity,
    ProducerResult,
    RespondToProducer,
    StoreTransaction,
    TransactionEffect,
    TransactionImage,
    TransactionState,
    WriteMarkers,
)
from kavka.broker.transactions.transaction import LAST_EPOCH_FOR_PRODUCERS, Transaction
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition

NONE = ErrorCode.NONE
CONCURRENT = ErrorCode.CONCURRENT_TRANSACTIONS
FENCED = ErrorCode.PRODUCER_FENCED
P0 = TopicPartition("t", 0)
NOW = 1_500_000_000_000


def never_called(result: ProducerResult) -> None:
    raise AssertionError("the state machine must not call its callbacks")


class Driver:
    """A transaction whose writes succeed immediately, unless ``hold`` is set."""

    def __init__(self, transaction: Transaction | None = None) -> None:
        self.transaction = transaction or Transaction.new("x", 7, 60_000, NOW)
        self.stored: list[TransactionImage] = []
        self.markers: list[WriteMarkers] = []
        self.responses: list[ProducerResult] = []
        self.retries = 0
        self.hold = False

    def run_effects(self, effects: Iterable[TransactionEffect]) -> None:
        for effect in effects:
            if isinstance(effect, RespondToProducer):
                self.responses.append(effect.result)
            elif isinstance(effect, WriteMarkers):
                self.markers.append(effect)
            elif isinstance(effect, CompleteLater):
                self.retries += 1
            else:
                assert isinstance(effect, StoreTransaction)
                self.stored.append(effect.image)
                if not self.hold:
                    self.run_effects(self.transaction.stored(NONE))

    def finish(self, error: ErrorCode = NONE) -> None:
        """Complete the held write with ``error``."""
        self.hold = False
        self.run_effects(self.transaction.stored(error))

    @property
    def response(self) -> ProducerResult:
        return self.responses[-1]

    @property
    def error(self) -> ErrorCode:
        return self.responses[-1].error

    @property
    def state(self) -> TransactionState:
        return self.transaction.current.state

    @property
    def identity(self) -> ProducerIdentity:
        return self.transaction.current.identity

    def init(
        self,
        claim: ProducerIdentity | None = None,
        fresh_id: int | None = None,
        timeout_ms: int = 60_000,
        now_ms: int = NOW,
    ) -> ProducerResult:
        count = len(self.responses)
        self.run_effects(
            self.transaction.init_producer(timeout_ms, claim, fresh_id, never_called, now_ms)
        )
        assert self.hold or len(self.responses) == count + 1
        return self.responses[-1] if self.responses else ProducerResult(NONE)

    def add(
        self,
        *partitions: TopicPartition,
        identity: ProducerIdentity | None = None,
        now_ms: int = NOW,
    ) -> ErrorCode:
        self.run_effects(
            self.transaction.add_partitions(
                identity or self.identity, partitions, never_called, now_ms
            )
        )
        return self.responses[-1].error if self.responses else NONE

    def end(
        self, committed: bool, identity: ProducerIdentity | None = None, now_ms: int = NOW
    ) -> ErrorCode:
        self.run_effects(
            self.transaction.end(identity or self.identity, committed, never_called, now_ms)
        )
        return self.responses[-1].error

    def end_and_bump(
        self,
        committed: bool,
        identity: ProducerIdentity | None = None,
        fresh_id: int | None = None,
    ) -> ProducerResult:
        self.run_effects(
            self.transaction.end_and_bump(
                identity or self.identity, committed, fresh_id, never_called, NOW + 5
            )
        )
        return self.responses[-1]

    def mark(self, *partitions: TopicPartition) -> None:
        self.run_effects(self.transaction.marked(partitions, NOW + 9))


def at_epoch(epoch: int = LAST_EPOCH_FOR_PRODUCERS) -> Driver:
    image = TransactionImage(7, epoch, 60_000, TransactionState.EMPTY, frozenset(), NOW)
    return Driver(Transaction("x", image))


def opened_v2(*partitions: TopicPartition, epoch: int = 4) -> Driver:
    """Return a driver with an ongoing transaction of transaction version 2."""
    image = TransactionImage(7, epoch, 60_000, TransactionState.EMPTY, frozenset(), NOW)
    driver = Driver(Transaction("x", image))
    driver.run_effects(
        driver.transaction.add_partitions(
            driver.identity, partitions or (P0,), never_called, NOW, transaction_v2=True
        )
    )
    assert driver.error is NONE
    return driver
