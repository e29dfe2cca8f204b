"""What a connection receives: bytes that are cut into frames, served, and answered together.

All connections receive into one shared buffer. What one readiness event brings is served as a
batch and answered by one send. The tail of a frame that is still incomplete is kept aside and put
in front of the next bytes; a frame larger than the shared buffer gets one of its own
(:class:`LargeFrame`), into which the rest is received straight.
"""

import socket
from collections.abc import Callable
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Final

from kavka.broker.network.pauses import MEMORY, TURN
from kavka.config.limits import FRAME_BYTES_MIN, REQUESTS_PER_TURN_MAX
from kavka.loggers import get_logger
from kavka.protocol.errors import MalformedFrame

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.network.large_frame import LargeFrame

log = get_logger("kavka.network")

_SIZE: Final = Struct(">i")
_FOREIGN: Final = 0x16 << 24  # read as a size, what other protocols begin with is no smaller

_SEND_AT: Final = 1 << 18  # answers of one batch go out early when they grow past this


class Receiving:
    """The requests of one connection, which comes with each call, as to :class:`Answering`."""

    __slots__ = ("_kept", "_large", "_proven", "_watched", "receive_into")

    def __init__(self, sock: socket.socket) -> None:
        self.receive_into: Callable[[memoryview], int] = sock.recv_into
        self._kept = b""  # bytes received and not yet served
        self._large: LargeFrame | None = None  # one that is still arriving, or being served
        self._proven = False  # has sent a frame of a believable size
        self._watched = False  # the loop tells when something arrives

    def watch(self, connection: "Connection") -> None:
        """Have the loop tell when something arrives."""
        if not self._watched:
            self._watched = True
            reader = connection.transport.reader(self)
            connection.hub.loop.add_reader(connection.socket.fileno(), reader, connection)

    def unwatch(self, connection: "Connection") -> None:
        """Leave to the kernel what arrives."""
        if self._watched:
            self._watched = False
            connection.hub.loop.remove_reader(connection.socket.fileno())

    def is_slow(self, connection: "Connection", seconds: float) -> bool:
        """Whether a large frame has hardly come on since this was last asked, ``seconds`` ago."""
        large = self._large
        return large is not None and large.is_slow(seconds, paused=connection.paused != 0)

    def keep_frame(self) -> bool:
        """See :meth:`Connection.keep_frame`."""
        return self._large is not None and self._large.keep()

    def receive_all(self, connection: "Connection") -> None:
        """:meth:`receive`, where the transport may hold more than it gives out at once."""
        self.receive(connection)
        connection.flush()  # what the transport itself has to say
        if connection.transport.buffered and not (
            connection.closed or connection.closing or connection.paused
        ):
            connection.end_turn()

    def receive(self, connection: "Connection") -> None:
        """Receive what has arrived, and serve it."""
        if connection.paused:
            self._stop_reading(connection)
            return
        if self._large is not None:
            self._receive_large(connection, self._large)
            return
        hub = connection.hub
        view = hub.received
        kept = self._kept
        have = len(kept)
        try:
            if have:
                view[:have] = kept
                count = self.receive_into(view[have:])
            else:
                count = self.receive_into(view)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            connection.lost(error)
            return
        if not count:
            self._end_of_stream(connection)
            return
        self._kept = b""
        connection.active = hub.now
        connection.traffic.bytes_in += count
        self._consume(connection, view, have + count)

    def _consume(self, connection: "Connection", view: memoryview, end: int) -> bool:
        """Serve every whole frame in ``view[:end]``, keep the rest, send the answers.

        False when the connection is now closed or paused.
        """
        answering = connection.answering
        out = answering.output.parts
        pos = queued = size = 0
        left = REQUESTS_PER_TURN_MAX
        most = connection.max_frame if self._proven else 0
        try:
            while end - pos >= 4:
                lane = connection.lane
                if lane is not None:
                    count, pos = lane.take(view, pos, end, left)
                    left -= count
                    if not left:
                        connection.end_turn()
                        break
                    if end - pos < 4:
                        break
                size = _SIZE.unpack_from(view, pos)[0]
                if not FRAME_BYTES_MIN <= size <= most:
                    self._check_size(connection, size, view, pos)
                    most = connection.max_frame
                stop = pos + 4 + size
                if stop > end:
                    if not connection.encrypted and stop <= len(view):
                        more = self._receive_more(connection, view[end:])
                        if more:
                            end += more
                            continue
                    break
                if lane is not None and lane.taken:
                    lane.run()
                    if connection.paused or connection.closed:
                        break
                answer = connection.service.serve(connection, view[pos + 4 : stop])
                pos = stop
                if answer.__class__ is bytes and answering.parked is None:
                    out.append(answer)
                    queued += len(answer)
                else:
                    queued += answering.add(connection, answer)
                left -= 1
                if queued > _SEND_AT:
                    answering.flush(connection)
                    queued = 0
                if connection.paused or connection.closed:
                    break
                if not left:
                    connection.end_turn()
                    break
            lane = connection.lane
            if lane is not None and lane.taken:
                lane.run()
        except Exception as error:
            answering.flush(connection)
            connection.fail(error)
            return False
        if pos < end and not connection.closed:
            self._keep(connection, view[pos:end], size)
        if out:
            answering.flush(connection)
        return not (connection.paused or connection.closed)

    def _receive_more(self, connection: "Connection", room: memoryview) -> int:
        """Receive what has come since of a request that is not whole yet.

        So it is served together with those before it, by one write and one answer. Whatever is
        wrong with the socket is found at its next readiness.
        """
        try:
            count = self.receive_into(room)
        except OSError:
            return 0
        connection.traffic.bytes_in += count
        return count

    def _keep(self, connection: "Connection", rest: memoryview, size: int) -> None:
        """Keep bytes for later: part of a frame, or whole frames when serving is paused."""
        if connection.paused or len(rest) < 4 or size + 4 <= len(connection.hub.received):
            self._kept = bytes(rest)
            return
        loan = connection.hub.buffers.take(size)
        if loan is None:
            self._kept = bytes(rest)
            self._wait_for_memory(connection)
        else:
            from kavka.broker.network.large_frame import LargeFrame

            self._large = LargeFrame(connection.hub.buffers, loan, rest[4:])

    def _wait_for_memory(self, connection: "Connection") -> None:
        connection.paused |= MEMORY
        connection.hub.buffers.call_when_freed(partial(connection.unpause, MEMORY))

    def _receive_large(self, connection: "Connection", large: "LargeFrame") -> None:
        room = large.room()
        if room is None:
            large.forgive()
            self._wait_for_memory(connection)
            return
        try:
            count = self.receive_into(room)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            connection.lost(error)
            return
        if not count:
            self._end_of_stream(connection)
            return
        connection.active = connection.hub.now
        connection.traffic.bytes_in += count
        if not large.received(count):
            return
        try:
            answer = connection.service.serve(connection, large.view)
            large.served(answer)
            connection.enqueue(answer)
        except Exception as error:
            large.served(None)
            connection.flush()
            connection.fail(error)
        self._drop_large()
        connection.flush()

    def drop(self) -> None:
        """What has been received is no longer wanted."""
        self._kept = b""
        self._drop_large()

    def _drop_large(self) -> None:
        large, self._large = self._large, None
        if large is not None:
            large.give_back()

    def _check_size(self, connection: "Connection", size: int, view: memoryview, pos: int) -> None:
        """The first frame of a connection, and every size out of bounds, come here."""
        if connection.lane is not None and connection.lane.taken:
            connection.lane.run()  # the last chance of what came before
        if not self._proven and size >= _FOREIGN:
            from kavka.broker.network.foreign import foreign_start

            start = bytes(view[pos : pos + 4])
            foreign = foreign_start(start, connection.endpoint.protocol, connection.hub.tls_ports())
            if foreign is not None:
                connection.traffic.misdirected += 1
                raise MalformedFrame(foreign)
        if size < connection.min_frame:
            raise MalformedFrame(f"a request of {size} bytes is too small to be one")
        if size > connection.max_frame:
            raise MalformedFrame(
                f"a request of {size} bytes exceeds socket.request.max.bytes={connection.max_frame}"
            )
        self._proven = True

    def _end_of_stream(self, connection: "Connection") -> None:
        """The peer has closed or half-closed: what waits is given up, what is ready still goes."""
        connection.closing = True
        self._stop_reading(connection)
        self._drop_large()
        connection.answering.cancel()
        if not connection.unsent:
            log.debug("peer closed the connection %s", connection.facts())
            connection.close()

    def _stop_reading(self, connection: "Connection") -> None:
        """Paused and something arrived: leave it to the kernel, but notice a peer that left."""
        if not connection.closing:
            try:
                # Requests that were kept are served before their sender's leaving counts.
                if not self._holds_requests(connection) and not connection.socket.recv(
                    1, socket.MSG_PEEK
                ):
                    self._end_of_stream(connection)
                    return
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                connection.lost(error)
                return
        self.unwatch(connection)

    def _holds_requests(self, connection: "Connection") -> bool:
        """Whether requests have been received that wait to be served; part of one does not."""
        return (
            bool(self._kept) and not connection.paused & MEMORY
        ) or connection.transport.undelivered

    def resume(self, connection: "Connection") -> None:
        """Go on after a pause: first with what was kept, then with what the kernel has."""
        connection.paused &= ~TURN
        if connection.closed or connection.closing or connection.paused:
            return
        kept = self._kept
        if kept:
            self._kept = b""
            view = connection.hub.received
            view[: len(kept)] = kept
            if not self._consume(connection, view, len(kept)):
                return
        self.watch(connection)
        if connection.transport.buffered:
            self.receive_all(connection)
