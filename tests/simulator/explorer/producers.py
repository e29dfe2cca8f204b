"""An idempotent and a transactional producer, which enter what they send into the model."""

from collections import Counter
from random import Random

from kavka.protocol.messages import k22_init_producer_id as k22
from tests.simulator.blackouts.client import TransactionalProducer
from tests.simulator.explorer.model import OFFSETS, BrokenPromise, Ledger, Transaction, Write
from tests.simulator.explorer.process import Client, Process
from tests.simulator.explorer.site import Site

PIPELINE_GROUP = "pipeline"
CLEARTEXT = b"cleartext"


class _IdempotentSession(Client):
    def __init__(self, site: Site, producer_id: int) -> None:
        super().__init__(site)
        self._id = producer_id
        self._sequences: Counter[str] = Counter()

    async def send(self, topic: str, writes: list[Write]) -> int:
        sequence = self._sequences[topic]
        self._sequences[topic] += len(writes)
        return await self.produce(
            topic, writes, producer_id=self._id, producer_epoch=0, base_sequence=sequence
        )


class _TransactionalSession(Client, TransactionalProducer):
    group = PIPELINE_GROUP


class _Writer(Process):
    async def write(
        self,
        ledger: Ledger,
        rng: Random,
        session: _IdempotentSession | _TransactionalSession,
        transaction: Transaction | None = None,
    ) -> int:
        """Send one batch until it is acknowledged, and return the offset after it."""
        writes = [self._draw(ledger, rng, transaction) for _ in range(rng.choice((1, 1, 2, 3)))]
        first = await session.send(ledger.name, writes)
        self.world.note(f"{ledger.name}@{first} has {[each.serial for each in writes]}")
        for offset, each in enumerate(writes, first):
            each.offset = offset
            each.stored_at = each.retried_until = self.world.now
            if ledger.is_open:  # a failure before the successful attempt excuses nothing
                each.may_be_lost = ledger.exposed_at >= session.attempted_at
        self.site.counts["records acknowledged"] += len(writes)
        return first + len(writes)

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
        self._session: _IdempotentSession | None = None

    async def produce(self, ledger: Ledger, rng: Random) -> bool:
        if self._session is None:
            await self._initialize()
        for _ in range(rng.choice((1, 2, 6))):
            if not ledger.is_open:
                return False
            await self.write(ledger, rng, self._session)
        return True

    async def _initialize(self) -> None:
        request = k22.InitProducerIdRequest(transactional_id=None)
        response = await self.client.call(None, request, k22.InitProducerIdResponse, 4)
        if response.producer_id in self.model.producer_ids:
            raise BrokenPromise(f"producer id issued twice: {response.producer_id}")
        self.model.producer_ids.add(response.producer_id)
        self._session = _IdempotentSession(self.site, response.producer_id)


class Transactor(_Writer):
    """A transactional producer, whose transactions can span steps and topics."""

    def forget(self) -> None:
        self._session: _TransactionalSession | None = None
        self._open: Transaction | None = None

    async def initialize(self) -> None:
        """Begin a new epoch, which ends any earlier transaction."""
        self.forget()
        version = 2 if "transactions-v2" in self.site.features else 1
        session = _TransactionalSession(self.site, version)
        issued = self.model.producer_epochs
        await session.initialize()
        identity = (session.identity["producer_id"], session.identity["producer_epoch"])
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
            self.model.transactions.append(self._open)
        transaction = self._open
        transaction.topics.add(ledger.name)
        transaction.is_synced &= ledger.is_synced
        end = await self.write(ledger, rng, self._session, transaction)
        if rng.random() < 0.5 and ledger.is_open:
            await self._send_offset(ledger, transaction, end)
        return True

    async def _send_offset(self, ledger: Ledger, transaction: Transaction, offset: int) -> None:
        transaction.topics.add(OFFSETS)
        ledger.transactional_offsets.append((transaction, offset, self.world.now))
        ledger.unconfirmed_transactional_offsets.add(offset)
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
        await self._session.end(commit=commit)
        self.world.note(f"a transaction has ended, commit={commit}")
        transaction.committed = commit
        return True
