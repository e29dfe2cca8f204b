"""The metadata store interface, which has ZooKeeper's semantics, and its shared helpers.

``local.py`` implements it with SQLite for a standalone broker, and ``zookeeper.py`` for a cluster.
Callers must work with both, so they may rely only on what ZooKeeper guarantees:

* Nodes form a tree and are named by absolute paths. Every node has data and a ``Stat``.
* Operations are sent when called and take effect in that order. Every method returns a future, so a
  caller can pipeline a thousand reads and await them afterwards.
* Writes may be conditional on the node's version. ``multi`` is atomic.
* An operation whose response is lost with the connection may be applied twice. ``NodeExists``,
  ``BadVersion`` and ``NoNode`` may therefore be caused by the caller's own first attempt, so
  callers read the node before they assume another writer.
* A request may be rejected for its size (``TooLarge``); ``sizes.py`` splits large ones.
* An ephemeral node lives as long as the session that created it, and has no children.
* A watch fires once, for the first change after the read that set it. The caller sees the event
  before it sees any data written after the event.
"""

from asyncio import Future
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, IntEnum
from typing import Final, NamedTuple, Protocol, runtime_checkable

from kavka.runtime.time_slicing import gather_in_batches

ANY_VERSION: Final = -1


class StoreError(Exception):
    """The base class of metadata store errors."""


class NoNode(StoreError):
    """The node, or the parent of a node to be created, does not exist."""


class NodeExists(StoreError):
    """The node to be created already exists."""


class BadVersion(StoreError):
    """The node's version differs from the expected one, because it has been written since."""


class NotEmpty(StoreError):
    """A node to be deleted has children."""


class NoChildrenForEphemerals(StoreError):
    """The parent of a node to be created is ephemeral."""


class SessionExpired(StoreError):
    """The session has expired, and its ephemeral nodes are gone."""


class StoreClosed(SessionExpired):
    """The store is closed, and no new session will follow."""


class StoreUnavailable(StoreError):
    """The store could not be reached or could not write; the outcome may be unknown."""


class TooLarge(StoreError):
    """The request exceeds a limit of the store; sending it again cannot succeed."""


class MultiFailed(Exception):
    """An atomic transaction (``multi``) failed and changed nothing.

    ``index`` is the position of the operation that failed, and ``error`` is that operation's error.
    """

    def __init__(self, index: int, error: StoreError) -> None:
        super().__init__(f"operation {index}: {error}")
        self.index = index
        self.error = error


class Stat(NamedTuple):
    """A node's metadata (ZooKeeper's ``Stat``).

    ``czxid`` and ``mzxid`` are the increasing ids of the transactions that created and last
    modified the node. ``version`` counts changes of its data, and ``cversion`` changes of its
    children. ``ephemeral_owner`` is a session id, or 0 for a persistent node.
    """

    czxid: int
    mzxid: int
    ctime_ms: int
    mtime_ms: int
    version: int
    cversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int


class EventType(IntEnum):
    """The type of a watch event, with ZooKeeper's values."""

    CREATED = 1
    DELETED = 2
    CHANGED = 3
    CHILD = 4


class WatchEvent(NamedTuple):
    """A change to the node at ``path``, as delivered to the watches on that node."""

    type: EventType
    path: str


class SessionEvent(Enum):
    """A change in the connection to the store.

    After ``SUSPENDED`` nothing can be read or written, but the session may survive, in which case
    ``CONNECTED`` follows. After ``EXPIRED`` the session's ephemeral nodes and all watches are gone,
    and the caller must recreate them in a new session.
    """

    CONNECTED = "connected"
    SUSPENDED = "suspended"
    EXPIRED = "expired"


Watch = Callable[[WatchEvent], None]


class Create(NamedTuple):
    """The operation that creates a node, as part of an atomic transaction (``multi``)."""

    path: str
    data: bytes = b""
    ephemeral: bool = False
    sequence: bool = False


class SetData(NamedTuple):
    """The operation that replaces a node's data, as part of an atomic transaction (``multi``)."""

    path: str
    data: bytes
    version: int = ANY_VERSION


class Delete(NamedTuple):
    """The operation that deletes a childless node, as part of an atomic transaction (``multi``)."""

    path: str
    version: int = ANY_VERSION


class Check(NamedTuple):
    """The operation that fails its transaction (``multi``) unless the node has this version."""

    path: str
    version: int


Operation = Create | SetData | Delete | Check
MultiResult = str | Stat | None
"""The result of one operation in a ``multi``: the created path, the new ``Stat``, or None."""


def check_path(path: str, *, sequence: bool = False) -> None:
    """Raise ValueError if ``path`` is not a valid node path.

    The name of a ``sequence`` node may be empty, because digits are appended to it.
    """
    whole = path + "0" if sequence else path
    if not whole.startswith("/") or whole.endswith("/") or "//" in whole or "\0" in whole:
        raise ValueError(f"{path!r} cannot be the path of a node")


class MetadataStore(Protocol):
    """A session with a metadata store. All calls and callbacks run on the event loop."""

    @property
    def session_id(self) -> int:
        """The id of the current session, which owns the ephemeral nodes that it creates."""

    def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequence: bool = False
    ) -> Future[str]:
        """Create a node and return its path.

        With ``sequence``, a ten-digit sequence number is appended to the node's name. Raises
        ``NodeExists``, ``NoNode`` (no parent) or ``NoChildrenForEphemerals``.
        """

    def get(self, path: str, watch: Watch | None = None) -> Future[tuple[bytes, Stat]]:
        """Read a node. The watch is set only if the node exists, and fires on change or deletion.

        Raises ``NoNode``.
        """

    def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Future[Stat]:
        """Replace a node's data. Raises ``NoNode`` or ``BadVersion``."""

    def delete(self, path: str, version: int = ANY_VERSION) -> Future[None]:
        """Delete a node. Raises ``NoNode``, ``BadVersion`` or ``NotEmpty``."""

    def exists(self, path: str, watch: Watch | None = None) -> Future[Stat | None]:
        """Return a node's ``Stat``, or None if it does not exist.

        The watch is set either way, and fires on creation, change or deletion.
        """

    def children(self, path: str, watch: Watch | None = None) -> Future[list[str]]:
        """Return the names (not paths) of a node's children, in no particular order.

        The watch fires when a child is added or removed, or the node is deleted. Raises ``NoNode``.
        """

    def multi(self, operations: Sequence[Operation]) -> Future[list[MultiResult]]:
        """Apply the operations atomically and in order.

        Raises ``MultiFailed``, which identifies the first operation that failed.
        """

    def on_session_event(self, callback: Callable[[SessionEvent], None]) -> None:
        """Register a callback for session events."""

    async def close(self) -> None:
        """End the session, which deletes its ephemeral nodes. Pending operations fail."""


@runtime_checkable
class VerifyingStore(Protocol):
    """A store that reconnects, possibly to a server whose data has been replaced."""

    def verify_on_connect(self, path: str, accept: Callable[[bytes | None], bool]) -> None:
        """Count as disconnected after each reconnect, until ``accept`` returns true.

        ``accept`` gets the data of the node ``path``, or None if it does not exist.
        """

    def accept_earlier_server(self) -> None:
        """Let the next reconnect succeed even if the server lacks transactions seen so far."""


async def read_stats(store: MetadataStore, paths: Sequence[str]) -> dict[str, Stat]:
    """Return the ``Stat`` of each of these nodes that exists. Raises StoreError."""
    stats: dict[str, Stat] = {}
    nodes = await gather_in_batches(store.get, paths, 250)  # exists would need a request each
    for path, node in zip(paths, nodes, strict=True):
        if not isinstance(node, BaseException):
            stats[path] = node[1]
        elif not isinstance(node, NoNode):
            raise node
    return stats


async def is_applied(store: MetadataStore, operations: Sequence[Operation]) -> bool:
    """Return whether the store already reflects these writes. Raises StoreError."""
    nodes = await gather_in_batches(store.get, [operation.path for operation in operations])
    for operation, node in zip(operations, nodes, strict=True):
        if isinstance(node, NoNode):
            applied = isinstance(operation, Delete)
        elif isinstance(node, BaseException):
            raise node
        elif isinstance(operation, SetData):
            expected = operation.version in (ANY_VERSION, node[1].version - 1)
            applied = expected and node[0] == operation.data
        else:
            applied = isinstance(operation, Create) and node[0] == operation.data
        if not applied:
            return False
    return True


class Watches:
    """The data watches and child watches of one session. Not thread-safe."""

    __slots__ = ("_children", "_data")

    def __init__(self) -> None:
        self._data: dict[str, dict[Watch, None]] = {}
        self._children: dict[str, dict[Watch, None]] = {}

    def add(self, path: str, watch: Watch, *, of_children: bool) -> None:
        """Register ``watch`` for the next event on ``path``. Adding it twice has no effect."""
        watches = self._children if of_children else self._data
        watches.setdefault(path, {})[watch] = None

    def take(self, event: WatchEvent) -> list[Watch]:
        """Remove and return the watches that an event triggers, without duplicates."""
        fired: dict[Watch, None] = {}
        if event.type is not EventType.CHILD:
            fired.update(self._data.pop(event.path, {}))
        if event.type in (EventType.CHILD, EventType.DELETED):
            fired.update(self._children.pop(event.path, {}))
        return list(fired)

    def paths(self, *, of_children: bool) -> Iterable[str]:
        """Return the watched paths."""
        return list(self._children if of_children else self._data)

    def clear(self) -> None:
        """Remove all watches."""
        self._data.clear()
        self._children.clear()
