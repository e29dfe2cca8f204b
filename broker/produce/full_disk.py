"""The rule for transactions at the capacity threshold, for clients that must retry them.

The usual error there is POLICY_VIOLATION, which no client retries. aiokafka, however, commits a
transaction without a batch that has failed, along with its offsets. So it gets an error that it
retries until there is room, or until the transaction times out.

KAFKA_STORAGE_ERROR would not do, because aiokafka before 0.13 does not retry it. Nor can all
clients get a retriable error: Java and librdkafka would wait out their timeouts, after which
librdkafka cannot even abort.

Neither aiokafka 0.15 nor KafkaJS sends its name, so the rule covers both. If only a part of a
request is refused, KafkaJS reuses the sequences of the stored part, and its retries can lose
records. The threshold therefore refuses all partitions of a request, or none.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kavka.broker.produce.write import Write
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.directories.capacity import UNLIMITED, Capacity

_RETRYING_SOFTWARE: Final = ("aiokafka", "")


def applies(client_software: str) -> bool:
    """Return whether the rule covers a client's transactions."""
    software_name, _, _ = client_software.partition(" ")
    return software_name in _RETRYING_SOFTWARE


@contextmanager
def admitted_together(capacity: Capacity, writes: list[Write]) -> Iterator[None]:
    """Reject all writes if one meets the threshold, or else let the block append all of them."""
    valid = [write for write in writes if write.error is None]
    try:
        for write in valid:
            if capacity.credit <= 0:
                capacity.admit(write.partition.log)
    except KafkaError as error:
        for write in valid:
            write.reject_records(KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, error.message))
    capacity.credit += UNLIMITED  # the appends are still charged, but not checked again
    try:
        yield
    finally:
        capacity.credit -= UNLIMITED
