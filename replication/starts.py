"""Start numbers, which tell a broker's process from all earlier ones (compare Kafka's KIP-903).

A broker id outlives its processes, and a new process can have fewer records than the last. An
earlier process must therefore never speak for it. It could do so through a fetch or a leader's ISR
write that is still on its way, or because it only hung, and resumes after it was replaced.

The start number is the version of the znode ``/kavka/starts/ID``. Three rules involve it, each
within one transaction:

1. A starting process raises the number, unless the id is registered. Only then does it read the
   partitions' states, and leave the ISRs for which it may lack records (``unclean_start.py``).
2. From then on, a process writes only if its number is still the latest (``fenced_store.py``).
   Whatever an earlier process has written, its successor therefore reads. That includes the
   registration, so a registered broker has the latest number, and a replaced one never returns.
3. A follower's fetches carry its number, and a leader adds the follower to an ISR only if the
   number of that fetch is still the latest. ZooKeeper orders the ISR write and the next start.
   If the write comes first, the new process finds itself in the ISR, and leaves after a loss. If
   the start comes first, the write fails.

The fetches of an ISR member also acknowledge records, which involves no write. A leader therefore
rejects a fetch if ZooKeeper has shown it a higher number (``FollowerStarts``). That can take long,
so from the moment that it proposes a process for the ISR, it also ignores the offsets of all
earlier ones (``Partition.ignores_fetch``). A leader can restart within its epoch and forget
that, so each broker reads all numbers before it registers.

The znodes are never deleted, because a number that starts over could match an earlier process.

The number travels in the rack id of Fetch v11, which no leader uses for a follower. Kafka and older
releases neither send nor check it. A fetch without a number is therefore served unchecked.
"""

from asyncio import Future
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication import znodes
from kavka.replication.store.base import (
    BadVersion,
    Check,
    Create,
    Delete,
    MetadataStore,
    MultiFailed,
    NodeExists,
    SetData,
    Stat,
)
from kavka.replication.store.retrying import SessionRetryingStore

_PREFIX: Final = "start:"
_DIGITS_MAX: Final = 9  # a znode's version has 32 bits


async def next_start(store: MetadataStore, broker_id: int) -> int | None:
    """Increase a broker's start number and return it, or return None if the id is registered.

    Raises StoreError.
    """
    store = SessionRetryingStore(store)
    path = znodes.start_path(broker_id)
    with suppress(NodeExists):
        await store.create(path)
    # ZooKeeper has no other way to make a transaction depend on the absence of a znode.
    registration = znodes.broker_path(broker_id)
    require_unregistered = Create(registration), Delete(registration)
    while True:
        # Without the version, the late write of a killed start would outdate its successor.
        _, latest = await store.get(path)
        try:
            await store.multi([*require_unregistered, SetData(path, b"", latest.version)])
        except MultiFailed as failure:
            if isinstance(failure.error, NodeExists):
                return None
            if not isinstance(failure.error, BadVersion):
                raise failure.error from None
        else:
            return latest.version + 1


def require_latest(broker_id: int, start: int) -> Check:
    """Return the operation that fails its transaction unless ``start`` is the latest number."""
    return Check(znodes.start_path(broker_id), start)


def to_rack_id(start: int) -> str:
    """Return the rack id for the fetches of a follower with this start number."""
    return f"{_PREFIX}{start}"


def from_rack_id(rack_id: str) -> int | None:
    """Return the start number in the rack id of a follower's fetch, or None if it has none."""
    digits = rack_id.removeprefix(_PREFIX)
    is_number = digits != rack_id and digits.isdecimal() and len(digits) <= _DIGITS_MAX
    return int(digits) if is_number else None


class FollowerStarts:
    """The followers' start numbers, as this leader has read them. Owned by the event loop.

    Only ZooKeeper is believed. The number in a fetch proves nothing, because its sender may have
    got it from a ZooKeeper that has since been rebuilt. A lagging server can only show too low a
    number, which rejects no follower wrongly.
    """

    def __init__(self, store: MetadataStore, is_alive: Callable[[int], bool]) -> None:
        """Begin without numbers. ``is_alive`` returns whether a broker is registered."""
        self.confirmed: dict[tuple[int, str], int] = {}
        """The numbers by broker id and rack id, so that a healthy fetch needs one lookup."""
        self._store = store
        self._is_alive = is_alive
        self._latest: dict[int, int] = {}  # the same numbers by broker id
        self._reading: set[int] = set()

    async def load(self) -> None:
        """Read the numbers of all brokers. Call this after ``next_start``. Raises StoreError."""
        store = SessionRetryingStore(self._store)
        for name in filter(str.isdecimal, await store.children(znodes.STARTS)):
            self._note(int(name), await store.exists(znodes.start_path(int(name))))

    def check_unconfirmed(self, broker_id: int, start: int) -> None:
        """Raise STALE_BROKER_EPOCH if ZooKeeper has shown a higher number than ``start``.

        The number is also read again, for later fetches. This one does not wait, so that
        replication goes on without ZooKeeper.
        """
        # A fetch can name any id, so only those of the cluster are read.
        if broker_id not in self._reading and self._is_alive(broker_id):
            self._reading.add(broker_id)
            read = self._store.exists(znodes.start_path(broker_id))
            read.add_done_callback(partial(self._on_read, broker_id))
        if start < self._latest.get(broker_id, 0):
            raise KafkaError(ErrorCode.STALE_BROKER_EPOCH)

    def _on_read(self, broker_id: int, read: "Future[Stat | None]") -> None:
        self._reading.remove(broker_id)
        if read.cancelled() or read.exception() is not None:
            return  # the next fetch tries again
        self._note(broker_id, read.result())

    def _note(self, broker_id: int, stat: Stat | None) -> None:
        self._latest[broker_id] = 0 if stat is None else stat.version
        self.confirmed = {(each, to_rack_id(start)): start for each, start in self._latest.items()}
