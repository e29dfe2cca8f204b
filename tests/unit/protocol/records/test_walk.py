"""Both forms of the walk give a plain reader's verdicts, and the compiled one leaks nothing.

These tests share one file, so that only one process compiles.
"""

import gc
import os
import sys
import threading
from importlib.util import find_spec

import pytest

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.budget import UNLIMITED, Budget, OverBudget
from kavka.protocol.records.compiled_walk import SHORT_BYTES_MAX
from kavka.protocol.records.walker import Walker
from tests.unit.protocol.records import walk_fuzzer

pytestmark = pytest.mark.skipif(
    find_spec("numba") is None and not os.environ.get("CI"), reason="numba is not installed"
)

EMPTY_RECORD = bytes.fromhex("0c 00 00 00 01 01 00")
MALFORMED = {
    "a record is truncated": "02 00",
    "a record does not fit into its batch": "7e 00",
    "a varint is too long": "0c 00 00 ff ff ff ff ff",
    "a key has a negative size": "0c 00 00 00 03 01 00",
    "a value has a negative size": "0c 00 00 00 01 03 00",
    "a record has an invalid header count": "0c 00 00 00 01 01 02",
    "a header has no key": "10 00 00 00 01 01 02 01 01",
    "a header value has a negative size": "10 00 00 00 01 01 02 00 03",
    "a record's length does not match its fields": "0e 00 00 00 01 01 00 00",
    "bytes are left after a batch's last record": "0c 00 00 00 01 01 00 00",
}


@pytest.fixture(scope="module")
def forms(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NUMBA_BOUNDSCHECK", "0")  # which must have no effect
        yield walk_fuzzer.both_forms(tmp_path_factory.mktemp("cache"))


@pytest.fixture(params=["interpreted", "compiled"])
def walker(forms, request):
    walker = Walker()
    walker.form = forms[request.param]
    return walker


def test_generated_batches_get_the_verdicts_of_a_plain_reader(forms):
    covered = walk_fuzzer.fuzz(forms, 1, seconds=600, cases=2000)
    fast_paths = {f"fast path, codec {codec}" for codec in range(5)}
    others = {"stored", "renumbered", "CORRUPT_MESSAGE", "INVALID_TIMESTAMP"}
    assert set(covered) >= {*MALFORMED, *fast_paths, *others}


@pytest.mark.long
def test_a_minute_of_fuzzing_finds_no_difference(forms):
    walk_fuzzer.fuzz(forms, 1_000_000, seconds=60)


@pytest.mark.parametrize("before", [0, SHORT_BYTES_MAX // 7 + 1], ids=["short", "long"])
@pytest.mark.parametrize("message", MALFORMED)
def test_no_error_keeps_a_reference_to_the_payload(walker, message, before):
    content = EMPTY_RECORD * before + bytes.fromhex(MALFORMED[message])
    buffer = bytearray(content)
    for payload in (content, memoryview(buffer)):
        references = sys.getrefcount(payload)
        try:
            walker.scan(payload, before + 1, UNLIMITED)
        except KafkaError as error:
            found = error.message
        assert found == message
        assert sys.getrefcount(payload) == references
    payload.release()
    buffer.clear()  # fails if any view is left


@pytest.mark.parametrize("count", [1, SHORT_BYTES_MAX // 7 + 1], ids=["short", "long"])
def test_a_walk_stays_within_its_view(walker, count):
    buffer = memoryview(bytearray(b"\xff" + EMPTY_RECORD * count))
    gc.collect()  # the compiled code must outlive numba's dispatcher
    for view in (buffer, buffer.toreadonly()):
        assert walker.scan(view[1:], count, UNLIMITED)[:2] == (0, 0)
        with pytest.raises(KafkaError, match="truncated"):
            walker.scan(view[1 : -len(EMPTY_RECORD)], count, UNLIMITED)


def test_the_walk_stops_at_the_budget_for_headers(walker):
    record = bytes.fromhex("14 00 00 00 01 01 04 00 00 00 00")
    payload = record * 10 + b"malformed"
    with pytest.raises(OverBudget):
        walker.scan(payload, 11, Budget(19 * walker.form.header_cost))
    with pytest.raises(KafkaError):
        walker.scan(payload, 11, Budget(20 * walker.form.header_cost))


def test_a_long_compiled_walk_lets_other_threads_run(forms):
    payload = EMPTY_RECORD * 1_000_000
    walks = []

    def walk_often():
        for _ in range(100):
            walks.append(forms["compiled"].walk_long(payload, 1_000_000, 0))

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1000)  # the thread keeps the GIL unless it releases it
    try:
        thread = threading.Thread(target=walk_often)
        thread.start()
        seen = len(walks)
        thread.join()
    finally:
        sys.setswitchinterval(interval)
    assert seen < len(walks) == 100
