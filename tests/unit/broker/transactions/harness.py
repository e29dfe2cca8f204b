"""A transaction coordinator without a broker, with an in-memory log and fake partition leaders."""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from typing import Any, NamedTuple

from kavka.broker.transactions import records
from kavka.broker.transactions.coordinator import TransactionCoordinator
from kavka.broker.transactions.marker_writer import MarkerResults, TxnMarker
from kavka.broker.transactions.model import (
    ProducerIdentity,
    ProducerResult,
    TransactionImage,
    TransactionSettings,
)
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication.metadata import PartitionState
from kavka.runtime.clock import ManualClock
from tests.unit.broker.groups.harness import MemoryLog, Timers

NONE = ErrorCode.NONE
ME = 1
P0 = TopicPartition("t", 0)
P1 = TopicPartition("t", 1)
ELSEWHERE = TopicPartition("elsewhere", 0)


class Written(NamedTuple):
    """A marker that was sent to a leader."""

    node_id: int
    marker: TxnMarker
    partitions: frozenset[TopicPartition]


class Leaders:
    """Fake metadata and partition leaders.

    The leaders respond with the errors in ``codes`` (by default NONE). They respond immediately,
    unless ``holds`` delays them until :meth:`respond`.
    """

    def __init__(self) -> None:
        self.leaders = {P0: ME, P1: ME, ELSEWHERE: 2}
        self.codes: dict[TopicPartition, ErrorCode] = {}
        self.deleted: set[TopicPartition] = set()
        self.holds = False
        self.written: list[Written] = []
        self.waiting: list[Callable[[], None]] = []

    def partition(self, name: str, index: int) -> PartitionState | None:
        leader = self.leaders.get(TopicPartition(name, index))
        return None if leader is None else PartitionState(leader, 0, (leader,), (leader,))

    def find_deleted(self, partitions, done) -> None:
        done(self.deleted.intersection(partitions))

    def write(
        self,
        node_id: int,
        marker: TxnMarker,
        partitions: Collection[TopicPartition],
        done: Callable[[MarkerResults], None],
    ) -> None:
        self.written.append(Written(node_id, marker, frozenset(partitions)))

        def respond() -> None:
            done({p: self.codes.get(p, NONE) for p in partitions})

        if self.holds:
            self.waiting.append(respond)
        else:
            respond()

    def respond(self) -> None:
        due, self.waiting = self.waiting, []
        for respond in due:
            respond()


class Harness:
    """A started coordinator that has loaded all of its ``partitions``, if ``leads`` is true."""

    def __init__(
        self,
        settings: TransactionSettings | None = None,
        partitions: int = 1,
        log: MemoryLog | None = None,
        leads: bool = True,
    ) -> None:
        self.settings = settings or TransactionSettings()
        self.clock = ManualClock()
        self.timers = Timers(self.clock)
        self.log = log or MemoryLog()
        self.leaders = Leaders()
        self.threads: list[Callable[[], None]] = []
        self.in_thread = False  # if True, loading waits for run_threads()
        # coroutines that a broker would await at shutdown
        self.kept: list[Coroutine[Any, Any, None]] = []
        self.given_ids = 0
        self.before_next_id: Callable[[], None] | None = None
        self.synced: set[TopicPartition] = set()  # the partitions of synced topics
        self.transactions = TransactionCoordinator(
            self.settings,
            self.log,
            self.leaders,
            self.leaders,
            self.leaders.find_deleted,
            self.new_producer_id,
            self.clock,
            self.timers.call_later,
            self.offload,
            lambda: partitions,
            self.kept.append,
            any_synced=lambda partitions: not self.synced.isdisjoint(partitions),
        )
        self.transactions.start()
        for partition in range(partitions if leads else 0):
            self.transactions.on_elected(partition, 5)

    async def new_producer_id(self) -> int:
        self.given_ids += 1
        given = 1000 + self.given_ids
        await asyncio.sleep(0)
        if self.before_next_id is not None:
            self.before_next_id()
        return given

    def offload(self, work: Callable[[], int], done: Callable[[int | BaseException], None]) -> None:
        def run() -> None:
            try:
                outcome: int | BaseException = work()
            except Exception as error:
                outcome = error
            done(outcome)

        if self.in_thread:
            self.threads.append(run)
        else:
            run()

    def run_threads(self) -> None:
        while self.threads:
            self.threads.pop(0)()

    def reload(self, partition: int = 0, leader_epoch: int = 6) -> None:
        """Lose a partition and become its leader again."""
        self.transactions.on_resigned(partition)
        self.transactions.on_elected(partition, leader_epoch)

    # -- requests -----------------------------------------------------------------------------

    def init(
        self,
        name: str = "x",
        claim: ProducerIdentity | None = None,
        timeout_ms: int = 60_000,
    ) -> ProducerResult:
        return run(self.transactions.init_producer_id(name, timeout_ms, claim))

    def producer(self, name: str = "x") -> ProducerIdentity:
        result = self.init(name)
        assert result.error is NONE
        return result.identity

    def add(
        self, identity: ProducerIdentity, *partitions: TopicPartition, name: str = "x"
    ) -> ErrorCode | None:
        """Add partitions; return the error code, or None while the response is pending."""
        responses: list[ErrorCode] = []
        self.transactions.add_partitions(name, identity, partitions, responses.append)
        return responses[0] if responses else None

    def end(self, identity: ProducerIdentity, committed: bool, name: str = "x") -> ErrorCode | None:
        responses: list[ProducerResult] = []
        self.transactions.end(name, identity, committed, responses.append)
        return responses[0].error if responses else None

    # -- inspection ---------------------------------------------------------------------------

    def image(self, name: str = "x") -> TransactionImage:
        error, transaction = self.transactions.describe(name)
        assert error is NONE
        assert transaction is not None
        return transaction.current

    def state(self, name: str = "x") -> str:
        return self.image(name).state.label

    def stored(self, partition: int = 0) -> list[tuple[str | None, str | None]]:
        """Return the log's records as (id, state) pairs; the state of a tombstone is None."""
        return [
            (
                records.read_key(record.key or b""),
                None if record.value is None else records.read_value(record.value).state.label,
            )
            for record in self.log.records(partition)
        ]


def run[T](work: Coroutine[Any, Any, T]) -> T:
    return asyncio.run(work)
