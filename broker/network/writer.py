"""The sending half of a connection: response ordering and zero-copy writes.

Requests are pipelined, but responses must leave in request order. A response passes through up to
two queues. While an earlier request is still pending, it is *held*. After that it is *ready*, and
waits only for the socket. All ready responses are sent together, and large slices of log segments
are sent with ``sendfile``.
"""

import socket
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeIs, cast

from kavka.broker.network.responses import Disconnect, Pending
from kavka.config.limits import TLS_CHUNK_BYTES
from kavka.runtime import platform

if TYPE_CHECKING:
    from kavka.broker.network.responses import Part
    from kavka.broker.statistics.counters import ListenerTraffic
    from kavka.protocol.schema import Buffer
    from kavka.storage.log.fetch_slice import FetchSlice

type EncodedResponse = bytes | list[Part] | None
"""A response as it is sent: one bytes object, a list of parts, or None for no response."""

SEGMENT_TRUNCATED: Final = "a log segment was truncated while a response was being sent from it"
"""The reason logged when a connection is closed because its response cannot be completed.

Closing is the only option: the response's size prefix has already been sent, so an error response
can no longer replace the response.
"""

_BUFFERS: Final = (bytes, bytearray, memoryview)
_VECTOR_MAX: Final = 64  # buffers in one vectored send
_JOIN_BYTES_MAX: Final = 1 << 16  # up to this size, joining is cheaper than a vectored send
_INLINE_SLICE_BYTES_MAX: Final = 1 << 14  # up to this size, copying is cheaper than sendfile
_SEND_BYTES_MAX: Final = 4 << 20  # per call, before yielding to the event loop


def in_memory(part: "Part") -> "TypeIs[Buffer]":
    """Return whether ``part`` is a buffer, and not a slice of a file."""
    return isinstance(part, _BUFFERS)


def size_of(parts: "Sequence[Part]") -> int:
    """Return the size of ``parts`` on the wire."""
    size = 0
    for part in parts:
        size += len(part) if isinstance(part, _BUFFERS) else part.size
    return size


def memory_of(response: "EncodedResponse") -> int:
    """Return how many bytes of memory ``response`` occupies, not counting parts sent from files."""
    if response is None:
        return 0
    if isinstance(response, bytes):
        return len(response)
    size = 0
    for part in response:
        if isinstance(part, _BUFFERS):
            size += len(part)
    return size


def memory_to_send(slices: "Iterable[FetchSlice]", tls: bool) -> int:
    """Return how many bytes of memory a writer needs to send these ranges of log files."""
    copied = streamed = 0
    for part in slices:
        if part.size > _INLINE_SLICE_BYTES_MAX:
            streamed += part.size
        else:
            copied += part.size
    return copied + min(streamed, TLS_CHUNK_BYTES) if tls else copied


class ResponseWriter:
    """The responses of one connection that have not been sent yet."""

    __slots__ = (
        "_held_bytes",
        "_offset",
        "_socket",
        "_traffic",
        "append",
        "blocked_bytes",
        "bytes_sent",
        "has_large_parts",
        "held",
        "in_flight",
        "ready",
    )

    def __init__(self, sock: socket.socket, traffic: "ListenerTraffic") -> None:
        self._socket = sock
        self._traffic = traffic
        self.held: deque[Pending | EncodedResponse] | None = (
            None  # from the oldest pending request on
        )
        self.in_flight = 0  # requests that are still pending
        self.ready: list[Part] = []
        self.append: Callable[[bytes], None] = self.ready.append
        """A faster way to queue a response that is a single bytes object.

        Use it in place of :meth:`add` only while no earlier request is pending (``held`` is None).
        """
        self._offset = 0  # bytes of ready[0] that have been sent
        self.has_large_parts = False  # a large buffer, a file slice or a partly sent part
        self.bytes_sent = 0  # omits small responses that the socket accepted at once
        self._held_bytes = 0
        self.blocked_bytes = 0  # unsent_bytes at the last recount()

    # -- ordering -------------------------------------------------------------------------

    def add(self, response: "EncodedResponse") -> int:
        """Queue a response, and return how many bytes of memory the response occupies.

        Small ranges of log files in the response are read at once. Raises OSError if that fails.
        """
        if response is None:
            return 0
        if self.held is None:
            return self._add_ready(response)
        size = memory_of(response)
        self.held.append(response)
        self._held_bytes += size
        return size

    def reserve(self, pending: Pending) -> int:
        """Reserve the next position in the response order for the delayed response ``pending``.

        Return the length of the queue of responses that cannot be sent yet, including ``pending``.
        """
        if self.held is None:
            self.held = deque()
        self.held.append(pending)
        self.in_flight += 1
        return len(self.held)

    def complete(self, pending: Pending, encode: "Callable[[Pending], EncodedResponse]") -> bool:
        """Encode the completed ``pending``, and release it and the responses behind it for sending.

        Return False if an earlier request is still pending, in which case nothing can be sent yet.
        If ``encode`` raises, the exception propagates only once all earlier responses have been
        released.
        """
        self.in_flight -= 1
        held = self.held
        assert held is not None
        if held[0] is not pending:
            # Encode now, so that the response takes less memory and counts for backpressure.
            try:
                response = encode(pending)
            except Exception:
                return False  # raised again when the request reaches the head of the queue
            held[held.index(pending)] = response
            self._held_bytes += memory_of(response)
            return False
        while held:
            head = held[0]
            if head.__class__ is Pending:
                if not head.done:
                    return True
                response = encode(head)
            else:
                response = cast(EncodedResponse, head)
                self._held_bytes -= memory_of(response)
            held.popleft()
            if response is not None:
                self._add_ready(response)
        self.held = None
        return True

    def cancel_held(self) -> None:
        """Cancel the pending requests, and drop the responses behind them."""
        held, self.held = self.held, None
        self.in_flight = self._held_bytes = 0
        for entry in held or ():
            if isinstance(entry, Pending) and not entry.done:
                entry.cancel()

    def clear(self) -> None:
        """Drop everything that has not been sent."""
        self.drop_unsent()
        self.cancel_held()

    def drop_unsent(self) -> None:
        """Drop the responses that are waiting for the socket."""
        self.ready.clear()
        self._offset = 0

    def _add_ready(self, response: "bytes | list[Part]") -> int:
        """Queue a response for sending, and return how many bytes of memory it occupies."""
        if isinstance(response, bytes):
            self.ready.append(response)
            return len(response)
        size = 0
        for part in response:
            if isinstance(part, _BUFFERS):
                size += len(part)
                self.has_large_parts |= len(part) > _JOIN_BYTES_MAX
            elif part.size > _INLINE_SLICE_BYTES_MAX:
                self.has_large_parts = True
            else:
                part = part.view()
            self.ready.append(part)
        return size

    # -- memory accounting ----------------------------------------------------------------

    @property
    def has_unsent(self) -> bool:
        """Whether any bytes are waiting for the socket."""
        return bool(self.ready)

    @property
    def unsent_bytes(self) -> int:
        """The bytes of memory occupied by the responses that are waiting for the socket.

        A buffer that is partly sent still occupies all of its memory.
        """
        return memory_of(self.ready)

    @property
    def queued_bytes(self) -> int:
        """The bytes of memory that count towards the connection's output limit.

        These are the responses that wait behind a pending request, plus the unsent responses as of
        the last :meth:`recount`.
        """
        return self._held_bytes + self.blocked_bytes

    def recount(self) -> None:
        """Recompute how much memory the unsent responses occupy, for :attr:`queued_bytes`.

        This method is slow, so call it only when the socket is full.
        """
        self.blocked_bytes = self.unsent_bytes

    # -- sending --------------------------------------------------------------------------

    def send(self) -> bool:
        """Send as much as the socket accepts, and return whether nothing is left.

        Raises OSError if the connection is lost, and Disconnect if a segment was truncated.
        """
        if self.has_large_parts:
            return self._send_parts()
        ready: list[Any] = self.ready  # only small buffers
        data = ready[0] if len(ready) == 1 else b"".join(ready)
        try:
            sent = self._socket.send(data)
        except BlockingIOError, InterruptedError:
            sent = 0
        self._traffic.bytes_out += sent
        if sent == len(data):
            ready.clear()
            return True
        ready[:] = (data,)
        self._offset = sent
        self.has_large_parts = True
        return False

    def _send_parts(self) -> bool:
        ready: list[Any] = self.ready
        budget = _SEND_BYTES_MAX
        while ready:
            head = ready[0]
            try:
                if head.__class__ in _BUFFERS:  # isinstance() is much slower for a log slice
                    sent = self._send_buffers()
                else:
                    sent = self._send_slice(head, budget)
            except BlockingIOError, InterruptedError:
                return False
            self._traffic.bytes_out += sent
            self.bytes_sent += sent
            if self._offset:  # a partial write: the socket is full
                return False
            budget -= sent
            if budget <= 0 and ready:
                return False
        self.has_large_parts = False
        return True

    def _send_buffers(self) -> int:
        """Send the in-memory buffers at the front of the queue; return the count of bytes sent."""
        buffers: list[Buffer] = []
        total = flags = 0
        for part in self.ready:
            if not isinstance(part, _BUFFERS):
                flags = platform.MSG_MORE  # let the slice that follows share the packet
                break
            if len(buffers) == _VECTOR_MAX:
                break
            buffers.append(part)
            total += len(part)
        if self._offset:
            buffers[0] = memoryview(buffers[0])[self._offset :]
            total -= self._offset
        if len(buffers) == 1:
            sent = self._socket.send(buffers[0], flags)
        elif total <= _JOIN_BYTES_MAX:
            sent = self._socket.send(b"".join(buffers), flags)
        else:
            sent = platform.send_buffers(self._socket, buffers, flags)
        if sent == total:
            del self.ready[: len(buffers)]
            self._offset = 0
        else:
            self._advance(sent)
        return sent

    def _advance(self, sent: int) -> None:
        """Drop the first ``sent`` bytes from the send queue.

        Those bytes must all belong to in-memory buffers, and not to ranges of log files.
        """
        sent += self._offset
        finished = 0
        while sent >= (size := len(cast("Buffer", self.ready[finished]))):
            sent -= size
            finished += 1
        del self.ready[:finished]
        self._offset = sent

    def _send_slice(self, part: "FetchSlice", limit: int) -> int:
        left = part.size - self._offset
        count = left if left < limit else limit
        sent = part.file.send_to(self._socket, part.position + self._offset, count)
        if not sent:
            raise Disconnect(SEGMENT_TRUNCATED)
        if sent == left:
            del self.ready[0]
            self._offset = 0
        else:
            self._offset += sent
        return sent
