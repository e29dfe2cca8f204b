"""Explanations of why a record search found nothing.

A reason is reported only if the partitions' offsets or records confirm it.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

import msgspec

from kavka.client.admin.offsets import Offset, end_offsets, list_offsets
from kavka.client.connection import ClusterClient
from kavka.client.consumer.filters import Filter
from kavka.client.errors import unwrap
from kavka.protocol.messages.k02_list_offsets import LATEST
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

_HOUR_MS: Final = 3_600_000

EmptyReason = Literal[
    "empty",
    "deleted",
    "out-of-range",
    "uncommitted",
    "no-times",
    "aged",
    "earlier",
    "later",
    "future",
    "no-field",
    "no-match",
]
"""Reason for an empty result. It describes the partitions that were searched.

* ``empty``: no record was ever written.
* ``deleted``: all records have been deleted.
* ``out-of-range``: the requested offset is outside the log.
* ``uncommitted``: an open transaction hides records from a ``read_committed`` search.
* ``no-times``: no record has a timestamp.
* ``aged``: the log starts after the time range, and earlier records have been deleted.
* ``earlier``: the log starts after the time range, and its start offset is still 0.
* ``later``: all records are older than the time range.
* ``future``: none is in the time range, and some timestamps are over an hour in the future.
* ``no-field``: no record that reached the filter has one of the filter's fields.
* ``no-match``: none of the above applies.
"""


class Explanation(NamedTuple):
    """The reason for an empty result, as a code and as a sentence."""

    reason: EmptyReason
    message: str


class TimeSpan(msgspec.Struct, frozen=True):
    """The range of the record timestamps in the searched partitions.

    If ``exact`` is false, there were too many records to read them all. ``oldest`` and ``newest``
    are then the timestamps of the first and last records, and ``untimed`` counts only records near
    the start of the log.
    """

    oldest: int | None
    newest: int | None
    untimed: int  # records whose timestamp is -1 or 0
    exact: bool


class EmptySearch(msgspec.Struct, frozen=True, kw_only=True):
    """The criteria of a record search that found nothing, and facts about the searched records."""

    logs: Mapping[TopicPartition, range]  # the offsets that were visible to the search
    offset: int | None
    newest_first: bool
    since: int | None
    until: int | None
    committed: bool
    where: Filter | None
    in_time_range: int  # scanned records that were in the time range
    missing_fields: Sequence[str]
    span: TimeSpan


async def explain(cluster: ClusterClient, search: EmptySearch) -> Explanation:
    """Return the reason for an empty result. Raises KafkaError if the log cannot be queried."""
    found = await _by_offsets(cluster, search)
    has_times = search.since is not None or search.until is not None
    if found is None and has_times and not search.in_time_range and search.offset is None:
        found = await _by_times(cluster, search)
    return found or _by_content(search)


async def _by_offsets(cluster: ClusterClient, search: EmptySearch) -> Explanation | None:
    logs = search.logs
    if search.committed:
        ends = await end_offsets(cluster, logs)
        stable = await list_offsets(cluster, dict.fromkeys(logs, LATEST), committed=True)
        for tp, log in logs.items():
            if unwrap(stable, tp).offset == log.stop < unwrap(ends, tp).offset:
                message = tr(
                    "No committed messages match. An open transaction hides partition "
                    "%(partition)s from offset %(offset)s on.",
                    partition=tp.partition,
                    offset=log.stop,
                )
                return Explanation("uncommitted", message)
    filled = [log for log in logs.values() if log]
    if not filled:
        if any(log.stop for log in logs.values()):
            return Explanation(
                "deleted", tr("All messages in the searched partitions have been deleted.")
            )
        return Explanation(
            "empty", tr("No messages have been produced to the searched partitions yet.")
        )
    low, high = min(log.start for log in filled), max(log.stop for log in filled)
    offset = search.offset
    if offset is not None and (offset < low if search.newest_first else offset >= high):
        return Explanation("out-of-range", out_of_range_message(offset, range(low, high)))
    return None


def out_of_range_message(offset: int, log: range) -> str:
    """Return the message for an offset outside a log."""
    if not log:
        return tr("Offset %(offset)s is out of range. The partition is empty.", offset=offset)
    return tr(
        "Offset %(offset)s is out of range. The log has offsets %(first)s to %(last)s.",
        offset=offset,
        first=log.start,
        last=log.stop - 1,
    )


async def _by_times(cluster: ClusterClient, search: EmptySearch) -> Explanation | None:
    span = search.span

    async def first_at(timestamp: int) -> list[Offset]:
        """Return the first record at or after a time, for each partition that has one."""
        found = await list_offsets(cluster, dict.fromkeys(search.logs, max(timestamp, 1)))
        return [each for tp in found if (each := unwrap(found, tp)).offset >= 0]

    future = time.time_ns() // 1_000_000 + _HOUR_MS
    timed, since, too_new = await asyncio.gather(*map(first_at, (1, search.since or 1, future)))
    # ListOffsets also finds transaction markers, which are not messages. Prefer the timestamps in
    # ``span`` if they are exact.
    if span.untimed and (span.newest is None if span.exact else not timed):
        return Explanation(
            "no-times", tr("These messages have no timestamps. Search by offset instead.")
        )
    if span.newest is None and (span.exact or not timed):
        return None
    if not since or (span.exact and (span.newest or 0) < (search.since or 0)):
        return Explanation("later", tr("The requested range is after the newest message."))
    first = min((each.timestamp for each in timed), default=future)
    if span.oldest is not None:
        first = min(first, span.oldest)
    if search.until is not None and search.until < first < future:
        if not any(log.start for log in search.logs.values()):
            return Explanation("earlier", tr("The requested range is before the first message."))
        message = tr(
            "The requested range is before the first retained message. Earlier messages have been "
            "deleted."
        )
        return Explanation("aged", message)
    if too_new:
        message = tr(
            "No messages are in the requested range. Some have timestamps in the future, so check "
            "the producers' clocks or search by offset."
        )
        return Explanation("future", message)
    return None


def _by_content(search: EmptySearch) -> Explanation:
    if search.missing_fields:
        message = tr(
            "No matching messages. The filter never found a value for %(names)s. Check the name "
            "and the deserializer.",
            names=", ".join(search.missing_fields),
        )
        return Explanation("no-field", message)
    return Explanation("no-match", no_match_message(search.where))


def no_match_message(where: Filter | None) -> str:
    """Return the message for a search without matches.

    If the search had a filter, the message shows how the filter was parsed.
    """
    if where is None:
        return tr("No matching messages.")
    return tr("No matching messages. The filter was read as: %(filter)s", filter=where)
