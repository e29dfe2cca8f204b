"""A partition leader's short memory of the partitions that are in a producer's transaction.

librdkafka sends one Produce request per partition, and a connection's requests are verified one
after another. To spare them a round trip each, a remote coordinator lists all the partitions of the
transaction in its response to the first.

The coordinator owes each listed partition a marker, so a batch that precedes that marker cannot
start a hanging transaction. A listing is therefore void once a marker may have arrived since it was
requested: if this broker has written one for the producer, or has been elected for any partition,
whose previous leader may have written one.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from kavka.broker.transactions.model import ProducerIdentity
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock

LISTED_PARTITIONS_MAX: Final = 2_000  # a larger transaction is not listed
LISTINGS_MAX: Final = 256  # beyond that, the oldest is evicted
LISTING_SECONDS: Final = 1.0  # a coordinator that has lost its state sends no marker


class _Listing(NamedTuple):
    transactional_id: str
    epoch: int
    elections: int
    expires_at: float
    by_topic: dict[str, frozenset[int]]


class VerifiedPartitions:
    """The latest listing of each producer.

    ``elections`` returns how often this broker has become a partition's leader.
    """

    def __init__(self, clock: Clock, elections: Callable[[], int]) -> None:
        self._clock = clock
        self._elections = elections
        self._listings: dict[int, _Listing] = {}

    def begin(self, transactional_id: str, identity: ProducerIdentity) -> dict[str, frozenset[int]]:
        """Return an empty listing, which the caller fills with partition numbers by topic.

        Call this before sending the request, because a marker can overtake the response.
        """
        self.forget(identity.producer_id)
        if len(self._listings) >= LISTINGS_MAX:
            self.forget(next(iter(self._listings)))
        expires_at = self._clock.monotonic() + LISTING_SECONDS
        listing = _Listing(transactional_id, identity.epoch, self._elections(), expires_at, {})
        self._listings[identity.producer_id] = listing
        return listing.by_topic

    def forget(self, producer_id: int) -> None:
        """Void a producer's listing, even if its response is still to come."""
        self._listings.pop(producer_id, None)

    def covers(
        self,
        transactional_id: str,
        identity: ProducerIdentity,
        partitions: Iterable[TopicPartition],
    ) -> bool:
        """Return whether all the partitions are known to be in the producer's transaction."""
        listing = self._listings.get(identity.producer_id)
        return (
            listing is not None
            and listing.transactional_id == transactional_id
            and listing.epoch == identity.epoch
            and listing.elections == self._elections()
            and self._clock.monotonic() < listing.expires_at
            and all(index in listing.by_topic.get(topic, ()) for topic, index in partitions)
        )
