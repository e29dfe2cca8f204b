"""Share sessions: the partitions that a member fetches from this broker (``ShareSessionCache``)."""

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from kavka.config.limits import SHARE_SESSION_PARTITIONS_MAX, SHARE_SESSIONS_PARTITIONS_TOTAL_MAX
from kavka.protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.share.fetch.partition import SharePartition

INITIAL_EPOCH: Final = 0
FINAL_EPOCH: Final = -1
_EPOCH_MAX: Final = 2**31 - 1

type TopicIdPartition = tuple[bytes, int]


class SessionPartition:
    """A partition in a share session."""

    __slots__ = ("failed", "id", "share")

    def __init__(self, partition_id: TopicIdPartition) -> None:
        self.id = partition_id
        self.share: SharePartition | None = None  # attached by the first fetch
        self.failed = False  # the last response had an error for it

    def detach(self) -> None:
        """Stop using the share partition."""
        share, self.share = self.share, None
        if share is not None:
            share.detach()


class ShareSession:
    """The share session of one member.

    ShareFetch and ShareAcknowledge requests both advance the same session epoch.
    """

    __slots__ = (
        "connection",
        "epoch",
        "fetches",
        "group_id",
        "interrupt",
        "member_id",
        "partitions",
        "passed_over",
    )

    def __init__(self, group_id: str, member_id: str, connection: "Connection") -> None:
        self.group_id = group_id
        self.member_id = member_id
        self.connection = connection  # the one that opened it
        self.epoch = 1  # expected in the next request
        self.fetches = 0
        self.partitions: dict[TopicIdPartition, SessionPartition] = {}
        self.interrupt: Callable[[], None] | None = None  # ends the fetch that is waiting
        self.passed_over: TopicIdPartition | None = None
        """A partition whose records need a response of their own, which the next fetch gives it."""

    def end_fetch(self) -> None:
        """Respond to the session's waiting ShareFetch request, if there is one, without records."""
        interrupt, self.interrupt = self.interrupt, None
        if interrupt is not None:
            interrupt()

    def rotated(self) -> list[SessionPartition]:
        """Return the session's partitions, starting with a different partition on each call.

        The rotation keeps a busy partition from starving the others. A partition that was passed
        over comes first, in addition to its regular turn.
        """
        entries = list(self.partitions.values())
        passed_over, self.passed_over = self.passed_over, None
        if passed_over is not None and passed_over in self.partitions:
            first = entries.index(self.partitions[passed_over])
        else:
            first = self.fetches % len(entries) if entries else 0
            self.fetches += 1
        return entries[first:] + entries[:first]


class ShareSessions:
    """The share sessions of one broker. A session is never evicted to make room for another."""

    def __init__(self, capacity: int, release: Callable[[str, str], None]) -> None:
        """Create an empty cache. ``release(group_id, member_id)`` is called when a session ends."""
        self._capacity = capacity
        self._release = release
        self._sessions: dict[tuple[str, str], ShareSession] = {}
        self._by_connection: dict[Connection, dict[ShareSession, None]] = {}
        self._partitions = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[ShareSession]:
        """Iterate over a copy, so that sessions may be closed meanwhile."""
        return iter(list(self._sessions.values()))

    def open(self, group_id: str, member_id: str, connection: "Connection") -> ShareSession:
        """Start and return a share session for a member.

        If the member already has a session, the new session replaces it and the member keeps its
        acquisition locks.
        """
        if (replaced := self._sessions.get((group_id, member_id))) is not None:
            self._remove(replaced)
        if len(self._sessions) >= self._capacity:
            raise KafkaError(ErrorCode.SHARE_SESSION_LIMIT_REACHED)
        session = self._sessions[group_id, member_id] = ShareSession(
            group_id, member_id, connection
        )
        self._by_connection.setdefault(connection, {})[session] = None
        connection.add_close_listener(self._disconnected)
        return session

    def resume(self, group_id: str, member_id: str, epoch: int) -> ShareSession:
        """Return a member's session and advance its epoch. Raises KafkaError."""
        if epoch == INITIAL_EPOCH:
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH)
        session = self._sessions.get((group_id, member_id))
        if session is None:
            raise KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND)
        if epoch not in (session.epoch, FINAL_EPOCH):
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH)
        session.epoch = session.epoch % _EPOCH_MAX + 1
        session.end_fetch()
        return session

    def update(
        self,
        session: ShareSession,
        added: Collection[TopicIdPartition],
        forgotten: Iterable[TopicIdPartition],
    ) -> None:
        """Add partitions to a session and remove the ``forgotten`` partitions.

        If a limit on the number of partitions would be exceeded, this closes the session and raises
        SHARE_SESSION_LIMIT_REACHED.
        """
        partitions = session.partitions
        new = [each for each in added if each not in partitions]
        if (
            len(partitions) + len(new) > SHARE_SESSION_PARTITIONS_MAX
            or self._partitions + len(new) > SHARE_SESSIONS_PARTITIONS_TOTAL_MAX
        ):
            self.close(session)
            raise KafkaError(
                ErrorCode.SHARE_SESSION_LIMIT_REACHED,
                "The limit on the number of partitions in share sessions has been reached.",
            )
        self._partitions += len(new)
        for each in new:
            partitions[each] = SessionPartition(each)
        for each in forgotten:
            if (entry := partitions.pop(each, None)) is not None:
                self._partitions -= 1
                entry.detach()

    def close(self, session: ShareSession) -> None:
        """End a session, and release the member's records."""
        self._remove(session)
        self._release(session.group_id, session.member_id)

    def _disconnected(self, connection: "Connection") -> None:
        for session in list(self._by_connection.get(connection, ())):
            self.close(session)

    def _remove(self, session: ShareSession) -> None:
        session.end_fetch()
        del self._sessions[session.group_id, session.member_id]
        siblings = self._by_connection[session.connection]
        del siblings[session]
        if not siblings:
            del self._by_connection[session.connection]
        self._partitions -= len(session.partitions)
        for entry in session.partitions.values():
            entry.detach()
