"""The fast paths for small batches behave exactly like the normal paths.

A random history is applied to two partitions, of which one has the append fast paths switched off.
After every step the two must be equal, and every fetch must give what the normal path gives.
"""

import random
from collections import Counter
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.fetch import delayed_fetch, reader
from kavka.broker.fetch.min_bytes import FetchCount
from kavka.broker.fetch.model import FetchOptions, FetchResult
from kavka.broker.fetch.preferred_replica import ReplicaSelector
from kavka.broker.fetch.sessions import FetchContext, FetchPartition
from kavka.broker.network.response_budget import ResponseBudget
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.records.batch import (
    header_fields,
    iter_batches,
    read_header,
    set_log_append_time,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.replication.partitions.partition import Partition
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.storage.encryption.keys import Key
from kavka.storage.log.log import Log
from kavka.storage.log.segment_file import SegmentFile
from kavka.storage.log.truncation import truncate
from kavka.storage.log.txn_index import TransactionIndex
from kavka.storage.producers.manager import ProducerStateManager
from tests.support.broker_process import wait_for
from tests.support.logs import PartitionDir, topic_config
from tests.support.scale import scaled
from tests.unit.broker.fetch.harness import FOREVER_MS, batch, batch_counts, connect, fill, request
from tests.unit.storage.cleaner_support import Cleaning, end_transaction, keyed_batch, put

TOPIC_ID = b"t" * 16
STEPS = 250
SETTINGS = {"cleanup_policy": ("compact", "delete"), "segment_bytes": 40_000}
FIELDS = (
    "error", "high_watermark", "last_stable_offset", "log_start_offset", "size",
    "diverging_epoch", "preferred_replica", "urgent", "partition",
)  # fmt: skip


class NormalLog(Log):
    __slots__ = ()

    def try_append_next(self, header, view, leader_epoch):
        return None


class NormalProducers(ProducerStateManager):
    __slots__ = ()

    def continued_by(self, *fields):
        return None


class Replica:
    """A partition on broker 1, with one follower in its ISR and one outside."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.partition_dir = PartitionDir(str(directory / "orders-0"), **SETTINGS)
        self.partition_dir.keys.add((Key(b"k" * 32),))
        self.cleaning = Cleaning(self.partition_dir)
        self.log = self.cleaning.log
        self.partition = Partition("orders", TOPIC_ID, 0, 1, self.log, self.partition_dir.clock)
        self.partition.assign([1, 2, 3], [1, 2], 1, 0)
        self.partition.become_leader(0)

    def step(self, rng: random.Random, now: int):
        """Take one random step, and return its result or its error code."""
        log, partition, choice = self.log, self.partition, rng.random()
        offset = rng.randint(max(log.log_start_offset, log.log_end_offset - 20), log.log_end_offset)
        try:
            if choice < 0.75:
                return self.append(rng, now)
            if choice < 0.85:
                log.advance_high_watermark(rng.choice([offset, log.log_end_offset]))
            elif choice < 0.89:
                end_transaction(log, rng.randint(1, 2), commit=rng.random() < 0.7, timestamp=now)
            elif choice < 0.9:
                truncate(log, offset)
            elif choice < 0.91:
                log.increment_log_start_offset(min(offset, log.high_watermark))
            elif choice < 0.92:
                log.roll()
                self.cleaning.clean()
            elif choice < 0.93:
                encrypted = not log.config.encryption_enable and rng.random() < 0.5
                log.update_config(topic_config(encryption_enable=encrypted, **SETTINGS))
            elif choice < 0.94:
                partition.become_follower(2, partition.leader_epoch + 1)
            elif choice < 0.95 or not partition.is_leader:
                partition.become_leader(partition.leader_epoch + 1)
        except KafkaError as error:
            return error.code
        return None

    def append(self, rng: random.Random, now: int):
        log, epoch, fields = self.log, self.partition.leader_epoch, {}
        if (producer_id := rng.randint(0, 3)) > 0:
            entry = log.producers.get(producer_id)
            known = (entry.epoch, entry.last_sequence + 1) if entry else (0, 0)
            wrong = [(known[0] + 1, 0), (known[0] - 1, known[1]), (known[0], known[1] - 1)]
            producer_epoch, sequence = known if rng.random() < 0.9 else rng.choice(wrong)
            fields = {
                "producer_id": producer_id,
                "producer_epoch": producer_epoch,
                "base_sequence": max(sequence, 0),
                "transactional": rng.random() < (0.9, 0.1, 0)[producer_id - 1],
            }
        size = rng.choices([20, 300, 5_000, 50_000], [60, 35, 4, 1])[0]
        pairs = [(b"%d" % rng.randrange(9), rng.randbytes(size)) for _ in range(rng.randint(1, 2))]
        _, view = keyed_batch(*pairs, timestamp=now if rng.random() < 0.95 else -1, **fields)
        if rng.random() < 0.1:
            set_log_append_time(view, 0, len(view), now)
        if self.partition.is_leader:
            batches = [(read_header(view), view)]
            while rng.random() < 0.2:  # pipelined requests
                if fields:
                    fields["base_sequence"] += usually(rng, len(pairs), 0, 7)
                    name = rng.choice(["producer_id", "producer_epoch", "transactional"])
                    fields[name] = usually(rng, fields[name], 1)
                batches.append(keyed_batch(*pairs, timestamp=now, **fields))
            return log.append_as_leader(batches, epoch)
        view[:8], view[12:16] = log.log_end_offset.to_bytes(8), epoch.to_bytes(4)
        return log.append_as_follower(view)

    def state(self):
        log, active = self.log, self.log.files.active
        return (
            (log.log_start_offset, log.last_stable_offset, log.log_end_offset, log.size),
            (log.producers.end_offset, list(log.producers.entries())),
            log.end_offset_for_epoch(self.partition.leader_epoch - 1),
            (active.base_offset, active.max_timestamp, active.max_timestamp_offset),
            (list(active.offset_index.entries()), list(active.time_index.entries())),
        )

    def stored(self):
        return [each.read_batch(one) for each in self.log.segments for one in each.batches()]


def broker_of(partition: Partition):
    """Return the services that the reader uses, for a broker with only this partition."""

    def find(topic, index):
        if (topic, index) != ("orders", 0):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        partition.require_online()
        return partition

    def follower_fetched(_: Partition, broker_id, offset, log_start_offset, start) -> None:
        partition.follower_fetched(broker_id, offset, log_start_offset)

    replicas = SimpleNamespace(
        partition=find,
        partitions_of=lambda topic: {0: partition} if topic == "orders" else {},
        leader_throttle=None,
        node_id=1,
        follower_fetched=follower_fetched,
    )
    names = {TOPIC_ID: "orders", b"n" * 16: "orders"}  # the second: the topic was recreated
    return SimpleNamespace(
        replicas=replicas,
        metadata=SimpleNamespace(topic_name=names.get, dropped_topics=0),
        logs=SimpleNamespace(scrubber=SimpleNamespace(must_verify=lambda *_: False), revision=0),
        authorizer=None,
        clock=SimpleNamespace(monotonic=lambda: 0.0),
    )


def usually(rng: random.Random, value, *others):
    return value if rng.random() < 0.85 else rng.choice(others)


def random_entry(rng: random.Random, partition: Partition) -> FetchPartition:
    log, epoch = partition.log, partition.leader_epoch
    topic = usually(rng, ("", TOPIC_ID), ("orders", ZERO_UUID), ("", b"n" * 16), ("x", ZERO_UUID))
    entry = FetchPartition(*topic, usually(rng, 0, 0, 1))
    near = rng.choice([log.log_end_offset, log.high_watermark, log.last_stable_offset])
    entry.fetch_offset = near - rng.choice([0, 0, rng.randint(-1, 8)])
    entry.max_bytes = usually(rng, 1 << 20, -1, 0, 100, 700)
    entry.current_leader_epoch = usually(rng, epoch, -1, epoch - 1, epoch + 1)
    entry.last_fetched_epoch = usually(rng, -1, epoch, epoch - 1)
    entry.sent_high_watermark = usually(rng, log.high_watermark, -1)
    entry.sent_log_start_offset = usually(rng, log.log_start_offset, -1, 0)
    return entry


def visible(read):
    records = read.records if isinstance(read.records, bytes) else bytes(read.records.view())
    aborted = None if read.aborted is None else list(read.aborted)
    return [getattr(read, name) for name in FIELDS], aborted, records


def check_aborted(read, log: Log) -> None:
    """Compare with all index entries, because both paths skip the search by the same rule."""
    *_, records = visible(read)
    end = max(read_header(records, at).next_offset for at, _, _ in iter_batches(records))
    for segment in log.segments:
        for each in segment.txn_index.entries():
            if each.last_offset >= read.entry.fetch_offset and each.first_offset < end:
                assert each in read.aborted


def check_fetch(rng: random.Random, partition: Partition, seen: Counter) -> None:
    broker, replica_id = broker_of(partition), rng.choice([-1, -1, -1, 2, 2, 3, 4, -2])
    options = FetchOptions(
        SimpleNamespace(
            version=usually(rng, 18, 3, 4),
            connection=SimpleNamespace(response_budget=ResponseBudget(1 << 26, None)),
        ),
        replica_id,
        isolation_level=rng.randint(0, 1),
        min_bytes=usually(rng, 1, 0, 500),
        max_bytes=usually(rng, 1 << 20, 0, 150, 900),
        incremental=rng.random() < 0.5,
        selector=None,
        charge=None,
    )
    entries = [random_entry(rng, partition) for _ in range(2)]
    if update := replica_id >= 0 and rng.random() < 0.2:
        del entries[1:]  # a second entry could move the high watermark after the first was read
    fast = reader.read_partitions(broker, entries, options, update_follower=update)
    remote = partition.remotes.get(replica_id)
    progress = remote and remote.log_end_offset
    normal, reads = FetchResult(), {read.entry: read for read in fast.reads}
    for entry in entries:
        expected = reader._read(broker, entry, options, normal, update)
        if (read := reads.get(entry)) is None:
            assert options.incremental and not expected.has_changes
            seen["idle"] += 1
            continue
        assert visible(read) == visible(expected)
        if normal.size < options.min_bytes:
            assert read.available == expected.available
        if read.size and options.isolation_level:
            check_aborted(read, partition.log)
        seen["copied"] += isinstance(read.records, bytes) and read.size > 0
    assert (fast.size, fast.encrypted_size) == (normal.size, normal.encrypted_size)
    assert progress == (remote and remote.log_end_offset)


@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(n, marks=pytest.mark.long) for n in range(2, 100))]
)
def test_appends_and_fetches_equal_the_normal_paths(tmp_path: Path, seed: int) -> None:
    fast, normal = Replica(tmp_path / "fast"), Replica(tmp_path / "normal")
    normal.log.__class__ = NormalLog
    normal.log.producers.__class__ = NormalProducers
    rng, seen = random.Random(seed), Counter()
    for now in range(1_000, 1_000 + STEPS):
        step = rng.random()
        assert fast.step(random.Random(step), now) == normal.step(random.Random(step), now)
        assert fast.state() == normal.state()
        for _ in range(5):
            check_fetch(rng, fast.partition, seen)
        # The followers' fetches have reached only one of the two partitions.
        normal.log.advance_high_watermark(fast.log.high_watermark)
        for broker_id, remote in fast.partition.remotes.items():
            normal.partition.remotes[broker_id].log_end_offset = remote.log_end_offset
            normal.partition.remotes[broker_id].last_caught_up = remote.last_caught_up
    assert fast.stored() == normal.stored()
    assert seen["idle"] and seen["copied"]
    fast.log.abandon()
    for _ in range(50):
        check_fetch(rng, fast.partition, seen)


@pytest.mark.parametrize("seed", range(scaled(30, default=2)))
def test_fetches_around_aborts_equal_the_normal_path(tmp_path: Path, seed: int) -> None:
    replica, rng = Replica(tmp_path / "replica"), random.Random(seed)
    log = replica.log
    for now in range(1_000, 1_150):
        replica.step(rng, now)
        if rng.random() < 0.3:
            for producer_id in rng.sample([1, 2, 3], 2):
                with suppress(KafkaError):
                    end_transaction(log, producer_id, commit=rng.random() < 0.3, timestamp=now)
        log.advance_high_watermark(log.log_end_offset)
        for _ in range(10):
            check_fetch(rng, replica.partition, Counter())


def test_only_a_read_that_reaches_an_abort_searches_for_it(tmp_path: Path, monkeypatch) -> None:
    replica = Replica(tmp_path / "replica")
    log = replica.log
    put(log, (b"a", b"1"), producer_id=1, producer_epoch=0, base_sequence=0, transactional=True)
    end_transaction(log, 1, commit=False)
    put(log, (b"b", b"2"))

    def read_from(offset: int):
        entry = FetchPartition("", TOPIC_ID, 0)
        entry.fetch_offset, entry.max_bytes = offset, 1000
        options = FetchOptions(SimpleNamespace(version=18), -1, 1, 1, 1000, False, None, None)
        return reader.read_partitions(broker_of(replica.partition), [entry], options).reads[0]

    assert [len(read_from(offset).aborted) for offset in range(3)] == [1, 1, 0]
    assert isinstance(read_from(2).records, bytes)
    log.roll()
    monkeypatch.delattr(TransactionIndex, "collect")
    assert read_from(2).size


def random_wait(rng: random.Random, partition: Partition):
    """Return the context and the options of a fetch with ``min_bytes``."""
    entry = random_entry(rng, partition)
    entry.max_bytes = rng.choice([1 << 20, 1 << 20, -1, 100, 700])
    options = FetchOptions(
        SimpleNamespace(
            version=usually(rng, 18, 2, 3),
            connection=SimpleNamespace(response_budget=ResponseBudget(1 << 26, None)),
        ),
        rng.choice([-1, -1, -1, 2, 2, 3, -2]),
        isolation_level=rng.randint(0, 1),
        min_bytes=rng.randint(2, rng.choice([500, 3_000, 50_000])),
        max_bytes=usually(rng, 1 << 20, 150, 900),
        incremental=rng.random() < 0.5,
        selector=rng.choice([None, ReplicaSelector("", ())]),
        charge=None,
    )
    return FetchContext({(entry.topic_key, entry.index): entry}, None, False), options


@pytest.mark.parametrize("seed", range(scaled(100, default=3)))
def test_a_count_never_holds_back_a_fetch_that_a_read_completes(tmp_path: Path, seed: int) -> None:
    replica, rng = Replica(tmp_path / "replica"), random.Random(seed)
    partition, broker = replica.partition, broker_of(replica.partition)
    waiting, seen = {}, Counter()
    for now in range(1_000, 1_000 + STEPS):
        for _ in range(30 - len(waiting)):
            context, options = random_wait(rng, partition)
            result = reader.read_partitions(broker, context.partitions, options)
            if delayed_fetch.must_wait(result, options):
                waiting[FetchCount(broker, context, options, result)] = context, options
        replica.step(rng, now)
        for count, (context, options) in list(waiting.items()):
            may_complete = count.may_complete([partition])
            result = reader.read_partitions(broker, context.partitions, options)
            completes = not delayed_fetch.must_wait(result, options)
            assert may_complete or not completes
            seen["completed" if completes else "read" if may_complete else "spared"] += 1
            if may_complete or rng.random() < 0.03:
                del waiting[count]
    assert seen["completed"] and seen["spared"] > seen["read"]


class Leader:
    """A partition and a replica manager, which notes what it asks other components to do."""

    def __init__(self, directory: Path) -> None:
        self.replica, self.calls = Replica(directory), []
        self.manager = manager = ReplicaManager.__new__(ReplicaManager)
        manager.capacity = SimpleNamespace(credit=20_000, admit=self.admit)
        manager.purgatory = SimpleNamespace(notify=lambda _: self.calls.append("notify"))
        manager._request_flush = lambda _: self.calls.append("flush")

    def admit(self, log) -> None:
        self.manager.capacity.credit = 20_000
        raise KafkaError(ErrorCode.POLICY_VIOLATION)

    def step(self, rng: random.Random, now: int, is_fast: bool):
        log, partition = self.replica.log, self.replica.partition
        if rng.random() < 0.1:
            flush = usually(rng, {}, {"flush_messages": 5})
            log.update_config(topic_config(min_insync_replicas=usually(rng, 1, 2), **flush))
            partition.assign(*rng.choice([([1], [1]), ([1, 2], [1]), ([1, 2], [1, 2])]), 1, 0)
            partition.become_leader(partition.leader_epoch + 1)
        entry = log.producers.get(1)
        sequence = entry.last_sequence + usually(rng, 1, 0, 5) if entry else 0
        fields = rng.choice(
            [{}, {"producer_id": 1, "producer_epoch": 0, "base_sequence": sequence}]
        )
        pairs = [(b"k", bytes(usually(rng, 200, 900, 5_000)))] * rng.randint(1, 2)
        header, view = keyed_batch(*pairs, timestamp=now - rng.randint(0, 3), **fields)
        acks = rng.choice([1, -1])
        try:
            if is_fast:
                result = self.manager.append_one(partition, header_fields(view), view, acks)
            else:
                result = self.manager.append(partition, [(header, view)], acks)
        except KafkaError as error:
            result = error.code
        traffic = [getattr(partition.traffic, name) for name in partition.traffic.__slots__]
        sums = (
            self.manager.capacity.credit,
            log.savepoints.backlog,
            log.files.active.largest_append,
        )
        return result, traffic, sums, self.calls, self.replica.state()


def test_appending_one_batch_equals_appending_a_list(tmp_path: Path) -> None:
    fast, normal = Leader(tmp_path / "fast"), Leader(tmp_path / "normal")
    normal.replica.log.__class__ = NormalLog
    for now in range(1_000, 1_600):
        assert fast.step(random.Random(now), now, True) == normal.step(
            random.Random(now), now, False
        )
    assert fast.replica.stored() == normal.replica.stored()
    assert "flush" in fast.calls


def test_a_reader_at_the_log_end_needs_no_file_read(tmp_path: Path, monkeypatch) -> None:
    """The batches come from the memory mapping, where the file system allows one."""
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    for _ in range(20):
        log.append_as_leader([keyed_batch((b"key", b"value"))], 0)
    if not log.files.active.mapped:
        pytest.skip("appends are not memory-mapped on this file system")
    assert log.read_recent(19, 1 << 20, 20) or log.read(19, 1 << 20, 20).size
    monkeypatch.delattr(SegmentFile, "pread")
    for offset in range(20, 200):
        header, view = keyed_batch((b"key", b"%d" % offset))
        log.append_as_leader([(header, view)], 0)
        assert log.read_recent(offset, 1 << 20, offset + 1) == view
        assert log.read_recent(offset - 1, 1 << 20, offset + 1).endswith(view)
    assert len(log.files.active._positions) <= 128


def test_a_slice_at_the_log_end_needs_no_search(tmp_path: Path, monkeypatch) -> None:
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    for offset in range(50):
        if offset == 1:
            monkeypatch.setattr(type(log.files.active), "_search", None)
        header, view = keyed_batch((b"key", b"value"))
        log.append_as_leader([(header, view)], 0)
        assert log.read(offset, 1 << 20, offset + 1).position == offset * len(view)


def test_a_waiting_fetch_reads_once_for_an_append_to_many_partitions(monkeypatch) -> None:
    passes = []

    def counted(*arguments):
        passes.append(arguments)
        return reader.read_partitions(*arguments)

    monkeypatch.setattr(delayed_fetch, "read_partitions", counted)
    data = [PartitionProduceData(index=index, records=batch(10)) for index in range(10)]
    topics = [TopicProduceData(name="t", partition_data=data)]
    produce = ProduceRequest(acks=1, timeout_ms=60_000, topic_data=topics)
    with EmbeddedBroker() as broker, connect(broker) as client:
        fill(client, "t", *[[10]] * 10)
        purgatory = broker.parts.purgatory
        before = purgatory.round
        size = 15 * len(batch(10))
        client.send(request("t", [1] * 10, min_bytes=size, max_wait_ms=FOREVER_MS), 12)
        client.send(produce, 9)
        wait_for("the first append to wake the fetch", lambda: purgatory.round > before)
        client.send(produce, 9)
        assert batch_counts(client.receive(FetchResponse, 12)) == [2] * 10
    assert len(passes) == 1


def test_the_last_stable_offset_stays_in_the_log_after_a_replay(tmp_path: Path) -> None:
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    producer = {"producer_id": 1, "producer_epoch": 0, "base_sequence": 0, "transactional": True}
    put(log, (b"a", b"1"), (b"b", b"2"), **producer)
    put(log, (b"c", b"3"))
    log.increment_log_start_offset(1)
    truncate(log, 2)
    assert log.last_stable_offset == log.log_start_offset == 1


def test_a_search_below_the_active_segment_is_not_cached(tmp_path: Path) -> None:
    """A replay of the producer state searches every later segment for its start offset."""
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    put(log, (b"a", b"1"))
    log.roll()
    put(log, (b"b", b"2"))
    assert log.files.active.find_position(0) == 0
    assert log.read_recent(0, 1 << 20, 2) is None
