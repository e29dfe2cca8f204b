"""Detection of the port conflicts that macOS does not report.

With SO_REUSEADDR, which a server needs to restart at once, macOS refuses only the very address that
another socket has. One server can then listen on 127.0.0.1 and another on all addresses, and the
clients of ``localhost`` are split between them. Linux refuses the second server.
"""

import errno
import os
import socket
import time
from typing import Final

from kavka.runtime.platform.sockets import allow_rebind
from kavka.runtime.platform.system import MACOS

_WILDCARD: Final = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}
_LOOPBACK: Final = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}
_RETRIES: Final = 5
_RETRY_SECONDS: Final = 0.02


def require_unshared_port(
    family: socket.AddressFamily, host: str, port: int, *, dual_stack: bool = False
) -> None:
    """Raise OSError EADDRINUSE if a server on this address would share another server's clients.

    Call it before binding. ``dual_stack`` says that an IPv6 wildcard will also accept IPv4 clients.
    Does nothing except on macOS, where a refusal takes a tenth of a second.
    """
    if not MACOS or not port:
        return
    # Brokers on 127.0.0.2 and 127.0.0.3 that start together can meet each other's probes.
    for _ in range(_RETRIES):
        if not _is_shared(family, host, port, dual_stack):
            return
        time.sleep(_RETRY_SECONDS)
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def _is_shared(family: socket.AddressFamily, host: str, port: int, dual_stack: bool) -> bool:
    if host in ("", _WILDCARD[family]):
        families = (socket.AF_INET6, socket.AF_INET) if dual_stack else (family,)
        return any(
            _is_in_use(each, address, port, rebind=True)
            for each in families
            for address in (_WILDCARD[each], _LOOPBACK[each])
        )
    # Neither probe suffices. The first also meets connections in TIME_WAIT, and the second also
    # meets another user's server on any single address.
    may_overlap = _is_in_use(family, host, port, rebind=False)
    return may_overlap and _is_in_use(family, _WILDCARD[family], port, rebind=True)


def _is_in_use(family: socket.AddressFamily, host: str, port: int, *, rebind: bool) -> bool:
    try:
        with socket.socket(family) as probe:
            if rebind:
                allow_rebind(probe)
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind((host, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE  # the caller's own bind reports other errors
    return False
