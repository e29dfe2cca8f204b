"""Conversions give the same results on the event loop and in threads, and keep to their budget."""

import asyncio
import math
import random
import sys
import threading
import tracemalloc
import zlib
from contextlib import ExitStack
from functools import partial
from itertools import count

import pytest
import zstandard
from confluent_kafka import Producer

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.requests import conversions
from kavka.broker.requests.conversions import INLINE_BYTES_MAX, Conversions, share_trips
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import PartitionProduceData, ProduceResponse
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.records import validate
from kavka.protocol.records.append_rules import AppendRules
from kavka.protocol.records.batch import (
    HEADER_SIZE,
    LOG_APPEND_TIME,
    Record,
    assemble_batch,
    build_batch,
)
from kavka.protocol.records.budget import UNLIMITED, Budget, OverBudget, Slice
from kavka.protocol.records.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD, compress, decompress
from kavka.protocol.records.legacy import build_message_set
from kavka.storage.directories.disk import WatchedPool
from tests.support.broker_process import wait_for
from tests.support.scale import scaled
from tests.support.wire import produce_request
from tests.unit.broker.fetch.harness import connect
from tests.unit.broker.fetch.harness import request as fetch_request

NOW = 1_700_000_000_000
CODECS = (GZIP, SNAPPY, LZ4, ZSTD)
PARTITIONS = 3
TOPIC_SETTINGS = (
    {},
    {"cleanup.policy": "compact"},
    {"message.timestamp.before.max.ms": str(1 << 50)},
    {"compression.type": "lz4"},
    {"compression.type": "uncompressed", "max.message.bytes": "5000"},
    {"compression.type": "gzip", "compression.gzip.level": "9"},
)
_numbers = count()


@pytest.fixture(scope="module", autouse=True)
def _imported_codecs():
    for codec in CODECS:
        compress(codec, b"")


@pytest.fixture(scope="module")
def broker():
    with EmbeddedBroker({"log.retention.ms": "-1", "log.cleaner.enable": "false"}) as broker:
        yield broker


@pytest.fixture
def trips(monkeypatch):
    """The owner of each thread that a job has been passed to."""
    seen = []

    def noting(owner, run):
        return lambda self, job: seen.append(owner) or run(self, job)

    monkeypatch.setattr(conversions, "TRIP_SECONDS", math.inf)
    for owner in (Conversions, WatchedPool):
        monkeypatch.setattr(owner, "run", noting(owner, owner.run))
    return seen


def new_topic(client, settings, partitions=PARTITIONS):
    name = f"topic-{next(_numbers)}"
    client.create_topics(name, partitions=partitions, **settings)
    return name


def records(number=3, size=10, headers=()):
    return [Record(n, NOW + n, b"key", bytes(size), headers) for n in range(number)]


def batch(items, codec=NONE, **fields):
    return build_batch(items, base_offset=0, codec=codec, **fields)


def around(payload, codec, number=3):
    return assemble_batch(
        payload,
        base_offset=0,
        attributes=codec,
        last_offset_delta=number - 1,
        first_timestamp=NOW,
        max_timestamp=NOW + number - 1,
        records_count=number,
    )


def request_of(topic, writes):
    request = produce_request(topic, b"")
    request.topic_data[0].partition_data = [
        PartitionProduceData(index=index, records=data) for index, data in writes
    ]
    return request


def results_of(client, version=9):
    return client.receive(ProduceResponse, version).responses[0].partition_responses


def fetched(client, topic, offsets, version):
    response = client.call(fetch_request(topic, offsets), FetchResponse, version)
    return [
        (each.error_code, bytes(each.records or b"")) for each in response.responses[0].partitions
    ]


def random_records(rng, version):
    """Return one partition's records, of which about half are wrong or unusual."""
    codec = rng.choice([NONE, NONE, *CODECS[: 4 if version >= 7 else 3]])
    items = records(*rng.choice([(1, 10), (3, 10), (3, 200), (2, 4000), (210, 0)]))
    payload = batch(items)[HEADER_SIZE:]
    match rng.randrange(18):
        case 0:
            return batch(items, codec)[:-1] + b"?"
        case 1:
            return around(compress(codec, payload)[:-2], codec, len(items))
        case 2:
            return around(compress(codec, payload + b"?"), codec, len(items))
        case 3:
            return batch(items, codec, max_timestamp=rng.choice([-1, NOW]))
        case 4:
            items[-1] = items[-1]._replace(key=None)
        case 5:
            items[0] = items[0]._replace(offset=len(items) - 1)
        case 6:
            return batch(items, codec, max_timestamp=-1) + batch(items, codec)
        case 7 | 8:
            return build_message_set(items, 1, codec=codec % ZSTD)
        case 9 | 10:
            sequence = rng.choice([0, 3, 6])
            return batch(items, codec, producer_id=5, producer_epoch=0, base_sequence=sequence)
    return batch(items, codec)


def play(broker, seed, per_request):
    """Pipeline random writes. Return their results, and the logs in formats 1 and 2."""
    rng = random.Random(seed)
    version = (9, 2, 7)[seed // len(TOPIC_SETTINGS) % 3]
    results = []
    with connect(broker) as admin:
        topic = new_topic(admin, TOPIC_SETTINGS[seed % len(TOPIC_SETTINGS)])
        for _ in range(3):
            writes = [(rng.randrange(PARTITIONS), random_records(rng, version)) for _ in range(12)]
            starts = range(0, len(writes), per_request)
            with connect(broker) as client:
                for at in starts:
                    client.send(request_of(topic, writes[at : at + per_request]), version)
                for _ in starts:
                    results += results_of(client, version)
        for result in results:
            result.error_message = (result.error_message or "").replace(topic, "")
        return results, [fetched(admin, topic, [0] * PARTITIONS, each) for each in (3, 11)]


@pytest.mark.parametrize("seed", range(scaled(90, default=12)))
def test_results_and_logs_do_not_depend_on_the_budget(broker, monkeypatch, seed):
    monkeypatch.setattr(conversions, "INLINE_BYTES_MAX", 0)
    expected = play(broker, seed, per_request=1)
    for budget in (0, 9000, 1 << 30):
        monkeypatch.setattr(conversions, "INLINE_BYTES_MAX", budget)
        assert play(broker, seed, per_request=6) == expected, budget


@pytest.mark.parametrize(("size", "expected"), [(10, 0), (20_000, 1)])
@pytest.mark.parametrize("codec", [*CODECS, "format 1"])
def test_a_request_makes_at_most_one_trip(broker, trips, codec, size, expected):
    items = records(3, size)
    data, version = (
        (batch(items, codec), 9) if codec in CODECS else (build_message_set(items, 1), 2)
    )
    with connect(broker) as client:
        topic = new_topic(client, {"compression.type": "uncompressed"})
        client.send(request_of(topic, [(0, data)] * 10), version)
        assert [each.base_offset for each in results_of(client, version)] == [*range(0, 30, 3)]
    assert trips.count(Conversions) == expected


@pytest.mark.parametrize(("codec", "size", "expected"), [(NONE, 1, 0), (NONE, 200, 1), (LZ4, 1, 1)])
def test_a_fetch_of_an_old_format_shares_its_trips(broker, trips, codec, size, expected):
    contents = [records(3, size + index) for index in range(10)]
    with connect(broker) as client:
        topic = new_topic(client, {}, partitions=10)
        for index, items in enumerate(contents):
            client.produce(topic, batch(items, codec), partition=index)
        trips.clear()
        found = fetched(client, topic, [0] * 10, 3)
    assert found == [(0, build_message_set(items, 1, codec=codec)) for items in contents]
    assert trips == [WatchedPool] + [Conversions] * expected


def test_each_partition_of_an_old_fetch_skips_its_markers_or_fails_alone(broker):
    with connect(broker) as client:
        topic = new_topic(client, {})
        producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic})
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce(topic, b"value", partition=1)
        producer.commit_transaction(30)
        wait_for("the marker", lambda: fetched(client, topic, [0, 1], 11)[1][1])
        for index, codec in enumerate((ZSTD, NONE, NONE)):
            client.produce(topic, batch(records(1), codec), partition=index, version=9)
        request = fetch_request(topic, [0, 1, 0], each=100)  # room for one batch
        failed, after_marker, plain = client.call(request, FetchResponse, 3).responses[0].partitions
    assert failed.error_code == ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    assert after_marker.records == build_message_set([records(1)[0]._replace(offset=2)], 1)
    assert plain.records == build_message_set(records(1), 1)


def test_all_connections_share_the_budget_of_an_iteration(broker, monkeypatch):
    per_iteration = [0]
    check_records = validate.check_records

    def noting(payload, *rest):
        if asyncio._get_running_loop():
            if not per_iteration[-1]:
                broker.parts.loop.call_soon(per_iteration.append, 0)
            per_iteration[-1] += len(payload)
        return check_records(payload, *rest)

    monkeypatch.setattr(validate, "check_records", noting)
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(broker)) for _ in range(20)]
        topic = new_topic(clients[0], {"compression.type": "uncompressed"})
        request = request_of(topic, [(0, batch(records(1, INLINE_BYTES_MAX // 2), ZSTD))])
        for client in clients:
            client.call(request, ProduceResponse, 9)
        all_sent = threading.Event()
        broker.parts.loop.call_soon_threadsafe(all_sent.wait, 30)
        for client in clients:
            client.send(request, 9)
        all_sent.set()
        assert not any(results_of(client)[0].error_code for client in clients)
    assert max(per_iteration) <= INLINE_BYTES_MAX < sum(per_iteration)


def fits(data, **settings):
    view = memoryview(bytearray(data))
    rules = AppendRules(max_message_bytes=1 << 20, **settings)
    try:
        validate.validate(view, rules, NOW, 2, Budget(INLINE_BYTES_MAX))
    except OverBudget:
        assert view == data
        return False
    return True


@pytest.mark.parametrize("codec", CODECS)
def test_a_highly_compressible_batch_is_not_expanded_beyond_the_budget(codec):
    data = batch(records(1, 3_000_000), codec)
    tracemalloc.start()
    try:
        assert not fits(data)
        assert tracemalloc.get_traced_memory()[1] < 5 * INLINE_BYTES_MAX
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("codec", CODECS)
def test_tiny_records_and_headers_count_for_more_than_their_bytes(codec):
    assert fits(batch(records(1, 50_000), codec))
    assert not fits(batch(records(2000, 0), codec))
    assert not fits(batch(records(1, 0, (("", None),) * 10_000), codec))


@pytest.mark.parametrize("codec", [GZIP, SNAPPY, ZSTD])
def test_empty_streams_count_too(codec):
    payload = batch(records(), codec)[HEADER_SIZE:]
    assert fits(around(payload + compress(codec, b""), codec))
    assert not fits(around(payload + compress(codec, b"") * 900, codec))


def in_blocks(codec, data, size):
    """Compress ``data`` into one gzip or zstd stream, with a block for every ``size`` bytes."""
    if codec == GZIP:
        stream, end_block = zlib.compressobj(wbits=31), zlib.Z_SYNC_FLUSH
    else:
        stream = zstandard.ZstdCompressor().compressobj()
        end_block = zstandard.COMPRESSOBJ_FLUSH_BLOCK
    parts = (data[at : at + size] for at in range(0, len(data), size))
    blocks = [stream.compress(part) + stream.flush(end_block) for part in parts]
    return b"".join(blocks) + stream.flush()


@pytest.mark.parametrize("codec", [GZIP, ZSTD])
def test_tiny_blocks_within_a_stream_count_too(codec):
    payload = batch(records(3, 4000))[HEADER_SIZE:]
    assert fits(around(in_blocks(codec, payload, 4000), codec))
    assert not fits(around(in_blocks(codec, payload, 1), codec))


@pytest.mark.parametrize(("codec", "usual", "high"), [(GZIP, -1, 7), (LZ4, 9, 3), (ZSTD, 3, 4)])
def test_high_compression_levels_need_a_thread(codec, usual, high):
    assert fits(batch(records()), codec=codec, level=usual)
    assert not fits(batch(records()), codec=codec, level=high)


def test_the_import_of_a_codec_needs_a_thread(monkeypatch):
    data = batch(records(), SNAPPY)
    monkeypatch.delitem(sys.modules, "snappy")
    assert not fits(data)
    assert not fits(batch(records()), codec=SNAPPY)


def test_work_that_is_given_up_leaves_earlier_batches_unchanged():
    for first in (NONE, LZ4):
        data = batch(records(), first) + batch(records(1, INLINE_BYTES_MAX), LZ4)
        assert not fits(data, timestamp_type=LOG_APPEND_TIME)


@pytest.mark.parametrize("settings", [{}, {"timestamp_type": LOG_APPEND_TIME}, {"codec": SNAPPY}])
@pytest.mark.parametrize("codec", [NONE, *CODECS])
def test_a_budget_that_runs_out_at_any_step_leaves_the_batch_unchanged(codec, settings):
    data = batch(records(201, 1, (("name", b"value"),)), codec, max_timestamp=-1)
    rules = AppendRules(max_message_bytes=1 << 20, **settings)
    expected = validate.validate(memoryview(bytearray(data)), rules, NOW, 9).batches
    view = memoryview(bytearray(data))
    for left in count(0, 500):
        try:
            result = validate.validate(view, rules, NOW, 9, budget=Budget(left))
            break
        except OverBudget:
            assert view == data
    assert left > 0
    assert result.batches == expected


def test_a_reused_context_keeps_nothing_of_a_failed_stream():
    data = random.Random(1).randbytes(500) * 4
    packed = compress(ZSTD, data)
    for wrong, limit in ((packed[:-9], 9999), (packed + b"????", 9999), (packed, 10)):
        with pytest.raises(OverBudget):
            decompress(ZSTD, wrong, limit, budget=Budget(INLINE_BYTES_MAX))
        assert decompress(ZSTD, packed, 9999, budget=Budget(INLINE_BYTES_MAX)) == data


@pytest.mark.parametrize("inline", [False, True])
def test_a_zstd_frame_cannot_use_the_window_of_an_earlier_batch(inline):
    data = random.Random(1).randbytes(8000) * 2
    correct = in_blocks(ZSTD, data, 500)
    too_small_window = correct[:5] + b"\0" + correct[6:]  # 1 KiB
    budget = Budget(INLINE_BYTES_MAX) if inline else UNLIMITED
    assert decompress(ZSTD, correct, 1 << 20, budget=budget) == data
    with pytest.raises(OverBudget if inline else KafkaError):
        decompress(ZSTD, too_small_window, 1 << 20, budget=budget)


def test_nothing_is_converted_inline_while_a_thread_converts():
    def parsed_inline(subject, codec):
        view = memoryview(bytearray(batch(records(), codec)))
        rules = AppendRules(max_message_bytes=1 << 20, codec=LZ4)
        convert = partial(validate.validate, parsing=subject.new_slice())
        return subject.try_inline(convert, view, rules, NOW, 9) is not None

    async def run():
        subject = Conversions()
        may_end = threading.Event()
        in_thread = asyncio.create_task(subject.run(may_end.wait))
        await asyncio.sleep(0)
        meanwhile = [parsed_inline(subject, codec) for codec in (LZ4, NONE)]
        may_end.set()
        await in_thread
        assert meanwhile == [True, False]  # the first is only parsed
        assert parsed_inline(subject, NONE)

    asyncio.run(run())


@pytest.mark.parametrize("codec", CODECS)
def test_a_slice_has_few_calls_of_a_codec_while_a_thread_competes(codec):
    view = memoryview(bytearray(batch(records(), codec)))
    rules = AppendRules(max_message_bytes=1 << 20)

    def accepted(parsing):
        return sum(rules.try_fast_path(view, NOW, 9, parsing) is not None for _ in range(100))

    assert accepted(Slice()) == 100
    assert 0 < accepted(Slice(competes=True)) < 10


@pytest.mark.parametrize("has_checksum", [False, True])
@pytest.mark.parametrize("size", [10, 300_000])
def test_a_zstd_frame_is_decompressed_once(monkeypatch, size, has_checksum):
    data = random.Random(1).randbytes(size) + bytes(size)
    compressor = zstandard.ZstdCompressor(write_checksum=has_checksum)
    stream = compressor.compressobj()
    frames = [compressor.compress(data), stream.compress(data) + stream.flush()]
    decompress(ZSTD, frames[0], 1 << 20, budget=Slice())  # creates the context that is reused
    monkeypatch.delattr(zstandard, "ZstdDecompressor")
    for frame in frames:
        assert decompress(ZSTD, frame, 1 << 20, budget=Slice()) == data


def test_a_full_zstd_batch_of_librdkafka_fits_into_a_slice():
    rng = random.Random(1)
    items = [Record(n, NOW, None, rng.randbytes(100).hex().encode()) for n in range(4700)]
    view = memoryview(bytearray(batch(items, ZSTD)))
    rules = AppendRules(max_message_bytes=1 << 20)
    assert validate.validate(view, rules, NOW, 9, Budget(0), Slice()).batches


def test_a_gzip_batch_that_needs_a_thread_is_not_begun(monkeypatch):
    packed = compress(GZIP, bytes(3_000_000))
    monkeypatch.setattr(zlib, "decompressobj", lambda _: pytest.fail("decompressed"))
    with pytest.raises(OverBudget):
        decompress(GZIP, packed, 1 << 27, budget=Slice())


def test_long_jobs_give_up_the_thread_between_them():
    made = []

    async def run(trip):
        made.append(trip())

    assert asyncio.run(share_trips(run, [int, str], count().__next__)) == [0, ""]
    assert len(made) == 2


def test_a_shared_trip_lets_the_event_loop_run_between_its_jobs(monkeypatch):
    events = []
    monkeypatch.setattr(conversions, "sleep", lambda _: events.append("sleep"))

    async def run(trip):
        trip()

    jobs = [lambda: events.append("job")] * 4
    asyncio.run(share_trips(run, jobs, lambda: events.count("job") * 0.0003))
    assert events == ["job", "job", "sleep", "job", "job"]
