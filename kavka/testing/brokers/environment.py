"""The simulated environment of test brokers: their clock, disks and inter-broker network."""

import asyncio
import errno
import os
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from kavka.broker.controlled_time import ControlledClock, ControlledLoop
from kavka.runtime.clock import real_wall_ms
from kavka.storage.directories.meta import BOOT_ID
from kavka.storage.fs import Buffer, DiskSpace, File, FileSystem
from kavka.storage.memory_fs import MemoryFileSystem

if TYPE_CHECKING:
    from kavka.broker.world import World

MEMORY_DIRECTORY: Final = "/kavka"
"""The log directory of a broker that uses a :class:`MemoryDisk`."""

_MEMORY_BYTES: Final = 4 << 30
_LOOP_TIMEOUT_SECONDS: Final = 10.0  # a loop that is shutting down may never respond
_RESET_SECONDS: Final = 600.0  # the longest default interval of retention and expiry checks


# -- clock --------------------------------------------------------------------------------------


class FixtureClock(ControlledClock):
    """The clock of test brokers, which can be reset between tests.

    If a test changes the date with freezegun or time-machine, this clock reports the changed date
    too. The brokers' timers are not affected by those libraries, and keep running in real time.
    """

    def __init__(self) -> None:
        super().__init__()
        self._thread = threading.local()

    def wall_ms(self) -> int:
        try:
            date_ms = self._system.wall_ms()
        except IndexError:  # freezegun is not thread-safe, and the test is just leaving a freeze
            date_ms = real_wall_ms()
        if getattr(self._thread, "not_before_real_date", False):
            date_ms = max(date_ms, real_wall_ms())
        return date_ms + round(self._wall_offset * 1000)

    @contextmanager
    def not_before_real_date(self) -> Iterator[None]:
        """Keep the clock from reporting a date before the real one, within the ``with`` block.

        This affects only the current thread, and matters when a test has frozen time in the past.
        librdkafka and clients in other processes still stamp records with the real date. If the
        broker compared those timestamps with the frozen date, it would reject the records as being
        in the future.
        """
        self._thread.not_before_real_date = True
        try:
            yield
        finally:
            self._thread.not_before_real_date = False

    def reset(self) -> None:
        """Reset the date to the system's date, and fire the timers left over from the last test.

        The monotonic clock cannot move back, so it is moved forward far enough for all those timers
        to fire. Firing the timers ends throttling and frees deleted segments. It also restarts the
        intervals of periodic checks, so that the checks run at the same point in every test.
        """
        self._wall_offset = 0.0
        self._advance_timers(_RESET_SECONDS)


# -- disks --------------------------------------------------------------------------------------


class FaultyDisk(FileSystem):
    """The real file system, with writes that fail on demand."""

    write_error = 0
    """The errno that every write fails with, or 0 if writes succeed."""

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        if create:
            self._check(path)
        return super().open(path, write=write, create=create, exclusive=exclusive)

    def pwrite(self, file: File, data: Buffer, offset: int) -> None:
        self._check(file.path)
        super().pwrite(file, data, offset)

    def pwritev(self, file: File, buffers: Sequence[Buffer], offset: int) -> None:
        self._check(file.path)
        super().pwritev(file, buffers, offset)

    def allocate(self, file: File, offset: int, length: int) -> None:
        self._check(file.path)
        super().allocate(file, offset, length)

    def fdatasync(self, file: File) -> None:
        # No real sync: test data does not have to survive a power loss.
        if self.write_error != errno.ENOSPC:  # what a full disk has accepted, it can sync
            self._check(file.path)

    def shared_volume(self, paths: Sequence[str]) -> str | None:
        # Report no shared volume, so that every sync calls fdatasync, which a test can make fail.
        return None

    def map(self, file: File, length: int, *, offset: int = 0, write: bool = False) -> memoryview:
        """Map a file into memory for reading. Raises OSError if a writable mapping is requested.

        This class could not make writes through a mapping fail on demand. Refusing the mapping
        makes the log fall back to ordinary write calls, which this class can make fail.
        """
        if write:
            raise OSError(errno.ENODEV, os.strerror(errno.ENODEV), file.path)
        return super().map(file, length, offset=offset)

    def disk_space(self, path: str) -> DiskSpace:
        space = super().disk_space(path)
        return space._replace(free=0) if self.write_error == errno.ENOSPC else space

    def _check(self, path: str) -> None:
        if self.write_error:
            raise OSError(self.write_error, os.strerror(self.write_error), path)


class MemoryDisk(FaultyDisk, MemoryFileSystem):
    """An in-memory file system, with writes that fail on demand."""

    def __init__(self) -> None:
        super().__init__(_MEMORY_BYTES)
        # A constant boot id shows a killed broker that it has not lost any unsynced data.
        self.mkdir(os.path.dirname(BOOT_ID), parents=True)
        self.atomic_write(BOOT_ID, b"test")

    def snapshot(self) -> "MemoryDisk":
        """Return a copy that later writes to this disk do not change."""
        disk = MemoryDisk()
        disk.copy_from(self)
        return disk


def with_metadata_in_memory(world: "World", cleanup: ExitStack) -> "World":
    """Return a copy of the broker environment ``world`` that keeps its metadata in memory.

    The in-memory metadata store lasts until ``cleanup`` is closed.
    """
    from kavka.replication.store.in_memory import SharedTree

    tree = SharedTree()
    cleanup.callback(tree.close)
    return world._replace(open_store=lambda config, directory, clock: tree.open(clock))


# -- inter-broker network -----------------------------------------------------------------------


class Links:
    """The network links between the brokers of a cluster, which tests can cut.

    Brokers connect to each other with ``loop.create_connection``, so each one runs on a
    :class:`LinkedLoop` that checks the link first. Client connections are not affected.
    """

    def __init__(self) -> None:
        self._cut: set[frozenset[int]] = set()
        self._brokers_by_port: dict[int, int] = {}
        self._loops: dict[int, LinkedLoop] = {}

    def new_loop(self, clock: ControlledClock, broker: int) -> "LinkedLoop":
        """Create the event loop for a broker that is starting."""
        loop = self._loops[broker] = LinkedLoop(clock, self, broker)
        clock.register(loop)
        return loop

    def register_port(self, broker: int, port: int) -> None:
        """Record the port of a broker's inter-broker listener."""
        self._brokers_by_port[port] = broker

    def broker_at(self, port: int) -> int:
        """Return the id of the broker that listens on ``port``, or -1."""
        return self._brokers_by_port.get(port, -1)

    def is_cut(self, one: int, other: int) -> bool:
        """Return whether the link between two brokers is cut."""
        return frozenset((one, other)) in self._cut

    def cut(self, one: int, other: int) -> None:
        """Cut a link in both directions, and wait until its connections are closed."""
        self._cut.add(frozenset((one, other)))
        waiting = []
        for local, remote in ((one, other), (other, one)):
            loop = self._loops.get(local)
            if loop is not None and loop.is_running():
                done = threading.Event()
                loop.call_soon_threadsafe(loop.disconnect, remote, done)
                if not loop.paused:
                    waiting.append(done)
        for done in waiting:
            done.wait(_LOOP_TIMEOUT_SECONDS)

    def heal(self) -> None:
        """Restore all links."""
        self._cut.clear()


class LinkedLoop(ControlledLoop):
    """The event loop of one broker in a test cluster.

    The loop refuses to connect to another broker if the test has cut the link to that broker.
    """

    def __init__(self, clock: ControlledClock, links: Links, broker: int) -> None:
        super().__init__(clock)
        self._links = links
        self._broker = broker
        self._peer_transports: dict[int, WeakSet[asyncio.Transport]] = {}
        self._isolated = False

    async def create_connection(
        self, protocol_factory: Any, host: Any = None, port: Any = None, **options: Any
    ) -> Any:
        peer = self._links.broker_at(port)
        if self._can_reach(peer):
            sock = socket.socket()  # asyncio would create it with the class that a test has patched
            try:
                sock.setblocking(False)
                await self.sock_connect(sock, (host, port))
            except BaseException:
                sock.close()
                raise
            transport, protocol = await super().create_connection(
                protocol_factory, sock=sock, **options
            )
            if self._can_reach(peer):  # the link may have been cut while connecting
                self._peer_transports.setdefault(peer, WeakSet()).add(transport)
                return transport, protocol
            transport.abort()
        raise OSError(errno.EHOSTUNREACH, "No route to host")

    def _can_reach(self, peer: int) -> bool:
        return not (self._isolated or self._links.is_cut(self._broker, peer))

    def disconnect(self, peer: int, done: threading.Event | None = None) -> None:
        """Abort the connections to one broker, then set ``done``."""
        for transport in list(self._peer_transports.pop(peer, ())):
            transport.abort()
        if done is not None:
            self.call_soon(done.set)  # after the protocols' connection_lost

    def isolate(self) -> None:
        """Abort all outgoing connections and fail all new ones."""
        self._isolated = True
        for peer in list(self._peer_transports):
            self.disconnect(peer)
