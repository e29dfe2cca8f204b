"""The disk space of reassignments, and their waves."""

import random

import pytest

from kavka.placement.disk_layout import ReplicaMove
from kavka.placement.move_planner import FIRST_WAVE, forecast
from kavka.protocol.messages.k30007_describe_health import (
    CapacityReport,
    DirectoryCapacity,
    DiskUsage,
    ReplicaSize,
)
from kavka.protocol.topics import TopicPartition

GB = 10**9


def usage(used, at_threshold=False):
    return DiskUsage(used=used * GB, total=100 * GB, limit=95 * GB, lives_at_threshold=at_threshold)


def directory(volume, used, moves=(), removable=0, at_threshold=False):
    """Return a directory on a volume of 100 GB that holds the partitions of ``moves``."""
    replicas = [
        ReplicaSize(topic="t", partition=each.tp.partition, size=each.size, allocated=each.size)
        for each in moves
    ]
    return DirectoryCapacity(
        path=f"/{volume}",
        volume=volume,
        usage=usage(used, at_threshold),
        removable=removable * GB,
        replicas=replicas,
    )


def broker(*arguments, **options):
    return CapacityReport(directories=[directory(*arguments, **options)])


def move(index, size, before, after, directories=None):
    return ReplicaMove(TopicPartition("t", index), size * GB, before, after, directories or {})


def figures(found):
    return [tuple(round(size / GB) for size in (d.now, d.peak, d.after)) for d in found.disks]


def test_moves_within_a_shared_volume_fit_only_in_waves():
    moves = [move(index, 5, [1], [101]) for index in range(8)]
    reports = {1: broker("a", 70, moves), 101: broker("a", 70)}
    found = forecast(reports, moves)
    assert figures(found) == [(70, 80, 70)] and len(found.waves) == 4 and not found.overfilled
    at_once = forecast(reports, moves, in_waves=False)
    assert figures(at_once) == [(70, 110, 70)] and at_once.overfilled


def test_a_large_partition_moves_alone():
    moves = [move(index, 20, [1], [101]) for index in range(2)]
    found = forecast({1: broker("a", 70, moves), 101: broker("a", 70)}, moves)
    assert figures(found) == [(70, 90, 70)] and not found.overfilled


def test_a_full_disk_is_relieved_before_it_gains_data():
    arriving, leaving = move(0, 2, [2], [1]), move(1, 30, [1], [2])
    reports = {1: broker("a", 97, [leaving]), 2: broker("b", 50, [arriving])}
    found = forecast(reports, [arriving, leaving])
    assert found.waves == [[leaving.tp], [arriving.tp]] and not found.overfilled
    assert forecast(reports, [arriving]).overfilled
    assert not forecast(reports, [move(2, 0, [2], [1])]).overfilled


def test_a_budget_counts_beside_the_volume():
    target = broker("b", 10)
    target.budget = usage(90)
    (disk,) = forecast({2: target}, [move(0, 10, [1], [1, 2])]).overfilled
    assert (disk.name, disk.excess) == ("capacity.budget.bytes", 5 * GB)


def test_running_moves_take_space_but_can_be_repeated_or_reverted():
    running = [move(0, 50, [1], [2])]
    reports = {2: broker("b", 60, [move(0, 10, [], [])])}
    assert forecast(reports, [move(1, 1, [1], [2])], running).overfilled
    for target in ([1], [2]):
        assert not forecast(reports, [move(0, 50, [1, 2], target)], running).overfilled


def test_deleted_replicas_are_removed_early_only_if_their_space_is_needed():
    moves = [move(0, 10, [1], [2])]
    tight = forecast({2: broker("b", 90, removable=20)}, moves)
    assert not tight.overfilled and tight.brokers_to_clean == {2}
    assert not forecast({2: broker("b", 30, removable=20)}, moves).brokers_to_clean


def test_a_disk_that_lives_at_its_threshold_is_trimmed_and_an_unknown_one_is_named():
    reports = {2: broker("b", 90, [move(9, 90, [], [])], at_threshold=True)}
    found = forecast(reports, [move(0, 20, [1], [2, 3])])
    assert not found.overfilled and found.disks[0].trimmed == 19 * GB and found.unknown == [3]


def test_each_log_directory_is_judged_by_itself():
    held = move(0, 10, [1], [1], {1: "/b"})
    reports = {1: CapacityReport(directories=[directory("a", 10, [held]), directory("b", 90)])}
    assert forecast(reports, [held]).overfilled
    new = move(1, 10, [2], [1])
    found = forecast(reports, [new])
    assert found.directories == {(1, new.tp): "/a"} and not found.overfilled
    assert forecast(reports, [move(1, 10, [2], [1], {1: "/b"})]).overfilled
    assert not forecast({1: broker("a", 10)}, [new]).directories


def test_no_wave_of_an_accepted_plan_passes_a_threshold():
    accepted = 0
    for rng in map(random.Random, range(100)):
        moves = [
            move(n, rng.randint(0, 14), *([b] for b in rng.sample(range(4), 2))) for n in range(35)
        ]
        held = {n: [each for each in moves if n in each.before] for n in range(4)}
        used = {n: sum(each.size for each in held[n]) for n in held}
        found = forecast({n: broker(str(n), used[n] // GB, held[n]) for n in held}, moves)
        assert sorted(tp for wave in found.waves for tp in wave) == [each.tp for each in moves]
        if found.overfilled:
            continue
        accepted += 1
        for wave in found.waves:
            started = [each for each in moves if each.tp in wave and each.size]
            for each in started:
                used[each.after[0]] += each.size
                assert used[each.after[0]] <= 95 * GB
            for each in started:
                used[each.before[0]] -= each.size
    assert 50 < accepted < 100


def test_directories_of_one_device_share_it_unless_their_quotas_differ():
    reports = {node: broker("a", 30) for node in (1, 2, 3)}
    reports[2].directories[0].usage.total -= 512  # measured a moment later, on ZFS
    reports[3].directories[0].usage.total *= 2
    assert [each.brokers for each in forecast(reports, []).disks] == [[1, 2], [3]]


def test_small_partitions_are_divided_among_disks_with_similar_room():
    reports = {1: CapacityReport(directories=[directory("a", 10), directory("b", 15)])}
    found = forecast(reports, [move(n, 0, [2], [1])._replace(size=1000) for n in range(10)])
    assert sorted(found.directories.values()) == ["/a"] * 5 + ["/b"] * 5


def test_cloned_machines_do_not_share_a_volume():
    reports = {n: broker("a", used, [move(n, used, [], [])]) for n, used in ((1, 90), (2, 20))}
    assert not forecast(reports, [move(3, 50, [3], [2])]).overfilled
    reports[1] = broker("a", 90)  # measured just before files were removed
    assert len(forecast(reports, []).disks) == 1


@pytest.mark.parametrize(
    ("on_source", "on_replica", "on_target", "after"),
    [
        (True, True, True, 15),
        (False, True, False, 15),
        (False, False, True, 15),
        (True, False, True, 13),
    ],
)
def test_preallocated_segments_count(on_source, on_replica, on_target, after):
    moved = move(0, 3, [1], [2])
    reports = {1: broker("a", 10, [moved]), 2: broker("b", 10)}
    (replica,) = reports[1].directories[0].replicas
    replica.segment_bytes = 2 * GB
    replica.preallocates = on_replica
    reports[1].preallocates = on_source
    reports[2].preallocates = on_target
    assert figures(forecast(reports, [moved]))[1] == (10, after, after)


def test_a_trimmed_disk_takes_only_what_fits_beside_the_records_that_stay():
    reports = {2: broker("b", 90, [move(8, 50, [], []), move(9, 40, [], [])], at_threshold=True)}
    reports[2].directories[0].replicas[0].is_kept = True
    assert not forecast(reports, [move(n, 11, [1], [2]) for n in range(4)]).overfilled
    assert forecast(reports, [move(n, 12, [1], [2]) for n in range(4)]).overfilled


@pytest.mark.parametrize("was_at_threshold", [False, True])
def test_only_the_first_wave_decides_which_disks_may_be_trimmed(was_at_threshold):
    moves = [move(0, 10, [1], [2])]
    held = [move(9, 80, [], [])]
    first = forecast({2: broker("b", 80, held, at_threshold=was_at_threshold)}, moves)
    reports = {2: broker("b", 90, held, at_threshold=not was_at_threshold)}
    later = forecast(reports, moves, earlier=first.schedule(FIRST_WAVE))
    assert bool(later.overfilled) != was_at_threshold


def test_disks_do_not_await_each_others_departures_while_another_has_room():
    moves = [move(0, 50, [1], [2]), move(1, 50, [2], [1])]
    reports = {
        1: CapacityReport(directories=[directory("a", 50, moves[:1]), directory("b", 40)]),
        2: broker("c", 50, moves[1:]),
    }
    found = forecast(reports, moves)
    assert found.directories == {(1, moves[1].tp): "/b"} and not found.overfilled
