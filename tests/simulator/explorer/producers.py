"""Idempotent and transactional producers, which enter what they send into the model."""

from random import Random

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k00_produce as k00
from kavka.protocol.messages import k22_init_producer_id as k22
from kavka.protocol.records.batch import build_batch
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerClient
from tests.simulator.blackouts.client import TransactionalProducer
from tests.simulator.clients import DATA_LOSS_ERRORS, Sender
from tests.simulator.explorer import rules
from tests.simulator.explorer.model import (
    OFFSETS,
    TRANSACTIONS,
    BrokenPromise,
    Ledger,
    Model,
    Transaction,
    Write,
)
from tests.simulator.explorer.process import RETRIABLE, Client, Process, records_of

PIPELINE_GROUP = "pipeline"
CLEARTEXT = b"cleartext"
_UNKNOWN_OFFSET = -1
_IN_FLIGHT_MAX = 5
_TRANSACTION_TIMEOUT = 600
_FENCING_ERRORS = (
    ErrorCode.PRODUCER_FENCED,
    ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.INVALID_PRODUCER_ID_MAPPING,
    ErrorCode.INVALID_TXN_STATE,
    ErrorCode.TRANSACTION_ABORTABLE,
)


def _acknowledge(
    model: Model, ledger: Ledger, writes: list[Write], first: int, session: "Client | _Pipeline"
) -> None:
    """Promise the records of a batch that the session's latest attempt has stored at ``first``."""
    now = model.site.world.now
    model.site.world.note(f"{ledger.name}@{first} has {[each.serial for each in writes]}")
    may_be_replaced = ledger.may_have_lost_flushed_records or ledger.has_namesake
    if may_be_replaced and not session.is_from_leader:  # by an unclean election, or a new topic
        model.forgot_producers_at[ledger.name] = now
        for each in writes:
            each.may_be_lost = True
        return
    for offset, each in enumerate(writes, first):
        if first == _UNKNOWN_OFFSET:
            each.is_implied = True
            continue
        if ledger.is_open:
            rules.check_same_offset(ledger, each, offset, now)
            # A failure before the successful attempt excuses nothing.
            each.may_be_lost = ledger.exposed_at >= session.attempted_at
        each.offset = offset
        each.stored_at = each.retried_until = now
    model.site.counts["records acknowledged"] += len(writes)


class _Pipeline(Sender):
    """An idempotent producer's batches for one topic, of which several can be in flight."""

    attempted_at = 0.0
    _ledger: Ledger
    _broker: int

    def __init__(self, model: Model, topic: str, producer_id: int) -> None:
        site = model.site
        super().__init__(
            producer_id, TopicPartition(topic, 0), self, site.world, site.network, site.nodes
        )
        self._model = model
        self.confirmed_at = site.world.now  # later, when the latest successful attempt began

    @property
    def is_from_leader(self) -> bool:
        return self._model.site.has_led(self.tp.topic, self._broker, self.attempted_at)

    async def send(self, ledger: Ledger, writes: list[Write]) -> None:
        self._ledger = ledger
        await self._send(writes)
        self.sent += len(writes)

    async def link(self, broker_id: int, purpose: str = "") -> BrokerClient:
        self.attempted_at, self._broker = self.world.now, broker_id
        return await super().link(broker_id, purpose)

    def acknowledge(self, _: TopicPartition, writes: list[Write], first: int) -> None:
        _acknowledge(self._model, self._ledger, writes, first, self)
        self.confirmed_at = self.attempted_at
        self._model.site.on_step()

    def _check_errors(self, codes: list[ErrorCode], leader: int) -> None:
        if not self.is_from_leader:
            return
        if all(code in DATA_LOSS_ERRORS for code in codes):
            raise KafkaError(codes[0], f"{codes[0].name} for {self.tp}")
        for code in codes:
            if code not in (ErrorCode.NONE, *RETRIABLE, *DATA_LOSS_ERRORS):
                raise KafkaError(code, f"{code.name} for {self.tp}")

    def _request(self, values: list[Write], sequence: int) -> k00.ProduceRequest:
        identity = {"producer_id": self.number, "producer_epoch": 0, "base_sequence": sequence}
        batch = build_batch(records_of(values), base_offset=0, **identity)
        data = k00.PartitionProduceData(records=batch)
        topics = [k00.TopicProduceData(name=self.tp.topic, partition_data=[data])]
        return k00.ProduceRequest(acks=-1, timeout_ms=1500, topic_data=topics)


class _TransactionalSession(Client, TransactionalProducer):
    group = PIPELINE_GROUP

    @property
    def id_and_epoch(self) -> tuple[int, int]:
        return self.identity["producer_id"], self.identity["producer_epoch"]


class _Writer(Process):
    def _draw(self, ledger: Ledger, rng: Random, transaction: Transaction | None) -> Write:
        serial = next(self.model.serials)
        keys = 2 if "few-keys" in self.site.features else rng.choice((2, 6, 30))
        key = b"%d" % rng.randrange(keys)
        value = (b"%s %d" % (CLEARTEXT, serial)).ljust(rng.choice((20, 250, 250)))
        is_tombstone = rng.random() < 0.15 and ledger.is_compacted
        write = Write(serial, key, None if is_tombstone else value, self.world.now, transaction)
        ledger.writes[serial] = write
        return write


class Producer(_Writer):
    """An idempotent producer."""

    def forget(self) -> None:
        self._id: int | None = None
        self._pipelines: dict[str, _Pipeline] = {}
        self._latest: tuple[_Pipeline, Ledger] | None = None

    def expects(self, code: ErrorCode) -> bool:
        if self._latest is None or code not in DATA_LOSS_ERRORS:
            return False
        pipeline, ledger = self._latest
        may_be_forgotten = self.model.forgot_producers_at[ledger.name] >= pipeline.confirmed_at
        return may_be_forgotten or not ledger.is_open

    async def produce(self, ledger: Ledger, rng: Random) -> bool:
        if self._id is None:
            await self._initialize()
        if ledger.name not in self._pipelines:
            self._pipelines[ledger.name] = _Pipeline(self.model, ledger.name, self._id)
        pipeline = self._pipelines[ledger.name]
        self._latest = pipeline, ledger
        for _ in range(rng.choice((1, 2, 4))):
            if not ledger.is_open:
                return False
            pipeline.pipelines = rng.random() < 0.5 and pipeline.sent > 0
            count = rng.randint(1, _IN_FLIGHT_MAX) if pipeline.pipelines else rng.choice((1, 2, 3))
            await pipeline.send(ledger, [self._draw(ledger, rng, None) for _ in range(count)])
        return True

    async def _initialize(self) -> None:
        request = k22.InitProducerIdRequest(transactional_id=None)
        response = await self.client.call(None, request, k22.InitProducerIdResponse, 4)
        if response.producer_id in self.model.producer_ids:
            raise BrokenPromise(f"producer id issued twice: {response.producer_id}")
        self.model.producer_ids.add(response.producer_id)
        self._id = response.producer_id


class OtherProducer(Producer):
    """A second producer, which reaches a new leader while the first still waits for the old one."""


class Transactor(_Writer):
    """A transactional producer, whose transactions can span steps and topics."""

    transactional_id = "producer"
    offset_share = 0.5  # of the batches, after which it sends an offset

    def __init__(self, model: Model) -> None:
        self.transactions: list[Transaction] = []
        super().__init__(model)

    def forget(self) -> None:
        self._session: _TransactionalSession | None = None
        self._open: Transaction | None = None
        self._written_at: dict[Ledger, float] = {}  # when the latest successful attempt began
        self._last_writes: dict[Ledger, Write] = {}
        self._sending: Ledger | None = None
        self._began_at = self._idle_since = self.world.now  # of the session
        self._note_coordinator()

    def _note_coordinator(self) -> None:
        self._noted_at = self.world.now
        self._had_stale_coordinator = self.site.has_stale_leader(TRANSACTIONS)

    def expects(self, code: ErrorCode) -> bool:
        if code not in (*DATA_LOSS_ERRORS, *_FENCING_ERRORS):
            return False
        if self._may_have_lost_state(code):
            return True
        has_timed_out = self.world.now - self._idle_since >= _TRANSACTION_TIMEOUT
        coordinator = self.site.node("transactions", TRANSACTIONS).broker_id
        has_moved = not self.site.has_led(TRANSACTIONS, coordinator, self._noted_at)
        # A broker passes on the errors of a stale coordinator that it asks to verify a write.
        may_be_misjudged = has_moved or self._had_stale_coordinator
        return code in _FENCING_ERRORS and (has_timed_out or may_be_misjudged)

    def _may_have_lost_state(self, code: ErrorCode) -> bool:
        """Return whether the coordinator or a leader may have lost this producer's state."""
        forgot_at, ledger = self.model.forgot_producers_at, self._sending
        if forgot_at[TRANSACTIONS] >= self._began_at:
            return True
        # Even after a restart, a partition can have an epoch that the coordinator has lost.
        has_broken_transaction = not all(each.is_whole for each in self.transactions)
        if has_broken_transaction and code is not ErrorCode.INVALID_PRODUCER_ID_MAPPING:
            return True
        if ledger is None or code not in DATA_LOSS_ERRORS:
            return False
        if code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER and self._may_lack_sequence(ledger):
            return True
        written_at = self._written_at.get(ledger, self._began_at)
        return forgot_at[ledger.name] >= written_at or not ledger.is_open

    def _may_lack_sequence(self, ledger: Ledger) -> bool:
        """Return whether a leader may have forgotten this producer, and expect sequence 0.

        A forgotten producer may usually continue with any sequence. As in Kafka, it may not once a
        marker has made it known again, nor inside a transaction of version 2.
        """
        last = self._last_writes.get(ledger)
        if last is None or not ledger.may_have_forgotten_producer(last, self.world.now):
            return False
        if self._session.is_v2:
            return last.transaction is self._open
        return self._session.identity["producer_id"] in ledger.known_by_marker

    async def initialize(self) -> None:
        """Begin a new epoch, which ends any earlier transaction."""
        self.forget()
        version = 2 if "transactions-v2" in self.site.features else 1
        session = _TransactionalSession(self.site, version)
        session.name = self.transactional_id
        issued = self.model.producer_epochs
        await session.initialize()
        identity = session.id_and_epoch
        if identity in self.model.producer_epochs:
            raise BrokenPromise(f"predecessor not fenced: {identity} was issued twice")
        issued.add(identity)  # a loss meanwhile has replaced the model's set
        self._session = session

    async def extend(self, ledger: Ledger, rng: Random) -> bool:
        """Add records and perhaps an offset to the open transaction, or to a new one."""
        if self._session is None:
            await self.initialize()
        if not ledger.is_open:
            return False
        if self._open is None:
            self._open = Transaction()
            self.transactions.append(self._open)
            self.model.transactions.append(self._open)
        transaction = self._open
        transaction.topics.add(ledger.name)
        transaction.is_synced &= ledger.is_synced
        end = await self._write(ledger, rng, transaction)
        if rng.random() < self.offset_share and ledger.is_open:
            await self._send_offset(ledger, transaction, end)
        return True

    async def _write(self, ledger: Ledger, rng: Random, transaction: Transaction) -> int:
        """Send one batch until it is acknowledged, and return the offset after it."""
        writes = [self._draw(ledger, rng, transaction) for _ in range(rng.choice((1, 1, 2, 3)))]
        self._sending = ledger
        self._note_coordinator()
        first = await self._session.send(ledger.name, writes)
        self._sending = None
        self._written_at[ledger] = self._session.attempted_at
        self._last_writes[ledger] = writes[0]
        _acknowledge(self.model, ledger, writes, first, self._session)
        for earlier in self.transactions[:-1]:  # or the coordinator would not have begun this one
            earlier.finished_at = min(earlier.finished_at, self.world.now)
        return first + len(writes)

    async def _send_offset(self, ledger: Ledger, transaction: Transaction, offset: int) -> None:
        transaction.topics.add(OFFSETS)
        ledger.transactional_offsets.append((transaction, offset, self.world.now))
        ledger.unconfirmed_transactional_offsets.add(offset)
        self._note_coordinator()
        await self._session.send_offset(ledger.name, offset)
        ledger.unconfirmed_transactional_offsets.discard(offset)

    async def commit(self, ledger: Ledger, rng: Random) -> bool:
        return await self._end(ledger, rng, commit=True)

    async def abort(self, ledger: Ledger, rng: Random) -> bool:
        return await self._end(ledger, rng, commit=False)

    async def _end(self, ledger: Ledger, rng: Random, *, commit: bool) -> bool:
        needs_records = rng.random() < 0.5 or self._open is None
        if needs_records and not await self.extend(ledger, rng):
            return False
        transaction, self._open = self._open, None
        if commit:
            transaction.committed = None
        ending_at = self.world.now
        self._note_coordinator()
        issued = self.model.producer_epochs
        await self._session.end(commit=commit)
        issued.add(self._session.id_and_epoch)  # a new epoch, in version 2
        self._idle_since = ending_at
        self.world.note(f"a transaction has ended, commit={commit}")
        transaction.committed = commit
        return True


class OtherTransactor(Transactor):
    """A producer whose transactions overlap those of the first."""

    transactional_id = "other producer"
    offset_share = 0.0  # the model orders offsets by the transactions of one producer
