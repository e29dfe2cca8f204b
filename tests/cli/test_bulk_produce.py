"""A bulk load of ``kavka produce`` uses all partitions, and keeps its guarantees."""

import json
from collections import Counter

import pytest

from kavka.testing import KavkaCluster
from tests.support.cli import kavka, on_fixture

LONG = pytest.mark.long
LINES = [f"{number:0499}" for number in range(10_000)]


def text(lines):
    return "".join(f"{line}\n" for line in lines)


def places(done):
    return [json.loads(line) for line in done.stdout.splitlines()]


@pytest.mark.parametrize("options", ["", pytest.param("--batch-size 900000", marks=LONG)])
def test_records_without_keys_reach_all_partitions(broker, topic, options):
    kavka(broker, f"topics create {topic} -p 12").check_returncode()
    written = places(kavka(broker, f"produce {topic} --json {options}", stdin=text(LINES)))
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
    done = kavka(broker, f"produce {topic} --json {options}", stdin=text(lines))
    assert done.returncode == 1
    assert [each["line"] for each in places(done)] == list(range(1, 2_701))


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
        command = f"produce t --reader-property parse.key={bool(key_count)}"
        on_fixture(k, command, stdin=text(lines)).check_returncode()
        for each in faults:
            each.assert_fired()
        records = sorted(k.records("t"), key=lambda each: (each.partition, each.offset))
    assert sorted(each.value.decode() for each in records) == LINES
    assert records == sorted(records, key=lambda each: (each.partition, each.value))
