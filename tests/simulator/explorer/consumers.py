"""A committing consumer and share consumers, which enter what they get into the model."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from math import inf
from random import Random

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k01_fetch as k01
from kavka.protocol.messages import k23_offset_for_leader_epoch as k23
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerClient, BrokerUnavailable
from tests.simulator.blackouts.client import ShareConsumer, committed_batches
from tests.simulator.clients import values_of
from tests.simulator.explorer import rules
from tests.simulator.explorer.model import BrokenPromise, Ledger
from tests.simulator.explorer.process import CONSUMER, EARLIEST, Client, Process, fetch_request
from tests.simulator.explorer.producers import CLEARTEXT
from tests.simulator.share_groups import ACCEPT, REJECT, RELEASE

_STALL_SECONDS = 3.0
_VERDICT_NAMES = {ACCEPT: "accepted", RELEASE: "released", REJECT: "rejected"}


class Consumer(Process):
    """A ``read_committed`` consumer that detects truncation by leader epochs (KIP-320)."""

    def forget(self) -> None:
        # by topic and leader epoch, the offset up to which it has read
        self._read_to: dict[str, dict[int, int]] = defaultdict(dict)

    async def consume(self, ledger: Ledger, rng: Random | None = None) -> bool:
        """Read to the end of a topic, and commit."""
        exposures = ledger.exposures
        read_to = self._read_to[ledger.name]
        committed = await self._committed(ledger)
        if read_to:
            position = await self._validate(ledger.name)
        else:
            position = max(committed, 0)
            if ledger.may_be_stale(committed):
                ledger.group_may_skip_below = max(ledger.group_may_skip_below, committed)
        wait_ms = rng.choice((0, 50, 300)) if rng else 0
        while True:
            data, position = await self._fetch(ledger.name, position, wait_ms)
            # A real consumer's fetch would be fenced by its leader epoch or topic id.
            if not ledger.is_open or ledger.exposures != exposures:
                return False
            if not data.records:
                await self._commit(ledger, position)
                return True
            for header, records in committed_batches(data):
                self._process(ledger, [each for each in records if each.offset >= position])
                position = read_to[header.leader_epoch] = header.next_offset

    async def rewind(self, ledger: Ledger, rng: Random) -> bool:
        exposures = ledger.exposures
        committed = await self._committed(ledger)
        if committed <= 0 or not ledger.is_open or ledger.exposures != exposures:
            return False
        self._read_to[ledger.name].clear()
        await self._commit(ledger, rng.randrange(committed))
        return True

    def _process(self, ledger: Ledger, records: list) -> None:
        offsets = rules.identify(ledger, records, self.world.now)
        rules.check_visible(ledger, rules.Content(offsets))
        ledger.consumed.update(each.serial for each in offsets)
        for write, offset in offsets.items():
            rules.check_same_offset(ledger, write, offset, self.world.now)
            if write.offset is None:  # a record that was served must stay, like an acknowledged one
                write.offset, write.stored_at = offset, self.world.now

    async def _committed(self, ledger: Ledger) -> int:
        exposures = ledger.exposures
        found = await self.client.committed(ledger.name)
        if ledger.is_open and ledger.exposures == exposures:
            rules.check_nothing_skipped(ledger, found)
            self._check_within_log(ledger, found)
        if ledger.is_open:
            rules.check_position(ledger, found, self.world.now)
        return found

    def _check_within_log(self, ledger: Ledger, committed: int) -> None:
        """Check that a group's offset would not skip the next records."""
        leader = self.site.leader(ledger.name)
        log = leader and leader.log(TopicPartition(ledger.name, 0))
        if log and committed > log.log_end_offset and not ledger.may_be_stale(committed):
            raise BrokenPromise(f"offset beyond the end: {committed} for {log}")

    async def _commit(self, ledger: Ledger, offset: int) -> None:
        began_at = self.world.now
        ledger.last_commit_at = began_at
        ledger.position.begin(offset, began_at)
        await self.client.commit(ledger.name, offset)
        self.world.note(f"committed {ledger.name}@{offset}")
        ledger.position.confirm(offset, began_at)

    async def _validate(self, topic: str) -> int:
        """Return the offset up to which the leader has what this consumer has read."""
        read_to = self._read_to[topic]
        while read_to:
            epoch = max(read_to)
            partitions = [k23.OffsetForLeaderPartition(leader_epoch=epoch)]
            topics = [k23.OffsetForLeaderTopic(topic=topic, partitions=partitions)]
            request = k23.OffsetForLeaderEpochRequest(replica_id=CONSUMER, topics=topics)
            response = await self.client.call(topic, request, k23.OffsetForLeaderEpochResponse, 3)
            found = response.topics[0].partitions[0]
            if found.leader_epoch == epoch:
                read_to[epoch] = min(read_to[epoch], found.end_offset)
                return read_to[epoch]
            del read_to[epoch]
        return 0

    async def _fetch(self, topic: str, offset: int, wait_ms: int) -> tuple[k01.PartitionData, int]:
        """Fetch at ``offset`` or else at the log's start; return the data and the offset used."""
        while True:
            request = fetch_request(self.site, topic, offset, CONSUMER, 1)
            request.min_bytes, request.max_wait_ms = 1, wait_ms
            try:
                response = await self.client.call(topic, request, k01.FetchResponse, 11)
                return response.responses[0].partitions[0], offset
            except KafkaError as error:
                if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                    raise
            self._read_to[topic].clear()
            offset = await self.client.list_offset(topic, EARLIEST)


def share_group_of(topic: str) -> str:
    return f"workers of {topic}"


class _TopicDeleted(Exception):
    """Ends the retries of a member whose topic id is no longer valid."""


class _Member(Client, ShareConsumer):
    wait_ms = 100

    def __init__(self, process: Process, ledger: Ledger) -> None:
        self.group = share_group_of(ledger.name)
        self._ledger = ledger
        self._verdicts: dict[bytes, int] = {}  # of the latest attempt to poll
        self._rng: Random | None = None
        member_id = f"member {next(process.model.serials)}"
        super().__init__(process.site, ledger.name, process.site.topic_id(ledger.name), member_id)

    async def connect(self, topic: str | None) -> BrokerClient:
        if not self._ledger.is_open:
            raise _TopicDeleted
        if topic != self.topic:
            return await super().connect(topic)
        self._verdicts = {}
        # A stale leader would repeat records, so each share session goes to the real one.
        if (leader := self.site.leader(topic)) is None:
            raise BrokerUnavailable(f"{topic} has no leader")
        return await self.site.network.connect(leader.broker_id, 3.0)

    async def process_some(self, rng: Random | None) -> bool:
        """Poll once, and return whether there were records. Without ``rng``, accept them all."""
        self._rng = rng
        self.max_records = rng.choice((1, 3, 100)) if rng else 100
        exposures = self._ledger.share_exposures
        await self.poll(self._process)
        if self._ledger.share_exposures == exposures:
            verdicts = self._verdicts.items()
            self._ledger.completed.update(value for value, kind in verdicts if kind != RELEASE)
        return bool(self._verdicts)

    async def stall(self) -> None:
        """Acquire a batch, and keep the connection open until the lock has expired."""
        self.max_records = 1
        with suppress(BrokerUnavailable, KafkaError):
            link = await self.connect(self.topic)
            asyncio.get_running_loop().call_later(_STALL_SECONDS, link.close)
            for topic in (await self.acquire(link)).responses:
                for data in topic.partitions:
                    values = values_of(bytes(data.records or b""))
                    self._ledger.deliveries.update(value for _, value in values)
                    self.site.counts["event stalled share member"] += bool(values)

    def _process(self, value: bytes) -> int:
        ledger = self._ledger
        write = value.startswith(CLEARTEXT) and ledger.writes.get(int(value.split()[1]))
        is_unique = write and not write.may_be_duplicated(self.site.world.now)
        if is_unique and value in ledger.completed:
            raise BrokenPromise(f"completed record delivered again: {write} of {self.topic}")
        ledger.deliveries[value] += 1
        kind = self._rng.choice((ACCEPT, ACCEPT, REJECT, RELEASE)) if self._rng else ACCEPT
        if kind != RELEASE:
            ledger.processed.add(value)
        self._verdicts[value] = kind
        self.site.counts[f"share records {_VERDICT_NAMES[kind]}"] += 1
        return kind


class Worker(Process):
    """Members of each topic's share group, which accept, reject, release or hold its records."""

    def forget(self) -> None:
        self._members: dict[Ledger, _Member] = {}

    async def work(self, ledger: Ledger, rng: Random | None = None) -> bool:
        """Poll a few times. Without ``rng``, accept all the records that are available."""
        if ledger not in self._members:
            self._members[ledger] = _Member(self, ledger)
        member = self._members[ledger]
        ledger.has_share_group = True
        polls, limit = 0, rng.choice((1, 3, 10)) if rng else inf
        with suppress(_TopicDeleted):
            await member.join()
            if rng and rng.random() < 0.4:
                await _Member(self, ledger).stall()
            while polls < limit and await member.process_some(rng):
                polls += 1
        return polls > 0
