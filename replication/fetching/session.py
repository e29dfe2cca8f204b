"""The follower's side of an incremental fetch session (KIP-227).

The leader caches the requested partitions, so a request lists only those that were added, changed
or removed. The session epoch numbers the requests. If one is lost, the leader returns an error and
the follower sends a full request.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from kavka.protocol.messages.k01_fetch import FetchPartition, FetchTopic, ForgottenTopic
from kavka.protocol.topics import TopicPartition

NO_SESSION: Final = 0
FIRST_EPOCH: Final = 0  # starts a new session, and closes the one whose id is given
_LAST_EPOCH: Final = 2**31 - 1


class PartitionFetchParams(NamedTuple):
    """The fetch parameters of one partition."""

    fetch_offset: int
    log_start_offset: int
    leader_epoch: int


class SessionRequest(NamedTuple):
    """The session-related fields of a Fetch request."""

    session_id: int
    session_epoch: int
    topics: list[FetchTopic]
    forgotten: list[ForgottenTopic]
    generation: int
    """A counter that increases whenever the follower resets the fetch session.

    It lets the follower recognize and ignore a response to a request from before the reset.
    """


class FetchSessionHandler:
    """The follower's state of an incremental fetch session (Kafka's ``FetchSessionHandler``).

    A session is used on one connection at a time.
    """

    __slots__ = ("_epoch", "_generation", "_id", "_known", "_partition_max_bytes")

    def __init__(self, partition_max_bytes: int) -> None:
        self._id = NO_SESSION
        self._epoch = FIRST_EPOCH
        self._generation = 0
        self._known: set[TopicPartition] = set()
        self._partition_max_bytes = partition_max_bytes

    @property
    def is_open(self) -> bool:
        """Whether the leader has a session, so that requests can be incremental."""
        return self._id != NO_SESSION and self._epoch != FIRST_EPOCH

    @property
    def is_full(self) -> bool:
        """Whether the next request is a full one, which lists all partitions."""
        return self._epoch == FIRST_EPOCH

    @property
    def is_reopening(self) -> bool:
        """Whether a full request replaces a session, so that the leader will likely grant one."""
        return self.is_full and self._id != NO_SESSION

    def request(
        self,
        fetchable: Mapping[TopicPartition, PartitionFetchParams],
        changed: Iterable[TopicPartition],
    ) -> SessionRequest | None:
        """Return the next Fetch request's session fields, or None if there is nothing to fetch.

        ``changed`` lists the partitions that may have been added, changed or removed since the last
        request. ``fetchable`` holds the fetch parameters of partitions that should be fetched. For
        an incremental request, ``fetchable`` need only cover the partitions in ``changed``. For a
        full request, it must cover all partitions.
        """
        session_id, epoch = self._id, self._epoch
        topics: list[FetchTopic] = []  # a topic may repeat, to preserve the partition order
        forgotten: dict[str, ForgottenTopic] = {}
        known = self._known
        if epoch == FIRST_EPOCH:
            known.clear()
            changed = fetchable
        for tp in changed:
            params = fetchable.get(tp)
            if params is not None:
                if not topics or topics[-1].topic != tp.topic:
                    topics.append(FetchTopic(topic=tp.topic))
                topics[-1].partitions.append(
                    FetchPartition(
                        partition=tp.partition,
                        current_leader_epoch=params.leader_epoch,
                        fetch_offset=params.fetch_offset,
                        log_start_offset=params.log_start_offset,
                        partition_max_bytes=self._partition_max_bytes,
                    )
                )
                known.add(tp)
            elif tp in known:
                known.discard(tp)
                gone = forgotten.get(tp.topic)
                if gone is None:
                    gone = forgotten[tp.topic] = ForgottenTopic(topic=tp.topic)
                gone.partitions.append(tp.partition)
        if not known:
            self.reset()  # the next full request closes the leader's session
            return None
        if epoch != FIRST_EPOCH:
            self._epoch = 1 if epoch == _LAST_EPOCH else epoch + 1
        return SessionRequest(session_id, epoch, topics, list(forgotten.values()), self._generation)

    def on_response(self, generation: int, session_id: int) -> None:
        """Update the session after a successful Fetch response.

        If the request was a full fetch, ``session_id`` is the id of the session that the leader has
        created, or 0 if the leader created none.
        """
        if generation == self._generation and self._epoch == FIRST_EPOCH:
            self._id = session_id
            self._epoch = FIRST_EPOCH if session_id == NO_SESSION else 1

    def on_error(self, generation: int, *, lost: bool) -> bool:
        """Reset the fetch session after a Fetch response with a top-level error.

        Return True if this call reset the session, and False if the session had already been reset
        since the request was sent. ``lost`` means that the error was FETCH_SESSION_ID_NOT_FOUND.
        """
        if generation != self._generation:
            return False
        if lost:
            self._id = NO_SESSION
        self.reset()
        return True

    def reset(self) -> None:
        """Make the next request a full one, for example after reconnecting."""
        self._epoch = FIRST_EPOCH
        self._generation += 1
