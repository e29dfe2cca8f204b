"""The reasons not to import a file whose records the topic would accept."""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from kavka.cli.output import format_time
from kavka.cli.time_options import now_ms
from kavka.runtime import times
lazy from kavka.cli.records.import_spool import Batches

_DEFAULT_RETENTION_HOURS: Final = 72
_HOUR_MS: Final = 3_600_000


class Contents:
    """A summary of the records to import."""

    def __init__(self) -> None:
        self.count = 0
        self.sizes: Counter[int | None] = Counter()  # in bytes, by partition; None is any of them
        self.timestamps: tuple[int, int] | None = None  # the oldest and the newest

    def add(self, batches: Batches, sizes: Mapping[int | None, int]) -> None:
        """Add the records of one request, whose bytes are ``sizes``."""
        self.count += sum(map(len, batches.values()))
        self.sizes.update(sizes)
        given = {each.timestamp for records in batches.values() for each in records}
        timestamps = [each for each in given if each is not None and each >= 0]
        timestamps += self.timestamps or ()
        if timestamps:
            self.timestamps = min(timestamps), max(timestamps)


def doubts(contents: Contents, settings: Mapping[str, str], partition_count: int) -> list[str]:
    """Return each loss that an import would cause and each doubt about it, with its remedy.

    ``settings`` are the topic's, and are empty if the user may not read them.
    """
    reasons = []
    if contents.timestamps and (reason := _about_timestamps(*contents.timestamps, settings)):
        reasons.append(reason)
    if reason := _about_size(contents.sizes, settings, partition_count):
        reasons.append(reason)
    return reasons


def _about_timestamps(oldest: int, newest: int, settings: Mapping[str, str]) -> str | None:
    if settings.get("message.timestamp.type") == "LogAppendTime":
        return (
            "The topic uses LogAppendTime, which would replace the timestamps. Set its "
            "message.timestamp.type to CreateTime, or use --new-timestamps"
        )
    for timestamp in (oldest, newest):
        try:
            times.require_milliseconds(timestamp)
        except times.DoubtfulTime as doubt:
            return (
                f"The timestamp {timestamp} {doubt}. Convert the timestamps to milliseconds, or "
                "use --new-timestamps"
            )
    age = now_ms() - oldest
    if not settings and age > _DEFAULT_RETENTION_HOURS * _HOUR_MS:
        return (
            f"The oldest record is from {format_time(oldest)}, and by default a topic deletes "
            f"records after {_DEFAULT_RETENTION_HOURS} hours. Get DescribeConfigs on the topic, so "
            "that its retention.ms can be checked, or use --new-timestamps"
        )
    retention_ms = _limit(settings, "retention.ms")
    if retention_ms is not None and age > retention_ms:
        return (
            f"The oldest record is from {format_time(oldest)}, so the topic's "
            f"retention.ms={retention_ms} would soon delete it. Raise retention.ms, or use "
            "--new-timestamps"
        )
    return None


def _about_size(
    sizes: Counter[int | None], settings: Mapping[str, str], partition_count: int
) -> str | None:
    retention_bytes = _limit(settings, "retention.bytes")
    average = sizes.total() // partition_count
    largest = max([average, *(size for index, size in sizes.items() if index is not None)])
    if retention_bytes is None or largest <= retention_bytes:
        return None
    return (
        f"A partition would get {largest} bytes, so the topic's retention.bytes={retention_bytes} "
        "would delete the oldest records. Raise retention.bytes"
    )


def _limit(settings: Mapping[str, str], name: str) -> int | None:
    """Return a retention limit, or None if the topic does not apply one."""
    limit = int(settings.get(name) or -1)
    return limit if limit >= 0 and "delete" in settings.get("cleanup.policy", "") else None
