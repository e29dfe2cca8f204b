"""Partition ownership and coordinator loading, for all coordinators.

A group id or transactional id belongs to the partition that it hashes to, and the leader of that
partition is its coordinator. A new leader first replays the partition, and responds with
COORDINATOR_LOAD_IN_PROGRESS until that is done (Kafka's ``CoordinatorLoader``).

Loading runs in a thread, in steps of a few milliseconds. The partitions take steps in rotation, so
a small one does not wait for a large one. Only one step runs at a time: more threads would not be
faster, and each would compete with the event loop for the interpreter lock.

A load that meets a shortage, such as of descriptors, starts over after a backoff, and its partition
still counts as loading. After any other error, only an election or a repair starts another load.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from struct import unpack
from typing import Final

from kavka.broker.coordination.replay import StateReplay
from kavka.broker.coordination.shortages import is_shortage, retry_seconds
from kavka.broker.coordination.state_log import StateLog, StateLogSlice
from kavka.broker.coordination.timers import CallLater, Offload
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.clock import Clock
from kavka.runtime.name_cache import name_cache

STEP_BYTES: Final = 256 * 1024  # read in one step
STEP_RECORDS: Final = 1_000  # decoded in one step


def string_hash(text: str) -> int:
    """Return Java's ``String.hashCode``, a signed 32-bit hash of the UTF-16 code units."""
    encoded = text.encode("utf-16-be", "surrogatepass")
    value = 0
    for unit in unpack(f">{len(encoded) // 2}H", encoded):
        value = (31 * value + unit) & 0xFFFFFFFF
    return value - (1 << 32) if value & 0x80000000 else value


@name_cache(1_024)
def partition_for(key: str, partitions: int) -> int:
    """Return the partition of an internal topic that a group id or transactional id maps to."""
    value = string_hash(key)
    # As in Kafka's Utils.abs(), the smallest INT32 has no positive counterpart and maps to 0.
    return (0 if value == -(1 << 31) else abs(value)) % partitions


class OwnedPartition:
    """A coordinator partition that this broker leads. Subclasses hold the loaded state."""

    __slots__ = ("failed", "has_met_shortage", "index", "leader_epoch", "loading")

    def __init__(self, index: int, leader_epoch: int) -> None:
        self.index = index
        self.leader_epoch = leader_epoch
        self.loading = True
        self.failed = False  # loading failed; incomplete state must not be served
        self.has_met_shortage = False  # while loading


class _Load[P: OwnedPartition, R: StateReplay]:
    """The progress of loading one partition."""

    __slots__ = ("began", "offset", "owned", "replay", "shortages")

    def __init__(self, owned: P, replay: R, began: float, shortages: int) -> None:
        self.owned = owned
        self.replay = replay
        self.began = began
        self.shortages = shortages  # that have ended earlier attempts
        self.offset = 0  # next offset to read


class PartitionOwnership[P: OwnedPartition, R: StateReplay]:
    """The partitions of a coordinator's internal topic that this broker leads, and their loader.

    ``new_partition`` creates a partition object from its index and leader epoch. ``new_replay``
    creates a :class:`StateReplay`, which rebuilds a partition's state from its records. When all
    records have been read, ``on_loaded`` receives the partition and the replay, and returns how
    many groups or other entries were loaded. It may meet a shortage only before it changes any
    state. ``label`` names that kind of entry in log messages, for example "Groups".
    """

    def __init__(
        self,
        log: StateLog,
        clock: Clock,
        call_later: CallLater,
        offload: Offload,
        new_partition: Callable[[int, int], P],
        new_replay: Callable[[], R],
        on_loaded: Callable[[P, R], int],
        label: str,
        logger: logging.Logger,
    ) -> None:
        self._log = log
        self._clock = clock
        self._call_later = call_later
        self._offload = offload
        self._new_partition = new_partition
        self._new_replay = new_replay
        self._on_loaded = on_loaded
        self._label = label
        self._logger = logger
        self._owned: dict[int, P] = {}
        self._steps: deque[tuple[_Load[P, R], Callable[[], int]]] = deque()  # waiting to run
        self._is_stepping = False
        self._when_idle: list[Callable[[], None]] = []

    def __iter__(self) -> Iterator[P]:
        return iter(list(self._owned.values()))

    def get(self, index: int) -> P | None:
        return self._owned.get(index)

    @property
    def loading(self) -> bool:
        """True while any partition is loading."""
        return any(owned.loading for owned in self._owned.values())

    def failed_partitions(self) -> list[int]:
        """Return the partitions that could not be loaded, even if that is being retried."""
        return [
            owned.index
            for owned in self._owned.values()
            if owned.failed or (owned.loading and owned.has_met_shortage)
        ]

    def when_idle(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` as soon as no partition is loading, which may be immediately."""
        if self.loading:
            self._when_idle.append(callback)
        else:
            callback()

    def has_skipped_epoch(self, index: int, leader_epoch: int) -> bool:
        """Return whether another broker may have led an owned partition before this epoch."""
        known = self._owned.get(index)
        return known is not None and leader_epoch > known.leader_epoch + 1

    def elected(self, index: int, leader_epoch: int) -> None:
        """Take ownership of a partition and start loading it, unless it is already owned."""
        known = self._owned.get(index)
        if known is not None and not known.failed:
            # This broker was already the leader, so no other broker has written to the partition.
            known.leader_epoch = leader_epoch
            return
        owned = self._owned[index] = self._new_partition(index, leader_epoch)
        self._begin(owned, shortages=0)

    def resigned(self, index: int) -> P | None:
        """Give up a partition. Return it for unloading, or None if it was not owned."""
        owned = self._owned.pop(index, None)
        self._notify_if_idle()
        return owned

    # -- loading ----------------------------------------------------------------------------

    def _is_current(self, owned: P) -> bool:
        return self._owned.get(owned.index) is owned

    def _begin(self, owned: P, shortages: int) -> None:
        if self._is_current(owned):
            self._advance(_Load(owned, self._new_replay(), self._clock.monotonic(), shortages))
            self._run_next_step()

    def _advance(self, load: _Load[P, R]) -> None:
        """Queue the next chunk of a partition for loading in a thread, or finish the loading.

        The log end offset is looked up again for each chunk, because transaction markers can be
        appended during loading. No marker is missed, because loading finishes in the same event
        loop callback as the last lookup.
        """
        index = load.owned.index
        try:
            first, end = self._log.bounds(index)
            offset = max(load.offset, first)
            part = self._log.read(index, offset, STEP_BYTES) if offset < end else None
        except KafkaError as error:
            self._failed(load, error)
            return
        if part is None and not load.replay.undecoded:
            self._loaded(load)
        else:
            self._steps.append((load, partial(_step, load.replay, part, offset, end)))

    def _run_next_step(self) -> None:
        while self._steps and not self._is_stepping:
            load, step = self._steps.popleft()
            if self._is_current(load.owned):
                self._is_stepping = True
                self._offload(step, partial(self._step_done, load))

    def _step_done(self, load: _Load[P, R], outcome: int | BaseException) -> None:
        self._is_stepping = False
        try:
            if isinstance(outcome, BaseException):
                self._failed(load, outcome)
                if not is_shortage(outcome):
                    self._report_unreadable(load, outcome)
            elif self._is_current(load.owned):
                load.offset = outcome
                self._advance(load)
        finally:
            self._run_next_step()  # a failure of one partition must not stop the others

    def _report_unreadable(self, load: _Load[P, R], error: BaseException) -> None:
        is_damage = self._log.finds_damage(load.owned.index, load.offset, STEP_BYTES)
        if isinstance(error, OSError) and not is_damage:
            self._log.unreadable(load.owned.index, error)

    def _loaded(self, load: _Load[P, R]) -> None:
        owned = load.owned
        load.replay.finish()
        owned.loading = False
        try:
            found = self._on_loaded(owned, load.replay)
        except OSError as error:  # from the import of a module that is used for the first time
            owned.loading = True
            self._failed(load, error)
            return
        if found:
            self._logger.info(
                "%s loaded partition=%d found=%d ms=%d",
                self._label,
                owned.index,
                found,
                (self._clock.monotonic() - load.began) * 1000,
            )
        self._notify_if_idle()

    def _failed(self, load: _Load[P, R], error: BaseException) -> None:
        owned = load.owned
        if not self._is_current(owned):
            return
        if is_shortage(error):
            self._logger.error(
                "%s failed to load, retrying partition=%d error=%s", self._label, owned.index, error
            )
            owned.has_met_shortage = True
            shortages = load.shortages + 1
            self._call_later(retry_seconds(shortages), partial(self._begin, owned, shortages))
            return
        owned.loading = False
        owned.failed = True
        self._logger.error(
            "%s failed to load and are unavailable partition=%d error=%r",
            self._label,
            owned.index,
            error,
            exc_info=error if not isinstance(error, KafkaError) else None,
        )
        self._notify_if_idle()

    def _notify_if_idle(self) -> None:
        if self._when_idle and not self.loading:
            callbacks, self._when_idle = self._when_idle, []
            for callback in callbacks:
                callback()


def _step(replay: StateReplay, part: StateLogSlice | None, offset: int, end: int) -> int:
    """Load one chunk of a partition, in a thread, and return the next offset to read.

    ``part`` holds the batches that were read at ``offset``, which are passed to ``replay``. Once
    the log end offset ``end`` is reached, each call also decodes a limited number of the collected
    records.
    """
    if part is not None:
        previous, offset = offset, replay.feed(part.view())
        if not previous < offset <= end:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE, "the log has no complete batch at this offset"
            )
    if part is None or offset >= end:
        replay.decode(STEP_RECORDS)
    return offset
