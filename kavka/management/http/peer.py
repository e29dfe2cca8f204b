"""Identification of the local user and program that opened a TCP connection.

For a connection within one host, the kernel's socket table lists both ends and their owners. The
functions in this module do blocking I/O, which takes a few milliseconds.
"""

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

import psutil

from kavka.runtime import platform

if TYPE_CHECKING:
    from starlette.types import Scope

# Apache httpd is left out: it also runs applications, and as a proxy it sends X-Forwarded-For.
_RELAYS: Final = frozenset(
    {"nginx", "openresty", "angie", "haproxy", "caddy", "envoy", "traefik"}
    | {"socat", "socat1", "stunnel", "stunnel4", "rinetd", "redir", "ngrok", "cloudflared", "frpc"}
    | {"systemd-socket-"}  # Linux cuts systemd-socket-proxyd to 15 characters
)
_LOCAL, _REMOTE, _STATE, _USER, _INODE = 1, 2, 3, 7, 9  # column indexes of /proc/net/tcp
_LISTEN: Final = "0A"
_SSH_PORT: Final = 22
_FIRST_EPHEMERAL_PORT: Final = 32768
_MAPPED: Final = "::ffff:"  # prefix of an IPv4-mapped IPv6 address


class _Socket(NamedTuple):
    user: int
    handle: int  # the inode if /proc exists, and otherwise the process id


def user_of(scope: "Scope") -> int | None:
    """Return the UID of the OS user who opened the HTTP connection.

    Returns None if the client is on another host or in another container.
    """
    client = _client_socket(scope)
    return None if client is None else client.user


def is_from_relay(scope: "Scope") -> bool:
    """Return whether a known relay program, such as nginx or socat, opened the HTTP connection."""
    relays = [pid for pid, name in _process_names() if name in _RELAYS]
    if not relays:
        return False
    client = _client_socket(scope)
    if client is None:  # already closed, or hidden from us, so any of the relays may have opened it
        return True
    holds = {pid: _holds(pid, client) for pid in relays}
    if any(holds.values()):
        return True
    # Only root can list the sockets of another user's process. Such a relay is assumed to own its
    # user's connection if it may be serving a client, and no other process is seen to own it.
    hidden_users = {user for pid, user in _workers(relays).items() if holds[pid] is None}
    return (
        client.user in hidden_users
        and _has_inbound_connection(client.user)
        and not any(_holds(pid, client) for pid in psutil.pids())
    )


def _process_names() -> Iterator[tuple[int, str]]:
    for pid in psutil.pids():
        with contextlib.suppress(OSError, psutil.Error):  # the process has exited
            if platform.HAS_PROC:  # several times faster than psutil
                with open(f"/proc/{pid}/comm", "rb", buffering=0) as file:
                    yield pid, file.read().decode("latin-1").rstrip("\n")
            else:
                yield pid, psutil.Process(pid).name()


def _workers(relays: list[int]) -> dict[int, int]:
    """Return each running relay's UID by PID, except for masters, which open no connections."""
    users, masters = {}, set()
    for pid in relays:
        with contextlib.suppress(psutil.Error):  # the process has exited
            process = psutil.Process(pid)
            if process.status() != psutil.STATUS_ZOMBIE:
                users[pid] = process.uids().effective
                masters.add(process.ppid())
    return {pid: user for pid, user in users.items() if pid not in masters}


def _holds(pid: int, client: _Socket) -> bool | None:
    """Return whether a process has the socket open, or None if we may not inspect the process."""
    if not platform.HAS_PROC:
        return pid == client.handle
    wanted = f"socket:[{client.handle}]"
    try:
        with os.scandir(f"/proc/{pid}/fd") as descriptors:
            for each in descriptors:
                with contextlib.suppress(FileNotFoundError):  # closed in the meantime
                    if os.readlink(each) == wanted:  # noqa: PTH115 - Path is slow
                        return True
    except OSError:
        return None
    return False


def _client_socket(scope: "Scope") -> _Socket | None:
    """Return the client's end of the connection, or None if it is closed or not visible."""
    ends = [(scope[side][0].removeprefix(_MAPPED), scope[side][1]) for side in ("client", "server")]
    return _socket_from_proc(ends) if platform.HAS_PROC else _socket_from_psutil(ends)


def _socket_from_proc(ends: list[tuple[str, int]]) -> _Socket | None:
    # An IPv6 socket can have an IPv4 connection, whose addresses are then listed in mapped form.
    mapped = [(host if ":" in host else _MAPPED + host, port) for host, port in ends]
    forms = [[_proc_endpoint(host, port) for host, port in each] for each in (ends, mapped)]
    row = next((each for each in _proc_rows() if [each[_LOCAL], each[_REMOTE]] in forms), None)
    return None if row is None else _Socket(int(row[_USER]), int(row[_INODE]))


def _has_inbound_connection(user: int) -> bool:
    """Return whether a program of ``user``, other than an SSH server, has accepted a connection."""
    rows = [(int(each[_LOCAL][-4:], 16), each) for each in _proc_rows()]
    listening = {port for port, row in rows if row[_STATE] == _LISTEN}
    return any(
        port != _SSH_PORT and (port < _FIRST_EPHEMERAL_PORT or port in listening)
        for port, row in rows
        if row[_STATE] != _LISTEN and int(row[_USER]) == user
    )


def _proc_rows() -> Iterator[list[str]]:
    """Yield the columns of each open TCP socket. A closed one has no inode and no owner."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError), open(table) as file:
            file.readline()
            yield from (row for row in map(str.split, file) if row[_INODE] != "0")


def _proc_endpoint(host: str, port: int) -> str:
    """Format an address as ``/proc/net/tcp`` does: 32-bit words in native byte order, in hex."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    words = struct.iter_unpack("=I", socket.inet_pton(family, host.partition("%")[0]))
    return "".join(f"{word:08X}" for (word,) in words) + f":{port:04X}"


def _socket_from_psutil(ends: list[tuple[str, int]]) -> _Socket | None:
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):  # only root can see the sockets of other users
            for link in platform.tcp_connections(process):
                found = (each for each in (link.laddr, link.raddr) if each)
                if [(_unmapped(each[0]), each[1]) for each in found] == ends:
                    return _Socket(process.uids().effective, process.pid)
    return None


def _unmapped(host: str) -> str:
    """Return the IPv4 address in ``::ffff:127.0.0.1``, or in macOS's spelling ``::127.0.0.1``."""
    return host.rpartition(":")[2] if "." in host else host
