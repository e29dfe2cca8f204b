"""The search for hanging transactions. Kafka's ``PartitionsWithLateTransactionsCount``.

Kafka takes a transaction's age from its records. Their timestamps come from the producer, which
may be replaying old events, so the age here is the time since this broker first saw it open.
"""

from typing import TYPE_CHECKING, Final

from kavka.protocol.topics import TopicPartition
from kavka.runtime.standing_problems import Kind

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_MARKER_MS: Final = 30_000  # for the markers of a transaction that has timed out


class OpenTransactions:
    """The ages of the open transactions. Followers keep them too, in case they become leaders."""

    def __init__(self, broker: "Broker") -> None:
        self._broker = broker
        self._first_seen: dict[tuple[TopicPartition, int, int], float] = {}

    def check(self) -> None:
        """Report each partition whose oldest transaction should have been aborted by now."""
        broker = self._broker
        now = broker.clock.monotonic()
        limit_ms = (
            broker.config.get_int("transaction.max.timeout.ms")
            + broker.config.get_int("transaction.abort.timed.out.transaction.cleanup.interval.ms")
            + _MARKER_MS
        )
        earlier = self._first_seen
        self._first_seen = {}
        hanging = []
        for each in broker.replicas:
            if not (transactions := each.log.producers.open_transactions()):
                continue
            offset, producer_id = min(transactions)
            key = each.topic_partition, offset, producer_id
            since = self._first_seen[key] = earlier.get(key, now)
            if each.is_leader and (now - since) * 1000 > limit_ms:
                hanging.append(
                    f"{each.topic_partition} is blocked at offset {offset} "
                    f"by producer {producer_id}"
                )
        broker.problems.set(Kind.HANGING_TRANSACTION, hanging)
