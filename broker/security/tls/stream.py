"""A TLS session over a non-blocking socket, with bounded memory.

OpenSSL reads and writes memory buffers (BIOs), and this module moves bytes between those buffers
and the socket. This is several times cheaper than asyncio's own TLS transport.

Ciphertext is received into one buffer that all sessions share. A session keeps at most one such
buffer's worth of undecrypted input, and at most one chunk of encrypted output that the socket has
not accepted.
"""

import contextlib
import socket
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from kavka.broker.network.responses import Disconnect
from kavka.broker.network.writer import SEGMENT_TRUNCATED, ResponseWriter, in_memory
from kavka.broker.security.tls.failures import session_failure
from kavka.config.limits import TLS_CHUNK_BYTES
from kavka.runtime import platform
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.statistics.counters import ListenerTraffic
    from kavka.protocol.schema import Buffer

log = get_logger("kavka.network")

_RECEIVE_BYTES: Final = 1 << 17  # ciphertext per read; a paused session may keep this much
_RECORD_BYTES: Final = 1 << 14  # plaintext in the largest TLS record
_RECORD_WIRE_BYTES: Final = 5 + _RECORD_BYTES + 2048  # ciphertext in the largest TLS record
_FEED_BYTES: Final = 1 << 15  # written to the incoming BIO at a time, since a BIO never shrinks
_VECTOR_MAX: Final = 64  # buffers in one vectored send
_SEND_BYTES_MAX: Final = 1 << 20  # per call, before yielding; encrypting this takes about 0.3 ms


class ScratchBuffers:
    """Temporary buffers that all TLS sessions of one event loop share.

    A session must not rely on their content after its method returns, because the next session
    overwrites the buffers.
    """

    __slots__ = ("ciphertext", "plaintext")

    def __init__(self) -> None:
        self.ciphertext = memoryview(bytearray(_RECEIVE_BYTES))
        self.plaintext = memoryview(bytearray(TLS_CHUNK_BYTES))


def _whole_records_end(data: "memoryview | bytes", start: int, end: int) -> int:
    """Return the position in ``data`` after the complete TLS records that begin at ``start``.

    The scan stops after about 32 KB. The caller passes only these complete records to OpenSSL,
    because passing an incomplete record wastes as much time as decrypting a complete record takes.
    A record that exceeds the TLS size limit is treated as complete, so that OpenSSL gets the record
    and rejects it.
    """
    stop, enough = start, start + _FEED_BYTES
    while end - stop >= 5:
        following = stop + 5 + (data[stop + 3] << 8 | data[stop + 4])
        if following > end:
            return end if following - stop > _RECORD_WIRE_BYTES else stop
        stop = following
        if stop >= enough:
            break
    return stop


class TlsStream:
    """A server-side TLS session and its socket (Kafka's ``SslTransportLayer``)."""

    __slots__ = (
        "_broken",
        "_ended",
        "_incoming",
        "_offset",
        "_outgoing",
        "_received",
        "_sock",
        "_ssl",
        "_unsent",
        "backlog",
        "scratch",
    )

    def __init__(
        self, context: ssl.SSLContext, sock: socket.socket, scratch: ScratchBuffers
    ) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._sock = sock
        self.scratch = scratch
        self._received = b""  # ciphertext that OpenSSL has not been given yet
        self._unsent: list[bytes] = []  # ciphertext
        self._offset = 0  # bytes of _unsent[0] that have been sent
        self.backlog = 0  # bytes of ciphertext that are waiting for the socket
        self._ended = False  # the peer has sent close_notify
        self._broken = False

    @property
    def session(self) -> ssl.SSLObject:
        """The OpenSSL session, which has the version, cipher suite and peer certificate."""
        return self._ssl

    # -- input -----------------------------------------------------------------------------

    @property
    def has_data(self) -> bool:
        """Whether :meth:`recv_into` can return data without reading the socket."""
        return bool(
            self._incoming.pending
            or _whole_records_end(self._received, 0, len(self._received))
            or self._ssl.pending()
        )

    @property
    def has_input(self) -> bool:
        """Whether a read would return data or the end of the stream without reading the socket."""
        return self._ended or self.has_data

    def do_handshake(self, *, is_first: bool) -> bool:
        """Read once and advance the handshake. Return whether it is finished.

        The first step is the costly one, and is skipped if the peer has already disconnected.
        Raises SSLError if it fails, EOFError if the peer disconnects, and any socket error.
        """
        data, end = self._receive()
        if end == len(self._received):
            raise EOFError
        if is_first and self._has_peer_left():
            raise EOFError
        pos = 0
        try:
            while (stop := _whole_records_end(data, pos, end)) > pos:
                self._incoming.write(data[pos:stop])
                pos = stop
                with contextlib.suppress(ssl.SSLWantReadError):
                    self._ssl.do_handshake()
                    return True
        finally:
            self._received = bytes(data[pos:end])
            self._collect()
        return False

    def _has_peer_left(self) -> bool:
        try:
            return not self._sock.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False

    def recv_into(self, view: memoryview, /) -> int:
        """Decrypt into ``view``, reading the socket at most once, and return the byte count.

        As with a socket, 0 is the end of the stream. Raises SSLError and any socket error.
        """
        if self._ended:
            return 0
        session, incoming = self._ssl, self._incoming
        # Given a buffer, read() returns a count, which its type stub does not say.
        read = cast("Callable[[int, memoryview], int]", session.read)
        total, size = 0, len(view)
        if session.pending():
            total = read(size, view)
        data: memoryview | bytes = self._received
        pos, end = 0, len(data)
        received = False
        while not self._ended:
            while total < size and incoming.pending:
                try:
                    count = read(size - total, view[total:] if total else view)
                except ssl.SSLWantReadError:
                    continue  # the record carried no application data
                if not count:
                    self._ended = True
                    break
                total += count
            if total == size:
                break
            stop = _whole_records_end(data, pos, end)
            if stop > pos:
                incoming.write(data[pos:stop])
                pos = stop
                continue
            if received or total:
                break
            self._received = bytes(data[pos:end])
            data, stop = self._receive()
            if stop == len(self._received):
                return 0
            pos, end = 0, stop
            received = True
        self._received = bytes(data[pos:end])
        if self._outgoing.pending:  # the reply to a key update
            self._collect()
        if not total and not self._ended:
            raise BlockingIOError
        return total

    def _receive(self) -> tuple[memoryview, int]:
        """Put the unprocessed ciphertext and then newly received bytes into the scratch buffer.

        Return the buffer and the number of bytes in it.
        """
        buffer, kept = self.scratch.ciphertext, self._received
        start = len(kept)
        if not start:
            return buffer, self._sock.recv_into(buffer)
        buffer[:start] = kept
        return buffer, start + self._sock.recv_into(buffer[start:])

    # -- output ----------------------------------------------------------------------------

    def encrypt(self, data: "Buffer") -> None:
        """Encrypt all of ``data`` and queue it for :meth:`flush`."""
        write = self._ssl.write
        if len(data) <= _RECORD_BYTES:
            if data:
                write(data)
                self._collect()
            return
        with memoryview(data) as view:
            for start in range(0, len(view), _RECORD_BYTES):
                write(view[start : start + _RECORD_BYTES])
                self._collect()

    def _collect(self) -> None:
        """Move OpenSSL's encrypted output from its memory buffer (BIO) to the send queue.

        This is called after every TLS record, because a BIO never releases memory once it has
        grown.
        """
        data = self._outgoing.read()
        if data:
            self._unsent.append(data)
            self.backlog += len(data)

    def flush(self) -> bool:
        """Send queued ciphertext, and return whether none is left. Raises OSError."""
        unsent = self._unsent
        while unsent:
            head = memoryview(unsent[0])[self._offset :] if self._offset else unsent[0]
            try:
                if len(unsent) == 1:
                    sent = self._sock.send(head)
                else:
                    sent = platform.send_buffers(self._sock, [head, *unsent[1:_VECTOR_MAX]])
            except BlockingIOError, InterruptedError:
                return False
            self.backlog -= sent
            sent += self._offset
            finished = 0
            while finished < len(unsent) and sent >= len(unsent[finished]):
                sent -= len(unsent[finished])
                finished += 1
            del unsent[:finished]
            self._offset = sent
        return True

    def drop_unsent(self) -> None:
        """Drop the queued ciphertext, because the peer has disconnected."""
        self._unsent.clear()
        self._offset = self.backlog = 0

    # -- closing ---------------------------------------------------------------------------

    def fail(self, error: OSError) -> str | None:
        """Handle an error that occurred on the connection.

        For a TLS error, sends an alert to the peer and returns a description of the error. For any
        other error, does nothing and returns None.
        """
        if not isinstance(error, ssl.SSLError):
            return None
        self._broken = True
        self.send_alert()
        return session_failure(error)

    def send_alert(self) -> None:
        """Send the alert that OpenSSL has queued, if that is possible without blocking."""
        self._collect()
        try:
            self.flush()
        except OSError:
            log.debug("Peer disconnected before the TLS alert was sent")

    def send_close_notify(self) -> None:
        """End the session, if that is possible without blocking."""
        if self._broken:
            return
        with contextlib.suppress(ssl.SSLError, ValueError):  # do not wait for the peer's reply
            self._ssl.unwrap()
        self._collect()
        with contextlib.suppress(OSError):  # the peer has disconnected
            self.flush()


class TlsWriter(ResponseWriter):
    """A response writer that encrypts. Zero-copy is impossible, so files are read in chunks."""

    __slots__ = ("_stream",)

    def __init__(self, sock: socket.socket, stream: TlsStream, traffic: "ListenerTraffic") -> None:
        super().__init__(sock, traffic)
        self._stream = stream

    @property
    def has_unsent(self) -> bool:
        """Whether plaintext or ciphertext is waiting for the socket."""
        return bool(self.ready or self._stream.backlog)

    @property
    def unsent_bytes(self) -> int:
        """Memory held by the plaintext and ciphertext that are waiting for the socket.

        A file range that is still to be sent needs a chunk of ciphertext at a time.
        """
        backlog = self._stream.backlog
        if not all(map(in_memory, self.ready)):
            backlog = max(backlog, TLS_CHUNK_BYTES)
        return super().unsent_bytes + backlog

    def drop_unsent(self) -> None:
        """Drop the plaintext and ciphertext that are waiting for the socket."""
        super().drop_unsent()
        self._stream.drop_unsent()

    def send(self) -> bool:
        """Encrypt and send as much as the socket accepts, and return whether nothing is left."""
        stream, ready = self._stream, self.ready
        budget = _SEND_BYTES_MAX
        while stream.flush():
            if not ready:
                self.has_large_parts = False
                return True
            if budget <= 0:
                return False
            count = self._encrypt_chunk()
            self._traffic.bytes_out += count
            self.bytes_sent += count
            budget -= count
        return False

    def _encrypt_chunk(self) -> int:
        """Encrypt up to one chunk from the head of the queue, and return its plaintext size."""
        ready, stream, start = self.ready, self._stream, self._offset
        head = ready[0]
        if in_memory(head) and (len(ready) == 1 or len(head) - start >= _RECORD_BYTES):
            stop = min(len(head), start + TLS_CHUNK_BYTES)
            stream.encrypt(head if stop - start == len(head) else memoryview(head)[start:stop])
            if stop < len(head):
                self._offset = stop
            else:
                del ready[0]
                self._offset = 0
            return stop - start
        chunk = stream.scratch.plaintext
        used = finished = 0  # bytes in the chunk, and parts that were copied to their end
        for part in ready:
            size = (len(part) if in_memory(part) else part.size) - start
            count = min(size, TLS_CHUNK_BYTES - used)
            target = chunk[used : used + count]
            if in_memory(part):
                target[:] = memoryview(part)[start : start + count]
            elif part.read_into(target, start) < count:
                raise Disconnect(SEGMENT_TRUNCATED)
            used += count
            if count < size:
                start += count
                break
            finished += 1
            start = 0
            if used == TLS_CHUNK_BYTES:
                break
        stream.encrypt(chunk[:used])
        del ready[:finished]
        self._offset = start
        return used
