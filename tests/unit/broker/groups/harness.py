"""A group coordinator without a broker, with an in-memory log and a manual clock."""

import heapq
from collections.abc import Callable, Iterable
from itertools import count

from kavka.broker.groups.coordinator import GroupCoordinator
from kavka.broker.groups.model import JoinParams, JoinResult, LeavingMember, SyncParams, SyncResult
from kavka.broker.groups.offset_manager import CommitParams, FetchedOffset, PartitionErrors
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.broker.groups.settings import GroupSettings
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    Record,
    build_batch,
    iter_batches,
    iter_records,
    read_header,
    stamp,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import ManualClock

AT_ONCE = GroupSettings(initial_rebalance_delay_ms=0)
T0 = TopicPartition("t", 0)
T1 = TopicPartition("t", 1)
DAY = 86_400.0


class Timers:
    """An implementation of ``call_later`` on a manual clock."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._cancelled: set[int] = set()
        self._numbers = count()

    class Handle:
        def __init__(self, timers: "Timers", number: int) -> None:
            self._timers = timers
            self._number = number

        def cancel(self) -> None:
            self._timers._cancelled.add(self._number)

    def call_later(self, delay: float, callback: Callable[[], None]) -> "Timers.Handle":
        assert delay >= 0
        number = next(self._numbers)
        heapq.heappush(self._heap, (self.clock.monotonic() + delay, number, callback))
        return Timers.Handle(self, number)

    def pop_due(self) -> Callable[[], None] | None:
        """Remove and return the next callback that is due now, if there is one."""
        while self._heap and self._heap[0][0] <= self.clock.monotonic():
            _, number, callback = heapq.heappop(self._heap)
            if number not in self._cancelled:
                return callback
        return None

    def advance(self, seconds: float) -> None:
        """Advance the clock, running each callback at its due time."""
        end = self.clock.monotonic() + seconds
        while self._heap and self._heap[0][0] <= end:
            due, number, callback = heapq.heappop(self._heap)
            self.clock.advance(max(due - self.clock.monotonic(), 0.0))
            if number not in self._cancelled:
                callback()
        self.clock.advance(max(end - self.clock.monotonic(), 0.0))


class View:
    def __init__(self, data: bytes) -> None:
        self._data = data

    def view(self) -> memoryview:
        return memoryview(self._data)


class MemoryLog:
    """In-memory partitions of ``__consumer_offsets``.

    If ``replicates`` is true, appends are replicated immediately. Otherwise they wait for
    :meth:`replicate`.
    """

    def __init__(self) -> None:
        self.batches: dict[int, list[bytes]] = {}
        self.ends: dict[int, int] = {}
        self.replicates = True
        self.waiting: list[tuple[int, Callable[[ErrorCode], None]]] = []
        self.append_error: ErrorCode | None = None  # if set, appends fail with this error
        self.read_error: ErrorCode | None = None
        self.batches_a_read = 1_000_000

    def append(self, partition: int, batch: bytearray) -> int:
        if self.append_error is not None:
            raise KafkaError(self.append_error)
        header = read_header(batch)
        first = self.ends.get(partition, 0)
        stamp(batch, 0, first, 0)
        self.batches.setdefault(partition, []).append(bytes(batch))
        self.ends[partition] = first + header.last_offset_delta + 1
        return first

    def when_replicated(
        self,
        partition: int,
        end_offset: int,
        timeout_ms: int,
        callback: Callable[[ErrorCode], None],
    ) -> None:
        assert end_offset <= self.ends.get(partition, 0)
        if self.replicates:
            callback(ErrorCode.NONE)
        else:
            self.waiting.append((partition, callback))

    def bounds(self, partition: int) -> tuple[int, int]:
        if self.read_error is not None:
            raise KafkaError(self.read_error)
        return 0, self.ends.get(partition, 0)

    def read(self, partition: int, offset: int, max_bytes: int) -> View | None:
        found = [b for b in self.batches.get(partition, []) if read_header(b).next_offset > offset]
        return View(b"".join(found[: self.batches_a_read])) if found else None

    def finds_damage(self, partition: int, offset: int, max_bytes: int) -> bool:
        return False

    def unreadable(self, partition: int, error: OSError) -> None:
        self.read_error = ErrorCode.KAFKA_STORAGE_ERROR

    # -- test controls ----------------------------------------------------------------------

    def replicate(self, code: ErrorCode = ErrorCode.NONE, number: int | None = None) -> None:
        """Complete the first ``number`` replication waits (by default, all) with ``code``."""
        due = self.waiting[:number]
        del self.waiting[: len(due)]
        for _, callback in due:
            callback(code)

    def fail_partition(self, partition: int, code: ErrorCode) -> None:
        due = [entry for entry in self.waiting if entry[0] == partition]
        self.waiting = [entry for entry in self.waiting if entry[0] != partition]
        for _, callback in due:
            callback(code)

    def records(self, partition: int) -> list[Record]:
        data = b"".join(self.batches.get(partition, []))
        return [
            record
            for position, _, _ in iter_batches(data)
            for record in iter_records(data, position, read_header(data, position), 1 << 20)
        ]

    def append_records(
        self,
        partition: int,
        records: Iterable[tuple[bytes | None, bytes | None]],
        *,
        producer_id: int = -1,
        codec: int = 0,
    ) -> None:
        """Append records directly, bypassing the coordinator; transactional with a producer."""
        numbered = [Record(i, 0, key, value) for i, (key, value) in enumerate(records)]
        batch = build_batch(
            numbered,
            base_offset=0,
            codec=codec,
            producer_id=producer_id,
            producer_epoch=0 if producer_id >= 0 else -1,
            transactional=producer_id >= 0,
        )
        self.append(partition, bytearray(batch))


class PendingResponse:
    """A response callback that stores the response in ``result``, which is None until then."""

    def __init__(self) -> None:
        self.result: JoinResult | SyncResult | None = None

    def __call__(self, result: JoinResult | SyncResult) -> None:
        assert self.result is None, "a request gets only one response"
        self.result = result

    @property
    def joined(self) -> JoinResult:
        assert isinstance(self.result, JoinResult)
        return self.result

    @property
    def synced(self) -> SyncResult:
        assert isinstance(self.result, SyncResult)
        return self.result


class Harness:
    """A started coordinator that has loaded all of its ``partitions``."""

    def __init__(
        self, settings: GroupSettings = AT_ONCE, partitions: int = 1, log: MemoryLog | None = None
    ) -> None:
        self.settings = settings
        self.clock = ManualClock()
        self.timers = Timers(self.clock)
        self.log = log or MemoryLog()
        self.threads: list[Callable[[], None]] = []  # work handed to threads
        self.in_thread = False  # if True, that work waits for run_threads()
        self.partitions = partitions
        numbers = count(1)
        self.groups = GroupCoordinator(
            settings,
            self.log,
            self.clock,
            self.timers.call_later,
            self.offload,
            lambda: partitions,
            lambda: str(next(numbers)),
        )
        self.groups.start()
        for partition in range(partitions):
            self.groups.on_elected(partition, 0)

    def offload(self, work: Callable[[], int], done: Callable[[int | BaseException], None]) -> None:
        def run() -> None:
            try:
                outcome: int | BaseException = work()
            except Exception as error:
                outcome = error
            done(outcome)

        if self.in_thread:
            self.threads.append(run)
        else:
            run()

    def run_threads(self, number: int = 1) -> None:
        for _ in range(number):
            self.threads.pop(0)()

    def reload(self, partition: int = 0) -> None:
        """Lose a partition and become its leader again."""
        self.groups.on_resigned(partition)
        self.groups.on_elected(partition, 1)

    # -- requests ---------------------------------------------------------------------------

    def join(
        self,
        group: str = "g",
        member_id: str = "",
        *,
        instance_id: str | None = None,
        client_id: str = "c",
        session_ms: int = 10_000,
        protocol_type: str = "consumer",
        metadata: bytes = b"",
        version: int = 3,
    ) -> PendingResponse:
        response = PendingResponse()
        join = JoinParams(
            member_id,
            instance_id,
            client_id,
            "/127.0.0.1",
            session_ms,
            60_000,
            protocol_type,
            (("range", metadata),),
            needs_known_id=version >= 4,
            can_skip_assignment=version >= 9,
        )
        self.groups.join(group, join, response)
        return response

    def sync(
        self,
        member_id: str,
        generation: int,
        group: str = "g",
        assignments: dict[str, bytes] | None = None,
    ) -> PendingResponse:
        response = PendingResponse()
        sync = SyncParams(
            member_id, None, generation, None, None, tuple((assignments or {}).items())
        )
        self.groups.sync(group, sync, response)
        return response

    def leave(self, group: str, leaves: list[LeavingMember]) -> tuple[ErrorCode, list[ErrorCode]]:
        responses: list[tuple[ErrorCode, list[ErrorCode]]] = []
        self.groups.leave(group, leaves, lambda error, errors: responses.append((error, errors)))
        (only,) = responses
        return only

    def stable(self, group: str = "g", metadata: bytes = b"") -> str:
        """Create a Stable group with one member; return the member id."""
        joined = self.join(group, metadata=metadata).joined
        assert joined.error is ErrorCode.NONE
        synced = self.sync(
            joined.member_id, joined.generation, group, {joined.member_id: b"all"}
        ).synced
        assert synced.assignment == b"all"
        return joined.member_id

    def start_commit(
        self,
        offsets: dict[TopicPartition, CommittedOffset],
        group: str = "g",
        member_id: str = "",
        generation: int = -1,
        version: int = 9,
    ) -> list[PartitionErrors]:
        """Start a commit; return a list that receives the results."""
        results: list[PartitionErrors] = []
        self.groups.offsets.commit(
            CommitParams(
                group_id=group,
                member_id=member_id,
                instance_id=None,
                generation=generation,
                offsets=list(offsets.items()),
                knows_epochs=version >= 9,
            ),
            results.append,
        )
        return results

    def commit(
        self,
        offset: int,
        partition: TopicPartition = T0,
        group: str = "g",
        member_id: str = "",
        generation: int = -1,
        version: int = 9,
    ) -> ErrorCode:
        value = CommittedOffset(offset, commit_timestamp=self.clock.wall_ms())
        (results,) = self.start_commit({partition: value}, group, member_id, generation, version)
        return results[partition]

    def fetch(self, group: str = "g", partition: TopicPartition = T0) -> int | ErrorCode:
        """Return the committed offset, -1 if there is none, or the error."""
        error, found = self.groups.offsets.fetch(group, [partition])
        if error is not ErrorCode.NONE:
            return error
        (only,) = found
        assert isinstance(only, FetchedOffset)
        if only.error is not ErrorCode.NONE:
            return only.error
        return -1 if only.value is None else only.value.offset

    def delete_groups(self, *groups: str) -> dict[str, ErrorCode]:
        results: list[dict[str, ErrorCode]] = []
        self.groups.cleanup.delete_groups(groups, results.append)
        (only,) = results
        return only

    def delete_offsets(
        self, group: str, *partitions: TopicPartition
    ) -> tuple[ErrorCode, PartitionErrors]:
        results: list[tuple[ErrorCode, PartitionErrors]] = []
        self.groups.cleanup.delete_offsets(
            group, partitions, lambda error, outcome: results.append((error, outcome))
        )
        (only,) = results
        return only


def subscription(*topics: str) -> bytes:
    names = b"".join(len(t).to_bytes(2, "big") + t.encode() for t in topics)
    return b"\x00\x03" + len(topics).to_bytes(4, "big") + names + b"\xff\xff\xff\xff"
