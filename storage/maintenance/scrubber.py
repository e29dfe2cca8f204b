"""Scrubbing: slow passes that verify all logs, to find damage while an intact replica exists.

Each log directory has its own pass, whose place is stored in ``.kavka_scrub``. Reads bypass the
page cache, so they see what the disk holds, and evict nothing. The scrubber also decides which
fetches are verified before they are sent, because clients skip or stop at a corrupt batch.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import LOG_OVERHEAD
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.time_slicing import iterate_timed
from kavka.storage.fs import FileSystem, is_out_of_descriptors, is_transient
from kavka.storage.integrity.file_buffer import read_around_errors
from kavka.storage.integrity.screen import SCREENED_BATCH_MAX, Screened, screen
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from kavka.storage.log.verification import confirm

logger = get_logger("kavka.storage.scrubber")

INTERVAL: Final = "log.scrub.interval.ms"
RATE: Final = "log.scrub.bytes.per.second"
VERIFIES_READS: Final = "log.verify.old.reads"
STATE_FILE: Final = ".kavka_scrub"
TICK_SECONDS: Final = 60.0
_RETRY_SECONDS: Final = 1.0
_CHUNK: Final = 1 << 20
_FIRST_PASS_SECONDS: Final = 600.0  # after a start, which has more urgent work
_READ_CREDIT_MAX: Final = 512 << 20  # for reads of new records; about a quarter of a CPU second
_READ_CREDIT_PER_SECOND: Final = 1 << 20
_READ_COST: Final = 256 << 10  # a task and a thread take as much CPU as verifying this many bytes
_TAIL_SHARE: Final = 16  # readers at the log end get this part of it


class InThread(Protocol):
    """A function that runs a job in a thread of a disk."""

    def __call__[T](self, job: Callable[[], T]) -> asyncio.Future[T]: ...


class ScrubbedDirectory(Protocol):
    """The part of a log directory that the scrubber uses."""

    path: str
    offline: str | None

    @property
    def logs(self) -> Iterable[Log]: ...


class DirectoryScrub:
    """The passes over one log directory. Owned by the event loop."""

    def __init__(
        self,
        directory: ScrubbedDirectory,
        config: BrokerConfig,
        fs: FileSystem,
        clock: Clock,
        in_thread: InThread,
    ) -> None:
        self.directory = directory
        self.ended_ms = -1  # when the last pass ended
        self.place: tuple[str, int] | None = None  # the running pass's partition and offset
        self.verified_bytes = 0  # since the broker started
        self._config = config
        self._fs = fs
        self._clock = clock
        self._in_thread = in_thread
        self._path = os.path.join(directory.path, STATE_FILE)
        self._started = self._saved = clock.monotonic()
        self._is_requested = False
        self._suspects: dict[Log, None] = {}
        self._wake = asyncio.Event()
        with suppress(OSError, ValueError):
            ended, *place = fs.read_bytes(self._path).decode().split()
            self.ended_ms = int(ended)
            if place:
                name, offset = place
                self.place = name, int(offset)

    @property
    def is_running(self) -> bool:
        """Whether a pass is running or has been requested."""
        return self._is_requested or self.place is not None

    def request(self, log: Log | None = None) -> None:
        """Verify one log next, or else start a pass from the beginning."""
        if log is None:
            self._is_requested = True
        else:
            self._suspects[log] = None
        self._wake.set()

    async def run(self) -> None:
        """Run the passes that are due or requested, until cancelled."""
        while self.directory.offline is None:
            self._wake.clear()
            await self._verify_suspects()
            if self._is_requested or (self.place is None and self._is_due()):
                self._is_requested, self.place = False, ("-", 0)
            if self.place is not None:
                await self._pass(*self.place)
                continue
            seconds = self._config.get_int(INTERVAL) / 1000
            pause = max(seconds, 1) if 0 <= seconds < TICK_SECONDS else TICK_SECONDS
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._wake.wait()

    def _is_due(self) -> bool:
        interval = self._config.get_int(INTERVAL)
        return (
            0 <= interval <= abs(self._clock.wall_ms() - self.ended_ms)
            and self._clock.monotonic() - self._started >= min(_FIRST_PASS_SECONDS, interval / 1000)
            and self._clock.monotonic() - self._saved >= 1
        )

    async def _verify_suspects(self) -> None:
        while self._suspects:
            log = next(iter(self._suspects))
            del self._suspects[log]
            await self._verify(log, 0)

    async def _pass(self, first: str, offset: int) -> None:
        logs = {str(each.topic_partition): each for each in self.directory.logs}
        async for name in iterate_timed(sorted(logs), self._clock.monotonic):
            if name >= first:
                await self._verify(logs[name], offset if name == first else 0, name)
            if self._is_requested or self.place is None or self.directory.offline:
                return
        self.place, self.ended_ms = None, self._clock.wall_ms()
        logger.info("Scrubbing pass ended path=%s partitions=%d", self.directory.path, len(logs))
        await self.save()

    async def save(self) -> None:
        """Store the place of the pass. If that fails, a restart only repeats work."""
        self._saved = self._clock.monotonic()
        text = " ".join(map(str, (self.ended_ms, *(self.place or ())))).encode()
        with suppress(OSError):
            await self._in_thread(partial(self._fs.atomic_write, self._path, text, sync=False))

    async def _verify(self, log: Log, offset: int, name: str = "") -> None:
        """Verify a log from ``offset``. ``name`` is set if this is part of a pass."""
        end, position = log.log_end_offset, 0
        segment: Segment | None = None
        while log.offline is None and offset < min(end, log.log_end_offset):
            if name:
                if self._is_requested or self.place is None:
                    return
                self.place = name, offset
                if self._clock.monotonic() - self._saved >= TICK_SECONDS:
                    await self.save()
                await self._verify_suspects()
            current = log.segments.floor(offset)
            offset = max(offset, current.base_offset)
            try:
                log.health.require_online()
                with log.health.during("read"):
                    if current is not segment:
                        is_inside = offset > current.base_offset
                        segment, position = (
                            current,
                            current.find_position(offset) if is_inside else 0,
                        )
                    known = [each for each in current.damage if each.position == position]
                    if known or position >= current.size:
                        after = known[0].last_offset + 1 if known else current.offset_limit
                        offset, segment = max(offset + 1, min(after, current.offset_limit)), None
                        continue
                    found = await self._step(log, current, position, offset)
            except KafkaError as error:
                cause = error.__cause__
                if isinstance(cause, OSError) and is_transient(cause):
                    segment = None
                    await asyncio.sleep(_RETRY_SECONDS)
                else:  # the file is missing, or the log is offline
                    offset = current.offset_limit
                continue
            position, offset = position + found.size, max(found.next_offset, offset + 1)
            if found.suspects:
                segment = None  # search again, since the position may no longer be a boundary
            self.verified_bytes += found.size
            await asyncio.sleep(found.cost / self._config.get_int(RATE))

    async def _step(self, log: Log, segment: Segment, position: int, offset: int) -> Screened:
        """Verify one chunk. Raises KafkaError and OSError."""
        fs, path, left = self._fs, segment.path, segment.size - position
        file = segment.file()

        def read() -> tuple[Screened, bool]:
            data, size = b"", min(_CHUNK, left)
            try:
                data = fs.read_uncached(path, size, position)
                first = int.from_bytes(data[8:LOG_OVERHEAD], "big") + LOG_OVERHEAD
                if size < first <= min(left, SCREENED_BATCH_MAX):
                    data = fs.read_uncached(path, size := first, position)
            except OSError as error:
                if is_out_of_descriptors(error):  # it says nothing about the stored bytes
                    raise
            found = screen(data, offset, left)
            if not found.suspects:
                return found, False
            cached = read_around_errors(fs, file, size, position)
            again = screen(cached, offset, left)
            return again, again.size > found.size

        found, is_cache_better = await self._in_thread(read)
        if log.offline is not None or log.segments.position_of([segment]) is None:
            return found._replace(suspects=[offset])
        if is_cache_better and segment.path == path and position + found.size <= segment.size:
            if fs.exists(path):
                logger.warning(
                    "Rewrote unreadable bytes from the page cache file=%s position=%d",
                    path,
                    position,
                )
                with suppress(OSError):  # a page was evicted meanwhile; the disk has not failed
                    fs.pwrite(file, fs.pread(file, found.size, position), position)
            else:
                segment.release()  # reopening it then finds it missing
                found.suspects.append(offset)
        confirm(log, found.suspects)
        # A wrong offset in the last batch must not make the pass skip records.
        wrong = [
            each for each in segment.damage if position <= each.position < position + found.size
        ]
        return found._replace(next_offset=wrong[0].base_offset) if wrong else found


class Scrubber:
    """The verification of one broker's logs. Owned by the event loop."""

    def __init__(self, config: BrokerConfig, fs: FileSystem, clock: Clock) -> None:
        self._config = config
        self._fs = fs
        self._clock = clock
        self._tasks: list[asyncio.Task[None]] = []
        self._credit, self._credited = float(_READ_CREDIT_MAX), clock.monotonic()
        self.directories: dict[str, DirectoryScrub] = {}
        config.on_change([INTERVAL], self._interval_changed)

    def add(self, directory: ScrubbedDirectory, in_thread: InThread) -> None:
        """Start scrubbing a log directory. ``in_thread`` runs a job in a thread of its disk."""
        scrub = DirectoryScrub(directory, self._config, self._fs, self._clock, in_thread)
        self.directories[directory.path] = scrub
        self._interval_changed(frozenset())
        self._tasks += (
            start_restarting(scrub.run),
            start_restarting(partial(self._age, directory)),
        )

    async def stop(self) -> None:
        """Stop scrubbing, and store where to resume."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for each in self.directories.values():
            if each.place is not None and each.directory.offline is None:
                await each.save()

    def _interval_changed(self, _: frozenset[str]) -> None:
        if self._config.get_int(INTERVAL) < 0:
            for each in self.directories.values():
                each.place = None

    # -- reads --------------------------------------------------------------------------------

    async def _age(self, directory: ScrubbedDirectory) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            async for each in iterate_timed([*directory.logs], self._clock.monotonic):
                each.age_records()

    def must_verify(self, log: Log, part: FetchSlice) -> bool:
        """Return whether to verify a slice before it is sent. If so, call :meth:`charge` later.

        Records older than a minute or two may have come back from the disk, and are always
        verified. Newer ones are verified while that takes next to no CPU.
        """
        if not self.directories:
            return False
        if part.first_offset_hint < log.old_before and self._config.get_bool(VERIFIES_READS):
            return True
        now = self._clock.monotonic()
        earned = (now - self._credited) * _READ_CREDIT_PER_SECOND
        self._credit, self._credited = min(self._credit + earned, _READ_CREDIT_MAX), now
        is_tail = part.size == part.available and not part.in_older_segment
        return self._credit > (_READ_CREDIT_MAX - _READ_CREDIT_MAX // _TAIL_SHARE) * is_tail

    def charge(self, log: Log, part: FetchSlice, cost: int) -> None:
        """Account for the verification of a slice."""
        if part.first_offset_hint >= log.old_before or not self._config.get_bool(VERIFIES_READS):
            self._credit = max(self._credit - cost - _READ_COST, -_READ_CREDIT_MAX / _TAIL_SHARE)
