"""Waiting for the application under test, and the likely causes of a timeout."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.testing.events import CHAOS_GUEST, GUEST, STABLE, UNKNOWN_GROUP, GroupStatus
from kavka.testing.patches import poll
from kavka.testing.records import Record
from kavka.testing.report import listed

if TYPE_CHECKING:
    from kavka.testing.control import Control

_CHAOS_EXTENSION: Final = 2  # times the timeout
_FIRST_FETCH_SECONDS: Final = 3.0
_LATEST: Final = -1  # the timestamp with which ListOffsets asks for the end offset
_NO_CLIENT: Final = (
    "No client has sent a request: check its bootstrap servers, and that this call does not block "
    "the application's thread or event loop"
)


def for_records(
    control: "Control", topic: str, at_least: int, timeout: float, missing_ok: bool
) -> list[Record]:
    """Return a topic's records once there are enough. Raises KafkaError or TimeoutError."""
    found: list[Record] = []
    for _ in (attempts := _attempts(control, timeout)):
        try:
            found = control.records(topic)
        except KafkaError as error:
            if (
                not (at_least or missing_ok)
                or error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            ):
                raise
        if len(found) >= at_least:
            if at_least and timeout > 0 and not control.settle_chaos():
                # Otherwise a short test would end before a redelivery could have any effect.
                any(control.settle_chaos() for _ in attempts)
                return control.records(topic)
            return found
    problem = f"{topic!r} has {len(found)} records after {timeout} s, expected at least {at_least}"
    raise _timeout(control, problem, lambda: _why_no_records(control, topic))


def lag(control: "Control", group: str, topic: str | None) -> int:
    """Return a group's total lag. Raises KafkaError."""
    offsets = control.group_offsets(group, topic)
    if not offsets:
        raise KafkaError(
            ErrorCode.GROUP_ID_NOT_FOUND,
            f"group {group!r} has no committed offsets and subscribes to no existing topic",
        )
    return sum(each.lag for each in offsets)


def until_consumed(control: "Control", group: str, topic: str | None, timeout: float) -> None:
    """Return once a group's lag is 0. Raises TimeoutError."""
    for _ in _attempts(control, timeout):
        try:
            remaining = lag(control, group, topic)
        except KafkaError as error:
            missing = (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            if error.code not in missing:
                raise
            problem = str(error)
        else:
            if remaining == 0:
                return
            problem = f"group {group!r} has a lag of {remaining}"
    raise _timeout(
        control,
        f"timed out after {timeout} s: {problem}",
        lambda: _why_unassigned(control.group(group), 1) or _why_lagging(control, group, topic),
    )


def until_assigned(control: "Control", group: str, members: int, timeout: float) -> GroupStatus:
    """Return a group once it is stable with enough members. Raises TimeoutError."""
    for _ in _attempts(control, timeout):
        status = control.group(group)
        if not (cause := _why_unassigned(status, members)):
            _wait_for_first_fetches(control, group, status, min(timeout, _FIRST_FETCH_SECONDS))
            return status
    raise _timeout(control, f"group {group!r} has no assignment after {timeout} s", lambda: cause)


def _wait_for_first_fetches(
    control: "Control", group: str, status: GroupStatus, seconds: float
) -> None:
    """Wait until the members have chosen their start offsets, which a paused one never shows.

    With ``auto.offset.reset=latest``, they would skip what the test writes before that.
    """
    readers = [each for each in status.members if each.client_id != GUEST]
    waiting = {partition for member in readers for partition in member.assignment}
    for _ in poll(seconds):
        offsets = control.group_offsets(group, None)
        waiting -= {(each.topic, each.partition) for each in offsets if each.committed is not None}
        if waiting:
            waiting -= _newly_fetched(control, group, {each.client_id for each in status.members})
        if not waiting:
            return


def _newly_fetched(control: "Control", group: str, client_ids: set[str]) -> set[tuple[str, int]]:
    """Return the partitions that a connection began to fetch after a group's first request.

    A Fetch names no group, and the consumers of other groups often have the same client id.
    """
    joined = False
    is_new: dict[tuple[str, str, int], bool] = {}
    for request in control.requests():
        if request.body and request.client_id in client_ids:
            joined |= request.body.get("group_id") == group
            if request.api == "Fetch":
                for topic, each in _partitions([request.body]):
                    is_new.setdefault((request.client, topic, each["partition"]), joined)
    return {(topic, partition) for (_, topic, partition), new in is_new.items() if new}


def _attempts(control: "Control", timeout: float) -> Iterator[None]:
    """Poll for ``timeout`` seconds, and longer if chaos has held the application up."""
    yield from poll(timeout)
    if control.chaos().events:
        yield from poll(timeout * _CHAOS_EXTENSION)


def _timeout(control: "Control", problem: str, cause: Callable[[], str]) -> TimeoutError:
    sentences = [problem]
    with suppress(KafkaError, MalformedFrame, ValueError):  # a diagnosis must not hide the timeout
        sentences.append(cause() if control.requests() else _NO_CLIENT)
        if errors := control.report()["errors"]:
            sentences.append(f"The broker's latest error was {errors[0]}")
    return TimeoutError(". ".join(sentences))


def _why_no_records(control: "Control", topic: str) -> str:
    topics = dict(line.split(": ", 1) for line in control.report()["topics"])
    if not control.requests("Produce"):
        return _skipped_records(control) or (
            "No client has written a record: the application may have failed, or not have flushed"
        )
    if topic not in topics:
        return f"The topic does not exist; the broker has {listed(list(topics))}"
    return f"The topic has the {topics[topic]}; records of open or aborted transactions are hidden"


def _why_unassigned(status: GroupStatus, members: int) -> str:
    if status == UNKNOWN_GROUP:
        return "No consumer has joined the group: check its group.id, and that it polls"
    if not status.members:
        return "The group has no members: its consumers may have stopped or crashed"
    if len(status.members) < members:
        return f"Only {len(status.members)} of {members} members have joined"
    if status.state != STABLE:
        return f"The group is rebalancing ({status.state}): a member may have stopped polling"
    if any(member.client_id == CHAOS_GUEST for member in status.members):
        return "A member that chaos has added has not left yet"
    if not any(member.assignment for member in status.members):
        return f"No partition is assigned: check that its topics exist ({listed(status.topics)})"
    return ""


def _why_lagging(control: "Control", group: str, topic: str | None) -> str:
    subscribed = control.group(group).topics
    if topic is not None and topic not in subscribed:
        return f"The group subscribes only to {listed(subscribed)}"
    offsets = control.group_offsets(group, None)
    behind = [each for each in offsets if each.lag and topic in (None, each.topic)]
    if all(each.committed is None for each in behind):
        return _skipped_records(control) or (
            "The group has not committed there: it may be stuck or never commit, and auto-commit "
            "waits for auto.commit.interval.ms"
        )
    stuck = listed([f"{each.topic}-{each.partition} at {each.committed or 0}" for each in behind])
    return (
        f"Its commits have stopped ({stuck}): it may be stuck on that record or behind an open "
        "transaction, or commit a record's offset instead of the next one"
    )


def _skipped_records(control: "Control") -> str:
    """Return a hint if a consumer has asked for an end offset and started reading there."""
    first_offsets: dict[tuple[str, int], int] = {}
    for topic, each in _partitions(request.body or {} for request in control.requests("Fetch")):
        first_offsets.setdefault((topic, each["partition"]), each["fetch_offset"])
    for topic, each in _partitions(seen.body or {} for seen in control.requests("ListOffsets")):
        if each["timestamp"] == _LATEST and first_offsets.get((topic, each["partition_index"])):
            return (
                f"A consumer started at the end of {topic!r} and skipped its records: set "
                "auto.offset.reset=earliest, or call wait_until_assigned() before writing"
            )
    return ""


def _partitions(bodies: Iterable[dict[str, Any]]) -> Iterator[tuple[str, dict[str, Any]]]:
    for body in bodies:
        for topic in body.get("topics", ()):
            for partition in topic["partitions"]:
                yield topic.get("topic") or topic.get("name"), partition
