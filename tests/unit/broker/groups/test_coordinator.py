"""The group coordinator: partition ownership, persistence, loading and timers."""

import asyncio
import logging

import pytest

from kavka.broker.coordination.ownership import partition_for, string_hash
from kavka.broker.groups import records
from kavka.broker.groups.model import GroupState, LeavingMember
from kavka.broker.groups.settings import GroupSettings
from kavka.broker.handlers.k16_list_groups import listing_filter
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.harness import AT_ONCE, T0, Harness, MemoryLog


@pytest.mark.parametrize(
    ("key", "value", "partition"),
    [
        ("", 0, 0),
        ("a", 97, 47),
        ("test-group", 627841412, 12),
        ("console-consumer-12345", 158455506, 6),
        ("my-txn", -1061187895, 45),
        ("группа", 1749938458, 8),
        ("polygenelubricants", -2147483648, 0),
    ],
)
def test_group_id_maps_to_the_same_partition_as_in_kafka(
    key: str, value: int, partition: int
) -> None:
    assert string_hash(key) == value
    assert partition_for(key, 50) == partition


def test_hash_counts_utf16_units() -> None:
    # One code point, two units: 31 * 0xD83D + 0xDE00.
    assert string_hash("\N{GRINNING FACE}") == 31 * 0xD83D + 0xDE00


# -- group.max.count --------------------------------------------------------------------------


def test_group_max_count_is_enforced(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness(GroupSettings(initial_rebalance_delay_ms=0, max_count=1))
    harness.join("one")
    assert harness.join("two").joined.error is ErrorCode.POLICY_VIOLATION
    assert harness.commit(1, group="two") is ErrorCode.POLICY_VIOLATION
    assert "limit reached group.max.count=1 group=two" in caplog.text
    assert harness.commit(1, group="one") is ErrorCode.UNKNOWN_MEMBER_ID  # group "one" still exists


# -- ownership and validation -----------------------------------------------------------------


def test_requests_for_groups_of_other_brokers_get_not_coordinator() -> None:
    harness = Harness(partitions=2)
    elsewhere = harness.groups.registry.partition_of("g")
    harness.groups.on_resigned(elsewhere)
    assert harness.join().joined.error is ErrorCode.NOT_COORDINATOR
    assert harness.sync("m", 1).synced.error is ErrorCode.NOT_COORDINATOR
    assert harness.groups.heartbeat("g", "m", None, 1) is ErrorCode.NOT_COORDINATOR
    assert harness.leave("g", [LeavingMember("m")]) == (ErrorCode.NOT_COORDINATOR, [])
    assert harness.commit(1) is ErrorCode.NOT_COORDINATOR
    assert harness.fetch() is ErrorCode.NOT_COORDINATOR
    assert harness.groups.describe("g")[0] is ErrorCode.NOT_COORDINATOR
    assert harness.delete_groups("g") == {"g": ErrorCode.NOT_COORDINATOR}
    assert harness.delete_offsets("g", T0) == (ErrorCode.NOT_COORDINATOR, {})


def test_empty_group_id_is_valid_only_for_offsets() -> None:
    harness = Harness()
    assert harness.join("").joined.error is ErrorCode.INVALID_GROUP_ID
    assert harness.sync("m", 1, "").synced.error is ErrorCode.INVALID_GROUP_ID
    assert harness.groups.heartbeat("", "m", None, 1) is ErrorCode.INVALID_GROUP_ID
    assert harness.leave("", [LeavingMember("m")])[0] is ErrorCode.INVALID_GROUP_ID
    assert harness.commit(7, group="") is ErrorCode.NONE
    assert harness.fetch("") == 7
    assert harness.groups.describe("")[1].state == "Empty"
    assert harness.delete_offsets("", T0)[0] is ErrorCode.INVALID_GROUP_ID
    assert harness.delete_groups("") == {"": ErrorCode.NONE}


def test_strings_too_long_for_a_record_are_rejected() -> None:
    harness = Harness()
    assert harness.join("g" * 8_001).joined.error is ErrorCode.INVALID_GROUP_ID
    assert harness.join(client_id="c" * 8_001).joined.error is ErrorCode.INVALID_REQUEST
    assert harness.join(client_id="я" * 8_000).joined.error is ErrorCode.NONE
    member_id = harness.join("h" * 8_000).joined.member_id
    assert harness.sync(member_id, 1, "h" * 8_000).synced.error is ErrorCode.NONE


def test_session_timeouts_have_bounds() -> None:
    harness = Harness()
    assert harness.join(session_ms=5_999).joined.error is ErrorCode.INVALID_SESSION_TIMEOUT
    assert harness.join(session_ms=1_800_001).joined.error is ErrorCode.INVALID_SESSION_TIMEOUT
    assert harness.join(session_ms=6_000).joined.error is ErrorCode.NONE
    assert harness.join("h", session_ms=1_800_000).joined.error is ErrorCode.NONE


def test_unknown_group_has_no_members_and_is_described_as_dead() -> None:
    harness = Harness()
    assert harness.join(member_id="m").joined.error is ErrorCode.UNKNOWN_MEMBER_ID
    assert harness.sync("m", 1).synced.error is ErrorCode.UNKNOWN_MEMBER_ID
    assert harness.groups.heartbeat("g", "m", None, 1) is ErrorCode.UNKNOWN_MEMBER_ID
    assert harness.leave("g", [LeavingMember("m"), LeavingMember("n")]) == (
        ErrorCode.NONE,
        [ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.UNKNOWN_MEMBER_ID],
    )
    assert harness.groups.describe("g") == (ErrorCode.NONE, ("Dead", "", "", ()))
    error, listed = harness.groups.list_groups()
    assert (error, [*listed]) == (ErrorCode.NONE, [])


def test_rejected_join_leaves_no_group_behind() -> None:
    harness = Harness()
    rejected = harness.join(protocol_type="").joined.error
    assert rejected is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert list(harness.groups.registry) == []


def test_stopped_coordinator_rejects_requests() -> None:
    harness = Harness()
    harness.join()
    waits = harness.join()
    harness.groups.stop()
    assert waits.joined.error is ErrorCode.NOT_COORDINATOR
    assert harness.join().joined.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert harness.groups.list_groups()[0] is ErrorCode.COORDINATOR_NOT_AVAILABLE
    harness.timers.advance(10_000)


# -- storing ----------------------------------------------------------------------------------


def test_generation_takes_effect_once_it_is_replicated() -> None:
    harness = Harness()
    member_id = harness.join().joined.member_id
    harness.log.replicates = False
    response = harness.sync(member_id, 1, assignments={member_id: b"x"})
    assert response.result is None
    harness.log.replicate()
    assert response.synced.assignment == b"x"


@pytest.mark.parametrize(
    ("failure", "expected"),
    [
        (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.UNKNOWN_SERVER_ERROR),
        (ErrorCode.RECORD_LIST_TOO_LARGE, ErrorCode.UNKNOWN_SERVER_ERROR),
        (ErrorCode.CORRUPT_MESSAGE, ErrorCode.CORRUPT_MESSAGE),
    ],
)
def test_write_errors_are_translated_for_members(failure: ErrorCode, expected: ErrorCode) -> None:
    harness = Harness()
    member_id = harness.join().joined.member_id
    harness.log.append_error = failure
    assert harness.sync(member_id, 1).synced.error is expected
    harness.log.append_error = None
    assert harness.join(member_id=member_id).joined.generation == 2

    late = Harness()
    member_id = late.join().joined.member_id
    late.log.replicates = False
    response = late.sync(member_id, 1)
    late.log.replicate(failure)
    assert response.synced.error is expected


def test_timer_expires_a_session() -> None:
    harness = Harness()
    member_id = harness.stable()
    for _ in range(5):
        harness.timers.advance(9)
        assert harness.groups.heartbeat("g", member_id, None, 1) is ErrorCode.NONE
    harness.timers.advance(9.9)
    assert harness.groups.describe("g")[1].state == "Stable"
    harness.timers.advance(0.2)
    assert harness.groups.describe("g")[1].state == "Empty"
    (_, stored) = harness.log.records(0)
    assert stored.value is not None
    image = records.read_group(stored.value)
    assert (image.generation, image.members, image.protocol) == (2, (), None)


def test_deadlines_of_many_groups_share_one_timer() -> None:
    harness = Harness()
    sessions = {f"g{n}": 6_000 + 1_000 * (n * 7 % 20) for n in range(20)}
    for group, session_ms in sessions.items():
        member_id = harness.join(group, session_ms=session_ms).joined.member_id
        harness.sync(member_id, 1, group)
    for second in range(30):
        states = {g: harness.groups.describe(g)[1].state for g in sessions}
        assert states == {
            group: "Stable" if second < session_ms / 1000 else "Empty"
            for group, session_ms in sessions.items()
        }
        harness.timers.advance(1)


# -- loading ----------------------------------------------------------------------------------


def test_groups_and_offsets_are_restored_after_a_restart() -> None:
    harness = Harness()
    member_id = harness.stable()
    assert harness.commit(42, member_id=member_id, generation=1) is ErrorCode.NONE
    assert harness.commit(7, group="simple") is ErrorCode.NONE
    again = Harness(log=harness.log)
    assert again.fetch() == 42
    assert again.fetch("simple") == 7
    assert again.groups.heartbeat("g", member_id, None, 1) is ErrorCode.NONE
    assert again.groups.describe("g")[1] == harness.groups.describe("g")[1]
    assert [*again.groups.list_groups()[1]] == [
        ("g", "consumer", "Stable", "classic"),
        ("simple", "", "Empty", "classic"),
    ]
    again.timers.advance(11)
    assert again.groups.describe("g")[1].state == "Empty"


def test_requests_during_loading_get_load_in_progress() -> None:
    harness = Harness()
    harness.stable()
    harness.log.batches_a_read = 1
    harness.commit(1, group="other")
    harness.in_thread = True
    harness.reload()
    assert harness.join().joined.error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert harness.sync("m", 1).synced.error is ErrorCode.REBALANCE_IN_PROGRESS
    assert harness.groups.heartbeat("g", "unknown", None, 9) is ErrorCode.NONE
    assert harness.commit(1) is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert harness.fetch() is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert harness.groups.describe("g")[0] is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    error, listed = harness.groups.list_groups()
    assert (error, [*listed]) == (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, [])
    harness.run_threads()
    assert harness.fetch() is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    harness.run_threads()
    assert harness.fetch("other") == 1
    assert harness.groups.list_groups()[0] is ErrorCode.NONE


def test_leadership_lost_while_loading() -> None:
    harness = Harness()
    harness.commit(1)
    harness.in_thread = True
    harness.reload()
    harness.groups.on_resigned(0)
    harness.run_threads()
    assert harness.fetch() is ErrorCode.NOT_COORDINATOR
    harness.groups.on_elected(0, 3)
    harness.run_threads()
    assert harness.fetch() == 1


def test_elected_again_without_having_resigned_keeps_the_groups() -> None:
    harness = Harness()
    member_id = harness.stable()
    waits = harness.join()
    harness.groups.on_elected(0, 5)
    assert waits.result is None
    assert harness.groups.heartbeat("g", member_id, None, 1) is ErrorCode.REBALANCE_IN_PROGRESS


def test_resigning_fails_waiting_requests_and_cancels_timers() -> None:
    harness = Harness()
    harness.stable()
    joins = harness.join()
    harness.groups.on_resigned(0)
    assert joins.joined.error is ErrorCode.NOT_COORDINATOR
    assert list(harness.groups.registry) == []
    harness.timers.advance(1_000)
    assert harness.log.records(0)[-1].key == records.group_key("g")
    assert len(harness.log.records(0)) == 1


def test_replication_callback_after_resigning_is_harmless() -> None:
    harness = Harness()
    member_id = harness.join().joined.member_id
    harness.log.replicates = False
    response = harness.sync(member_id, 1)
    results = harness.start_commit({}, group="other")
    assert results == [{}]
    harness.groups.on_resigned(0)
    assert response.synced.error is ErrorCode.NOT_COORDINATOR
    harness.log.replicate(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    harness.log.replicates = True
    harness.groups.on_elected(0, 1)
    assert harness.groups.describe("g")[1].state == "Stable"  # the record did reach the log


@pytest.mark.parametrize("damage", ["crc", "read"])
def test_a_partition_that_cannot_be_read_is_not_served(
    damage: str, caplog: pytest.LogCaptureFixture
) -> None:
    log = MemoryLog()
    Harness(log=log).commit(1)
    if damage == "crc":
        log.batches[0][0] = log.batches[0][0][:-1] + b"\xff"
    else:
        log.read_error = ErrorCode.KAFKA_STORAGE_ERROR
    with caplog.at_level(logging.ERROR, "kavka.groups"):
        harness = Harness(log=log)
    assert "partition=0" in caplog.text
    assert harness.fetch() is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert harness.join().joined.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    if damage == "read":
        log.read_error = None
        harness.groups.on_elected(0, 2)
        assert harness.fetch() == 1


def test_unknown_and_malformed_records_are_skipped() -> None:
    log = MemoryLog()
    log.append_records(0, [(b"\x00\x03\x01g", b"\x00\x00what"), (None, b"x"), (b"\x00", b"")])
    Harness(log=log).commit(1)
    assert Harness(log=log).fetch() == 1


def test_tombstones_and_later_records_win_in_a_load() -> None:
    log = MemoryLog()
    harness = Harness(log=log)
    harness.commit(1)
    harness.commit(2)
    harness.commit(3, group="gone")
    log.append_records(0, [(records.offset_key("gone", T0), None)])
    again = Harness(log=log)
    assert again.fetch() == 2
    assert [group.group_id for group in again.groups.registry] == ["g"]


def test_compressed_batches_are_written_and_read() -> None:
    harness = Harness(AT_ONCE._replace(offsets_compression=1))
    harness.commit(1)
    assert harness.log.batches[0][0][22] & 7 == 1
    assert Harness(log=harness.log).fetch() == 1


def test_loaded_waits_for_all_partitions() -> None:
    harness = Harness(partitions=2)
    for name in ("a", "b"):
        assert harness.commit(1, group=name) is ErrorCode.NONE
    assert len(harness.log.batches) == 2
    harness.in_thread = True
    harness.reload(0)
    harness.reload(1)

    async def wait() -> None:
        waiting = asyncio.ensure_future(harness.groups.loaded())
        await asyncio.sleep(0)
        harness.run_threads()
        await asyncio.sleep(0)
        assert not waiting.done()
        harness.run_threads()
        await waiting

    asyncio.run(wait())
    asyncio.run(harness.groups.loaded())


# -- listing ----------------------------------------------------------------------------------


def test_groups_are_listed_by_state_and_type() -> None:
    harness = Harness()
    harness.stable("s")
    harness.commit(1, group="e")
    every = [("s", "consumer", "Stable", "classic"), ("e", "", "Empty", "classic")]

    def listed(*filters: list[str]) -> list:
        return [*filter(listing_filter(*filters), harness.groups.list_groups()[1])]

    assert listed() == every
    assert listed(["Stable"]) == every[:1]
    assert listed(["stable", "EMPTY"]) == every
    assert listed(["Dead"]) == []
    assert listed(["nonsense"]) == []
    assert listed([], ["Classic"]) == every
    assert listed([], ["consumer", "classic"]) == every
    assert listed([], ["Consumer"]) == []


def test_several_members_leave_at_once() -> None:
    harness = Harness()
    first = harness.stable()
    second = harness.join()
    harness.join(member_id=first)
    assert second.joined.generation == 2
    error, errors = harness.leave(
        "g",
        [LeavingMember(second.joined.member_id), LeavingMember("stranger"), LeavingMember(first)],
    )
    assert error is ErrorCode.NONE
    assert errors == [ErrorCode.NONE, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NONE]
    assert harness.groups.describe("g")[1].state == GroupState.EMPTY


def test_newcomers_extend_the_initial_delay_of_a_group_that_was_used_before() -> None:
    harness = Harness(GroupSettings())
    harness.join()
    harness.timers.advance(20)
    assert harness.groups.describe("g")[1].state == "Empty"
    first = harness.join()
    harness.timers.advance(2)
    harness.join()
    harness.timers.advance(2)
    harness.join()
    harness.timers.advance(6)
    assert len(first.joined.members) == 3
