"""The receiving half of a connection: bytes that have been read but not yet handled.

All connections of a broker read into one shared buffer, so an idle connection holds no buffer.
Bytes that are left over after a batch of requests are copied out, and put in front of the next
read. A frame that does not fit the shared buffer is received directly into a pooled buffer
(:class:`LargeFrame`).
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.network.responses import Pending
from kavka.config.limits import FRAME_BYTES_PER_SECOND_MIN

if TYPE_CHECKING:
    from kavka.broker.network.buffers import Allocation, BufferPool
    from kavka.broker.statistics.counters import ListenerTraffic

_TLS_HANDSHAKE: Final = b"\x16\x03"
_HTTP_METHODS: Final = frozenset(
    (b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI ")
)
_UNMEASURED: Final = -1
_READ_AHEAD_BYTES: Final = 4096


class ByteSource(Protocol):
    """A non-blocking socket, or a TLS session on top of one."""

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read into ``buffer`` and return the byte count, which is 0 at the end of the stream."""


class TlsSession(ByteSource, Protocol):
    """An established TLS session.

    The session buffers input of its own, for which the event loop reports no readiness event.
    """

    @property
    def has_data(self) -> bool:
        """Whether data is buffered."""

    @property
    def has_input(self) -> bool:
        """Whether the session has buffered data to return, or an end of stream to report."""

    def fail(self, error: OSError) -> str | None:
        """Handle a failure of the connection.

        If ``error`` is a TLS error, send the client a TLS alert and return a description of the
        error. Otherwise return None.
        """

    def send_close_notify(self) -> None:
        """End the session, without blocking."""


class FastPath(Protocol):
    """A shortcut for requests that have the same form as an earlier request on the connection.

    The fast path handles such requests directly in the receive buffer, without the dispatcher.
    """

    @property
    def taken(self) -> object:
        """A truthy value if requests accepted by :meth:`take` are waiting for :meth:`run`."""

    def take(self, view: memoryview, at: int, end: int, /) -> int:
        """Accept a bounded number of frames from the start of ``view[at:end]``. Never raises.

        Stop at a frame that is incomplete or needs the regular handler. Return the position after
        the last accepted frame. The accepted requests are handled either at once or in the next
        call of :meth:`run`.
        """

    def run(self) -> None:
        """Handle the requests that :meth:`take` has accepted. Raises as ``Service.serve`` does.

        The connection calls this method before it handles any later request, and before the receive
        buffer is reused.
        """


class RequestReader:
    """Input buffering for one connection.

    Methods that read raise BlockingIOError if nothing has arrived, EOFError at the end of the
    stream, and OSError if the connection is lost.
    """

    __slots__ = ("_buffer", "_source", "_traffic", "large", "leftover")

    def __init__(self, source: ByteSource, buffer: memoryview, traffic: "ListenerTraffic") -> None:
        """Read from ``source``. ``buffer`` is the receive buffer that all connections share."""
        self._source = source
        self._buffer = buffer
        self._traffic = traffic
        self.leftover = b""  # part of a frame, or whole frames if the connection is paused
        self.large: LargeFrame | None = None  # being received or handled

    def read(self) -> int:
        """Fill the shared receive buffer with the previous read's unhandled bytes, then new bytes.

        Return the position in the buffer at which the data ends.
        """
        leftover = self.leftover
        if leftover:
            start = len(leftover)
            self._buffer[:start] = leftover
            count = self._source.recv_into(self._buffer[start:])
            self.leftover = b""
        else:
            start = 0
            count = self._source.recv_into(self._buffer)
        if not count:
            raise EOFError
        self._traffic.bytes_in += count
        return start + count

    def read_more(self, end: int) -> int:
        """Receive more bytes into the shared buffer at position ``end``, and return their count.

        Return 0 on any error. The error is reported the next time the socket is readable.
        """
        try:
            count = self._source.recv_into(self._buffer[end:])
        except OSError:
            return 0
        self._traffic.bytes_in += count
        return count

    def read_ahead(self) -> bool:
        """Save a small request for later, unless bytes are waiting. Return whether it did."""
        if self.leftover or self.large is not None:
            return False
        start = max(len(self._buffer) - _READ_AHEAD_BYTES, 0)
        self.save(start, start + self.read_more(start))
        return bool(self.leftover)

    def save(self, start: int, end: int) -> None:
        """Copy unhandled bytes out of the shared buffer."""
        self.leftover = bytes(self._buffer[start:end])

    def restore(self) -> int:
        """Move the saved unhandled bytes back into the receive buffer; return their count."""
        leftover, self.leftover = self.leftover, b""
        self._buffer[: len(leftover)] = leftover
        return len(leftover)

    def start_large(self, pool: "BufferPool", size: int, start: int, end: int) -> bool:
        """Start receiving a request that is too large for the shared buffer into a pooled buffer.

        The part received so far, including the size prefix, lies between ``start`` and ``end`` in
        the shared buffer. Return False if the pool has no memory available.
        """
        allocation = pool.allocate(size)
        if allocation is None:
            self.save(start, end)
            return False
        self.large = LargeFrame(pool, allocation, self._buffer[start + 4 : end])
        return True

    def read_large(self) -> bool:
        """Read more of the large frame. Return False if the pool grants no memory for it."""
        assert self.large is not None
        count = self.large.fill_from(self._source)
        self._traffic.bytes_in += count
        return count > 0

    def clear(self) -> None:
        """Drop the saved unhandled bytes, and any large request that is being received."""
        self.leftover = b""
        large, self.large = self.large, None
        if large is not None:
            large.release()


class LargeFrame:
    """A request that is received into a buffer of its own."""

    __slots__ = ("_allocation", "_detached", "_filled", "_filled_at_check", "_pool", "view")

    def __init__(self, pool: "BufferPool", allocation: "Allocation", received: memoryview) -> None:
        self._pool = pool
        self._allocation: Allocation | None = allocation
        self._detached: Allocation | None = None  # taken by the running handler
        self.view = memoryview(allocation.buffer)[: allocation.size]
        self._filled = len(received)
        self._filled_at_check = _UNMEASURED
        self.view[: self._filled] = received

    @property
    def complete(self) -> bool:
        """Whether the whole frame has arrived."""
        return self._filled == len(self.view)

    def fill_from(self, source: ByteSource) -> int:
        """Read more of the request from ``source``, and return the number of bytes read.

        Return 0 without reading if the memory pool's budget is exhausted.
        """
        allocation = self._allocation
        assert allocation is not None
        if self._filled == allocation.granted and not self._pool.extend(allocation):
            self._filled_at_check = _UNMEASURED  # waiting for memory is not the client's fault
            return 0
        count = source.recv_into(self.view[self._filled : allocation.granted])
        if not count:
            raise EOFError
        self._filled += count
        return count

    def is_stalled(self, seconds: float, *, paused: bool) -> bool:
        """Return whether too few bytes have arrived since the last call, ``seconds`` ago."""
        before = self._filled_at_check
        self._filled_at_check = _UNMEASURED if paused else self._filled
        minimum = FRAME_BYTES_PER_SECOND_MIN * seconds
        return before != _UNMEASURED and self._filled - before < minimum

    def detach(self) -> bool:
        """Let the running request handler keep this frame's buffer after the handler returns.

        Return False if the buffer has already been handed over or released.
        """
        allocation, self._allocation = self._allocation, None
        if allocation is None:
            return False
        self._pool.mark_complete(allocation)
        self._detached = allocation
        return True

    def handled(self, response: object) -> None:
        """Return the frame's buffer to the pool once the request of ``response`` has taken effect.

        This applies only if the request handler kept the buffer by calling :meth:`detach`.
        """
        allocation, self._detached = self._detached, None
        if allocation is None:
            return
        if isinstance(response, Pending) and not response.done:
            response.when_applied = partial(_give_back, self._pool, allocation, response)
        else:
            self._pool.discard(allocation)

    def release(self) -> None:
        """Return the buffer to the pool, unless a request handler kept it with :meth:`detach`."""
        allocation, self._allocation = self._allocation, None
        if allocation is not None:
            self._pool.release(allocation)


def _give_back(pool: "BufferPool", allocation: "Allocation", response: Pending) -> None:
    """Return the buffer of an applied request. A fresh one would cost a fault for each page."""
    may_be_in_use = response.cancelled or response.error is not None  # its work was not awaited
    if may_be_in_use:
        pool.discard(allocation)
    else:
        pool.release(allocation)


def wrong_protocol(
    prefix: bytes, protocol: str, tls_ports: Callable[[], Sequence[int]]
) -> str | None:
    """Return an explanation if a client's first four bytes are HTTP or TLS, otherwise None."""
    if prefix in _HTTP_METHODS:
        return f"the peer speaks HTTP, but this listener speaks {protocol}"
    if prefix.startswith(_TLS_HANDSHAKE):
        ports = "/".join(map(str, tls_ports()))
        advice = f"use {ports}" if ports else "and this broker has no TLS listener"
        return (
            f"TLS on plaintext port: the peer started a TLS handshake, but this listener speaks "
            f"{protocol}, {advice}"
        )
    return None
