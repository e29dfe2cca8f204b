"""A search by time stays within the limits for decoding a batch."""

import gc
import tracemalloc
from contextlib import contextmanager

import pytest

from kavka.config.limits import CONVERTED_RECORDS_MAX, DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.records.batch import Record, assemble_batch, build_batch, read_header
from kavka.protocol.records.compression import GZIP, ZSTD, compress
from kavka.protocol.records.convert import down_convert
from kavka.protocol.records.legacy import build_message_set
from kavka.protocol.records.record import encode_record
from kavka.storage.log import time_search
from tests.support.logs import PartitionDir, append, max_timestamp_offset, offset_for_timestamp

MIB = 1 << 20
SMALL_LIMIT = 10_000


@pytest.fixture
def log(tmp_path):
    """A log with two records, whose timestamps are 100."""
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    append(log, "a", "b", timestamp=100)
    yield log
    log.close()


@pytest.fixture
def small_limit(monkeypatch):
    monkeypatch.setattr(time_search, "DECOMPRESSED_BATCH_BYTES_MAX", SMALL_LIMIT)


def store(log, data):
    view = memoryview(bytearray(data))
    log.append_as_leader([(read_header(view), view)], 0)


def search(log, timestamp):
    found = offset_for_timestamp(log, timestamp)
    return found and (found.offset, found.timestamp)


@contextmanager
def tracing():
    """Trace memory without the garbage collector, which large buffers do not set off."""
    gc.disable()
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()
        gc.enable()


def test_a_batch_above_the_limit_gives_its_first_offset_and_is_not_kept(log):
    half = bytes(DECOMPRESSED_BATCH_BYTES_MAX // 2)
    append(log, "c", half, half, timestamp=[200, 300, 400], codec=ZSTD)
    append(log, "d", "e", timestamp=[500, 600])
    with tracing():
        assert search(log, 350) == (2, 400)
        kept, _ = tracemalloc.get_traced_memory()
    assert kept < MIB
    assert search(log, 550) == (6, 600)


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize(("size", "offset"), [(SMALL_LIMIT - 100, 3), (SMALL_LIMIT, 2)])
def test_only_a_batch_above_the_limit_is_searched_roughly(log, size, offset):
    append(log, "c", bytes(size), timestamp=[200, 300], codec=GZIP)
    assert search(log, 250) == (offset, 300)
    assert max_timestamp_offset(log)[:2] == (300, offset)
    assert search(log, 301) is None


@pytest.mark.usefixtures("small_limit")
def test_the_result_is_not_below_the_log_start(log):
    append(log, "c", "d", bytes(SMALL_LIMIT), timestamp=[200, 300, 400], codec=GZIP)
    log.advance_high_watermark(log.log_end_offset)
    log.increment_log_start_offset(3)
    assert search(log, 350) == (3, 400)


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize("starts_segment", [False, True])
def test_a_large_message_set_of_an_old_format_gives_its_first_offset(log, starts_segment):
    if starts_segment:
        log.roll()
    records = [Record(offset, offset * 100, None, bytes(SMALL_LIMIT)) for offset in (2, 3, 4)]
    log.append_as_follower(memoryview(build_message_set(records, 1, codec=GZIP)))
    assert search(log, 250) == (2, 400)


def test_a_batch_with_too_many_records_gives_its_first_offset(log):
    early, late = bytearray(), bytearray()
    encode_record(early, Record(0, 200, None, None), 0, 0)
    encode_record(late, Record(0, 300, None, None), CONVERTED_RECORDS_MAX, 100)
    data = assemble_batch(
        compress(ZSTD, early * CONVERTED_RECORDS_MAX + late),
        base_offset=0,
        attributes=ZSTD,
        last_offset_delta=CONVERTED_RECORDS_MAX,
        first_timestamp=200,
        max_timestamp=300,
        records_count=CONVERTED_RECORDS_MAX + 1,
    )
    store(log, data)
    assert search(log, 250) == (2, 300)


def test_neither_a_search_nor_a_down_conversion_decodes_headers(log):
    headers = (("", None),) * 200_000  # 400 kB, and 13 MB when decoded
    records = [Record(0, 200, None, b"c", headers), Record(1, 300, None, b"d")]
    data = build_batch(records, base_offset=0, codec=GZIP)
    store(log, data)
    with tracing():
        assert search(log, 250) == (3, 300)
        converted = down_convert(data, 1, 0, DECOMPRESSED_BATCH_BYTES_MAX)
        _, peak = tracemalloc.get_traced_memory()
    assert converted == build_message_set(records, 1, codec=GZIP)
    assert peak < 4 * MIB
