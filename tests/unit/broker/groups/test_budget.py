"""The memory limit for group members, which is recounted when it appears to be reached."""

import pytest

from kavka.broker.groups.model import LeavingMember
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.harness import Harness

LIMIT = 100_000
LARGE = bytes(30_000)


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Harness:
    monkeypatch.setattr("kavka.config.limits.GROUP_MEMBERS_BYTES_MAX", LIMIT)
    return Harness()


def test_members_are_rejected_at_the_memory_limit(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    joined = [harness.join(group=f"g{i}", metadata=LARGE).joined for i in range(4)]
    assert [result.error for result in joined] == [
        *(ErrorCode.NONE,) * 3,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ]
    assert "memory limit for group members reached group=g3" in caplog.text
    assert harness.join(group="small").joined.error is ErrorCode.NONE
    # One member leaves, but the next recount is a second away.
    harness.leave("g0", [LeavingMember(joined[0].member_id)])
    rejected = harness.join(group="g4", metadata=LARGE).joined
    assert rejected.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    harness.clock.advance(1)
    assert harness.join(group="g4", metadata=LARGE).joined.error is ErrorCode.NONE


def test_rejoins_are_not_charged_permanently(harness: Harness) -> None:
    member_id = harness.join(metadata=LARGE).joined.member_id
    for _ in range(10):
        harness.clock.advance(1)
        again = harness.join(member_id=member_id, metadata=LARGE).joined
        assert again.error is ErrorCode.NONE


def test_pending_member_ids_count_against_the_limit(harness: Harness) -> None:
    for i in range(49):
        first = harness.join(group=f"g{i}", version=4).joined
        assert first.error is ErrorCode.MEMBER_ID_REQUIRED
    rejected = harness.join(group="one more", version=4).joined
    assert rejected.error is ErrorCode.COORDINATOR_NOT_AVAILABLE


def test_long_names_count_against_the_limit(harness: Harness) -> None:
    errors = []
    for i in range(12):
        harness.clock.advance(0.5)  # the limit must survive a recount
        errors.append(harness.join(group=f"{i}".ljust(7_900, "x"), version=4).joined.error)
    assert errors.count(ErrorCode.MEMBER_ID_REQUIRED) == 10
    assert errors[-1] is ErrorCode.COORDINATOR_NOT_AVAILABLE
