"""Optional socket options and calls."""

import contextlib
import os
import select
import socket
from collections.abc import Sequence
from typing import Final

from kavka.runtime.platform.system import LINUX, UNSUPPORTED, WINDOWS, Buffer

MSG_MORE: Final[int] = getattr(socket, "MSG_MORE", 0)
"""The ``send`` flag that tells the kernel that more data follows and may share the packet.

The value is 0 on systems that have no such flag.
"""

IOV_MAX: Final = 1024
"""The maximum number of buffers in one vectored I/O call, on both Linux and macOS."""

_HAS_SENDMSG: Final = hasattr(socket.socket, "sendmsg")
_COPY_BYTES: Final = 256 * 1024  # per fallback call, so that a full socket wastes little copying

# macOS calls the idle time TCP_KEEPALIVE.
_KEEPALIVE_OPTIONS: Final[tuple[int | None, ...]] = (
    getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", None),
    getattr(socket, "TCP_KEEPINTVL", None),
    getattr(socket, "TCP_KEEPCNT", None),
)


def limit_unsent(sock: socket.socket, size: int) -> None:
    """Make the kernel queue only about ``size`` unsent bytes for ``sock``, if it can.

    Otherwise it may queue megabytes, and the sender sees a slow reader's progress only rarely.
    """
    option = getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if option is not None:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, option, size)


def enable_keepalive(sock: socket.socket, idle: int, interval: int, count: int) -> None:
    """Turn on TCP keepalive for ``sock``. ``idle`` and ``interval`` are in seconds.

    If the system does not support setting one of the three values, the system's default applies.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in zip(_KEEPALIVE_OPTIONS, (idle, interval, count), strict=True):
        if option is not None:
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, option, value)


def allow_rebind(sock: socket.socket) -> None:
    """Let ``sock`` bind a port that still has connections in TIME_WAIT, by setting SO_REUSEADDR.

    Does nothing on Windows. Windows allows such a bind by default, and its SO_REUSEADDR would let
    two servers listen on the same port.
    """
    if not WINDOWS:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def send_buffers(sock: socket.socket, buffers: Sequence[Buffer], flags: int = 0) -> int:
    """Send up to IOV_MAX buffers in one call; return the bytes sent, which may be fewer."""
    if _HAS_SENDMSG:
        return sock.sendmsg(buffers, (), flags)
    joined = bytearray()
    for buffer in buffers:
        joined += memoryview(buffer)[: _COPY_BYTES - len(joined)]
    return sock.send(joined, flags)


def wait_for_sockets(
    readers: Sequence[socket.socket], writers: Sequence[socket.socket], timeout: float
) -> tuple[list[socket.socket], list[socket.socket]]:
    """Return the readable and the writable sockets, without opening a descriptor. *Blocks.*"""
    if not hasattr(select, "poll"):  # Windows, whose select() accepts any descriptor number
        return select.select(readers, writers, [], timeout)[:2]
    poll = select.poll()
    for each in readers:
        poll.register(each, select.POLLIN)
    for each in writers:
        poll.register(each, select.POLLOUT)
    ready = {descriptor for descriptor, _ in poll.poll(timeout * 1000)}
    return (
        [each for each in readers if each.fileno() in ready],
        [each for each in writers if each.fileno() in ready],
    )


def _copy_to_socket(socket_fd: int, file_fd: int, offset: int, count: int, /) -> int:
    return os.write(socket_fd, os.pread(file_fd, min(count, _COPY_BYTES), offset))


# Only Linux's sendfile is used. That of macOS takes a count of 0 as "the whole file", accepts only
# sockets, and reports a partial write as an error, after which Python may send those bytes again.
_HAS_SENDFILE: Final = LINUX and hasattr(os, "sendfile")


def send_file(socket_fd: int, file_fd: int, offset: int, count: int) -> int:
    """Send part of a file to a socket, like Linux's ``os.sendfile``, but from any file system."""
    if _HAS_SENDFILE:
        try:
            return os.sendfile(socket_fd, file_fd, offset, count)
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
    return _copy_to_socket(socket_fd, file_fd, offset, count)
