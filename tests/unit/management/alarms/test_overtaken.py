"""The alarm for an overtaken group needs lost records, and survives missed readings."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from kavka.client.admin.groups import GroupLag, PartitionLag
from kavka.client.admin.statistics import Reading
from kavka.management.alarms import console_problems, overtaken
from kavka.management.alarms.facts import as_baseline
from kavka.protocol.topics import TopicPartition
from kavka.runtime.standing_problems import Kind
from tests.support.monitoring_samples import broker

TP = TopicPartition("a.b", 0)


def reading(offset=20, start=10, *, leader=1, missed=-1, failed=0, **fields) -> Reading:
    """Return a reading of group ``g``. Broker 2 is down unless it leads, and None means unknown."""
    brokers = {1: broker(), 2: None}
    brokers[1].partitions.clear()
    if leader is not None:
        brokers[leader] = broker()
        partition = brokers[leader].partitions[TP]
        partition.leader_id = leader
        partition.log_start_offset = start
        partition.missed_offset = missed
        partition.failed_fetches = failed
    groups = {} if offset is None else {"g": {TP: offset}}
    return Reading(0.0, 1, brokers, {"__transaction_state": None}, groups, **fields)


@pytest.fixture
def alarms(monkeypatch):
    """A function that takes a reading per minute, and returns the minutes that find the group."""

    def search(*readings: Reading, timeouts=(), next_commit=None) -> list[int]:
        async def lag(cluster, names):
            if minute in timeouts:
                raise TimeoutError
            member = SimpleNamespace(assigned_partitions=lambda: [TP])
            offsets = {name: next_commit or now.groups[name][TP] for name in names}
            group = SimpleNamespace(members=[member])
            return {
                name: GroupLag(group, [PartitionLag(*TP, offset, None, None, None)])
                for name, offset in offsets.items()
            }

        monkeypatch.setattr(overtaken, "lag", lag)
        clock = SimpleNamespace(monotonic=lambda: 3_600 * minute)  # earlier findings have expired
        monkeypatch.setattr(console_problems, "time", clock)
        problems = console_problems.ConsoleProblems(SimpleNamespace(cluster=nullcontext))
        found, before = [], None
        for minute, each in enumerate(readings):
            now = each._replace(at=60.0 * minute)
            asyncio.run(problems.search(before, now, {}))
            before = as_baseline(now, before)
            if "group g: a.b-0" in problems.current().get(Kind.GROUP_OVERTAKEN, ()):
                found.append(minute)
        return found

    return search


@pytest.mark.parametrize(
    ("commits", "start", "missed", "is_overtaken"),
    [
        pytest.param((20, 20), 50, -1, True, id="stuck"),
        pytest.param((None, 20), 50, -1, True, id="new and stuck"),
        pytest.param((20, 110), 50, 30, True, id="reset"),
        pytest.param((20, 60), 50, 0, False, id="purged behind it, and a stranger seeks to 0"),
        pytest.param((49, 49), 50, -1, False, id="before the last marker"),
        pytest.param((100, 100), 110, -1, False, id="before an aborted tail"),
        pytest.param((5, 5), 10, -1, False, id="long ago"),
    ],
)
def test_a_group_is_overtaken_only_if_it_lost_records(
    alarms, commits, start, missed, is_overtaken
) -> None:
    found = alarms(reading(commits[0]), reading(commits[1], start, missed=missed, failed=1))
    assert bool(found) == is_overtaken


@pytest.mark.parametrize(
    "unknown",
    [reading(leader=None, registered={1, 2}), reading(None, 50, has_all_groups=False)],
    ids=["leader", "group"],
)
@pytest.mark.parametrize("has_all_groups", [True, False])
def test_a_missed_reading_does_not_hide_the_group(alarms, unknown, has_all_groups) -> None:
    passed = reading(start=50, has_all_groups=has_all_groups)
    assert alarms(reading(), unknown, passed, passed) == [2]


def test_a_failed_search_does_not_hide_the_group(alarms) -> None:
    assert alarms(reading(), *[reading(start=50)] * 3, timeouts=[1]) == [2]


@pytest.mark.parametrize(
    "meanwhile",
    [[reading(100, has_all_groups=False)] * 3, [reading(None, has_all_groups=False)] * 7],
    ids=["another group is unknown", "the group is long unknown"],
)
def test_old_offsets_do_not_blame_the_group_for_a_strangers_fetch(alarms, meanwhile) -> None:
    assert not alarms(reading(20), *meanwhile, reading(110, 50, missed=30, failed=1))


def test_a_dead_leaders_counters_do_not_repeat_the_alarm(alarms) -> None:
    calm, passed = (reading(start=each, has_all_groups=False) for each in (10, 50))
    assert alarms(reading(leader=2), calm, *[passed] * 10) == [2]


def test_a_dead_leaders_counters_do_not_hide_a_failed_fetch(alarms) -> None:
    calm = reading(has_all_groups=False)
    missed = reading(110, 50, missed=20, failed=1, has_all_groups=False)
    assert alarms(reading(leader=2, failed=5), calm, missed) == [2]


def test_a_dead_leaders_start_does_not_count_against_a_new_group(alarms) -> None:
    assert not alarms(reading(None, leader=2), reading(None, 50), reading(20, 50))


def test_a_long_absence_of_the_leader_does_not_hide_the_group(alarms) -> None:
    away = reading(leader=None)
    assert alarms(reading(leader=2), *[away] * 10, reading(20, 50, leader=2)) == [11]


def test_a_deleted_groups_offset_does_not_count_against_its_namesake(alarms) -> None:
    deleted = reading(None), reading(None, 50)
    assert not alarms(reading(20), *deleted, reading(110, 50, missed=30, failed=1))


def test_old_offsets_also_expire_while_searches_fail(alarms) -> None:
    def beside_a_stuck_group(each: Reading) -> Reading:
        return each._replace(groups={**each.groups, "stuck": {TP: 0}})

    healthy = [reading(20), *[reading(100, 50)] * 10, reading(110, 50, missed=30, failed=1)]
    assert not alarms(*map(beside_a_stuck_group, healthy), timeouts=range(1, 11))


def test_a_commit_and_a_purge_within_a_reading_are_no_loss(alarms) -> None:
    assert not alarms(reading(20), reading(40, 50), next_commit=50)


@pytest.mark.parametrize(
    ("readers", "minutes"),
    [pytest.param(1, [1, 2, 3], id="stuck"), pytest.param(2, [1], id="offsets stored elsewhere")],
)
def test_a_group_that_reads_without_commits_is_named_only_once(alarms, readers, minutes) -> None:
    readings = [reading(20, start) for start in (10, 30, 50, 70)]
    for minute, each in enumerate(readings):
        each.groups["healthy"] = {TP: 100 + minute}
        each.brokers[1].partitions[TP].bytes_in = 1000 * minute
        each.brokers[1].partitions[TP].bytes_out = 1000 * minute * readers
    assert alarms(*readings) == minutes


@pytest.mark.parametrize(("served", "minutes"), [(0, [1, 2, 3]), (1000, [1])])
def test_a_quiet_partition_is_judged_by_its_last_traffic(alarms, served, minutes) -> None:
    readings = [reading(20, start) for start in (10, 30, 50, 70)]
    for each in readings[1:]:
        each.brokers[1].partitions[TP].bytes_in += 1000
        each.brokers[1].partitions[TP].bytes_out += served
    assert alarms(*readings) == minutes


def test_a_stuck_share_group_is_named(alarms) -> None:
    assert alarms(*(reading(20, start, share_lags={"g": {}}) for start in (10, 50))) == [1]
