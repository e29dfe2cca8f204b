"""The table of differences between Kafka and Kavka that are there on purpose."""

import re
from collections.abc import Callable
from typing import NamedTuple

from kavka.protocol.errors import ErrorCode

REJECTED_BATCH = (
    ErrorCode.CORRUPT_MESSAGE,
    ErrorCode.INVALID_RECORD,
    ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
)
GROUP_CONFIG_OPERATIONS = 1 << 10 | 1 << 11
DYNAMIC_DEFAULT_BROKER_CONFIG = 3


class Accepted(NamedTuple):
    path: str
    """The API's name and the path to a field; ``*`` stands for any text without ``[``."""
    applies: Callable[..., bool]
    """A condition on Kafka's value and Kavka's."""
    reason: str
    diverges: bool = False
    """Whether the brokers' states differ afterwards, so that the sequence must end."""


ACCEPTED = (
    Accepted(
        "Produce.responses[*].partition_responses[*]",
        lambda kafka, kavka: kafka["error_code"] == -1 and kavka["error_code"] in REJECTED_BATCH,
        "For some unreadable batches Kafka reports an internal error; Kavka names the fault.",
    ),
    Accepted(
        "Fetch.responses[*].partitions[*]",
        lambda kafka, kavka: (
            kafka["last_stable_offset"]
            < kavka["last_stable_offset"]
            == kavka.get("log_start_offset", kavka["last_stable_offset"])
            and kafka | {"last_stable_offset": 0} == kavka | {"last_stable_offset": 0}
        ),
        "After DeleteRecords in an open transaction Kafka may report a deleted offset as stable.",
    ),
    Accepted(
        "ListOffsets.topics[*].partitions[*]",
        lambda kafka, kavka: (
            kafka["error_code"] == kavka["error_code"]
            and kafka["offset"] < kafka.get("searched_from", -1)
        ),
        "After DeleteRecords, Kafka's search by time may return a deleted record, or give up at a"
        " segment whose matches are deleted. Kavka searches the records that remain.",
    ),
    Accepted(
        "*Describe*.groups[*].authorized_operations",
        lambda kafka, kavka: kafka == kavka | GROUP_CONFIG_OPERATIONS,
        "Kavka has no group configs, and so no operations on them.",
    ),
    Accepted(
        "*[*].configs[min.insync.replicas]",
        lambda kafka, kavka: (
            kafka["config_source"] == DYNAMIC_DEFAULT_BROKER_CONFIG
            and kafka["value"] == kavka["value"]
        ),
        "A KRaft controller stores a cluster-wide min.insync.replicas for itself (KIP-966).",
    ),
)
_PATTERNS = [re.compile(re.escape(row.path).replace(r"\*", r"[^\[]*")) for row in ACCEPTED]


def find_accepted(path, kafka, kavka):
    """Return the row that covers a difference between two values, or None."""
    for pattern, row in zip(_PATTERNS, ACCEPTED, strict=True):
        if pattern.fullmatch(path) and type(kafka) is type(kavka) and row.applies(kafka, kavka):
            return row
    return None
