"""This machine's fully qualified host name, whose lookup can take 35 seconds on a Mac."""

import socket
import threading
from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

from kavka.runtime.loggers import get_logger

log = get_logger("kavka.network")

_LOOKUP_SECONDS: Final = 2.0
# Installers and WSL write these to /etc/hosts on a machine without a domain.
_PLACEHOLDER_DOMAINS: Final = ("", "localdomain")


class _Names(NamedTuple):
    reverse: str
    full: str


def full_host_name() -> str:
    """Return the host name with its domain, or without if no domain is found in time.

    Kafka uses Java's ``getCanonicalHostName``. *Blocks* on the first call.
    """
    return _names().full


def reverse_host_name() -> str:
    """Return ``socket.getfqdn()``, or the plain host name if the lookup does not end in time.

    Unlike :func:`full_host_name`, it can be any name of this machine's address, even localhost.
    *Blocks* on the first call.
    """
    return _names().reverse


@cache
def _names() -> _Names:
    short = socket.gethostname()
    names = _Names(reverse=short, full=short)

    def look_up() -> None:
        nonlocal names
        with suppress(OSError, UnicodeError):
            found = socket.getfqdn()
            names = _Names(reverse=found, full=short)
            other, _, domain = found.lower().partition(f"{short.lower()}.")
            if not other and domain not in _PLACEHOLDER_DOMAINS:
                socket.getaddrinfo(found, None)  # as in Java, the name must resolve
                names = _Names(reverse=found, full=found)

    # A lookup cannot be cancelled, and must not keep the process from exiting.
    thread = threading.Thread(target=look_up, name="kavka-dns", daemon=True)
    thread.start()
    thread.join(_LOOKUP_SECONDS)
    if thread.is_alive():
        log.warning("Timed out looking up the full host name, using the short one host=%s", short)
    return names
