"""A bulk load of ``kavka produce`` uses all partitions, and keeps its guarantees."""

import json
import random
from collections import Counter
from itertools import pairwise

import pytest

from kavka.testing import Kavka, KavkaCluster
from tests.support.cli import kavka, on_fixture
from tests.support.scale import others_long

LONG = pytest.mark.long
LINES = [f"{number:0499}" for number in range(10_000)]


def text(lines):
    return "".join(f"{line}\n" for line in lines)


def places(done):
    return [json.loads(line) for line in done.stdout.splitlines()]


def assert_stored_once_and_in_order(k):
    records = sorted(k.records("t"), key=lambda each: (each.partition, each.offset))
    stored = [(each.partition, int(each.value)) for each in records]
    # Counting spares pytest a diff of long lists, which takes minutes.
    assert len(stored) == len({number for _, number in stored}) == len(LINES)
    assert sum(earlier > later for earlier, later in pairwise(stored)) == 0


@pytest.mark.parametrize("options", ["", pytest.param("--batch-size 900000", marks=LONG)])
def test_records_without_keys_reach_all_partitions(broker, topic, options):
    kavka(broker, f"topics create {topic} -p 12").check_returncode()
    written = places(
        kavka(broker, f"produce {topic} --parallel --json {options}", stdin=text(LINES))
    )
    counts = Counter()
    for each in written:
        assert each["offset"] == counts[each["partition"]]
        counts[each["partition"]] += 1
    assert counts.total() == len(LINES)
    assert len(counts) == 12
    assert max(counts.values()) < 2 * len(LINES) / 12, counts


@pytest.mark.parametrize(
    ("limit", "options"),
    [
        (600_000, "--batch-size 900000"),
        pytest.param(20_000, "", marks=LONG),
        pytest.param(20_000, "--batch-size 900000", marks=LONG),
    ],
)
def test_nothing_is_written_after_a_record_that_is_too_large(broker, topic, limit, options):
    create = f"topics create {topic} -p 12 --config max.message.bytes={limit}"
    kavka(broker, create).check_returncode()
    lines = [*LINES[:2_700], "x" * limit, *LINES[2_700:]]
    done = kavka(broker, f"produce {topic} --parallel --json {options}", stdin=text(lines))
    assert done.returncode == 1
    assert [each["line"] for each in places(done)] == list(range(1, 2_701))


def test_compressed_batches_do_not_vouch_for_a_record_that_is_too_large(broker, topic):
    create = f"topics create {topic} -p 12 --config max.message.bytes=20000"
    kavka(broker, create).check_returncode()
    incompressible = random.Random(0).randbytes(25_000).hex()
    lines = [*LINES[:2_700], incompressible, *LINES[2_700:]]
    done = kavka(
        broker, f"produce {topic} --parallel --json --compression-codec gzip", stdin=text(lines)
    )
    assert done.returncode == 1
    assert [each["line"] for each in places(done)] == list(range(1, 2_701))


def test_a_failed_load_can_be_resumed_after_the_earlier_messages():
    with Kavka() as k:
        k.create_topic("t", partitions=6)
        k.faults.on("Produce", topic="t", partition=0).error("INVALID_RECORD").on_call(1)
        lines = [f"{number}\t{number}" for number in range(100)]
        done = on_fixture(k, "produce t --reader-property parse.key=true", stdin=text(lines))
        stored = {int(each.value) for each in k.records("t")}
    first_missing = min(set(range(100)) - stored)
    assert f"({first_missing} earlier messages were sent)" in done.stderr
    assert f"So were {len(stored) - first_missing} later messages" in done.stderr


def test_by_default_no_line_without_a_key_is_written_after_a_failed_one():
    with Kavka() as k:
        k.create_topic("t", partitions=3)
        k.faults.on("Produce", topic="t", partition=0).error("INVALID_RECORD").on_call(2)
        done = on_fixture(k, "produce t", stdin=text(LINES))
        stored = {int(each.value) for each in k.records("t")}
    assert done.returncode == 1
    assert max(stored) == len(stored) - 1
    assert f"({len(stored)} earlier messages were sent)" in done.stderr


@pytest.mark.parametrize("option", ["--sync", "--partition 0"])
def test_parallel_refuses_an_option_that_would_undo_it(broker, topic, option):
    done = kavka(broker, f"produce {topic} --parallel {option}", stdin="line\n")
    assert done.returncode == 2
    assert "--parallel" in done.stderr


@pytest.mark.parametrize(
    "error", others_long("UNKNOWN_PRODUCER_ID", "OUT_OF_ORDER_SEQUENCE_NUMBER")
)
def test_a_rebuilt_batch_stays_in_its_partition(error):
    with Kavka() as k:
        k.create_topic("t", partitions=3)
        faults = [
            k.faults.on("Produce", topic="t", partition=partition).error(error).on_call(call)
            for partition, call in [(0, 2), (1, 3), (2, 4)]
        ]
        on_fixture(
            k, "produce t --parallel --batch-size 400000", stdin=text(LINES)
        ).check_returncode()
        for each in faults:
            each.assert_fired()
        assert_stored_once_and_in_order(k)


@LONG
@pytest.mark.parametrize("key_count", [0, 1, 1_000])
def test_a_load_is_written_once_and_in_order_despite_faults(key_count):
    lines = [f"{int(line) % key_count}\t{line}" for line in LINES] if key_count else LINES
    with KavkaCluster(3) as k:
        k.create_topic("t", partitions=6)
        faults = [
            k.faults.on("Produce", topic="t").disconnect(after=True).on_call(4),
            k.faults.on("Produce", topic="t").error("NOT_LEADER_OR_FOLLOWER").on_call(6),
        ]
        command = f"produce t --parallel --reader-property parse.key={bool(key_count)}"
        on_fixture(k, command, stdin=text(lines)).check_returncode()
        for each in faults:
            each.assert_fired()
        assert_stored_once_and_in_order(k)
