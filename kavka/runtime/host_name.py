"""This machine's fully qualified host name."""

import socket
import threading
from contextlib import suppress
from functools import cache
from typing import Final

from kavka.runtime.loggers import get_logger

log = get_logger("kavka.network")

_LOOKUP_SECONDS: Final = 2.0
# Installers and WSL write these to /etc/hosts on a machine without a domain.
_PLACEHOLDER_DOMAINS: Final = ("", "localdomain")


@cache
def full_host_name() -> str:
    """Return the host name with its domain, or without if no domain is found in time.

    Kafka uses Java's ``getCanonicalHostName``. *Blocks* on the first call.
    """
    names = [socket.gethostname()]

    def look_up() -> None:
        with suppress(OSError, UnicodeError):
            found = socket.getfqdn()
            # The reverse lookup can return any name of the address, even localhost.
            other, _, domain = found.lower().partition(f"{names[0].lower()}.")
            if not other and domain not in _PLACEHOLDER_DOMAINS:
                socket.getaddrinfo(found, None)  # as in Java, the name must resolve
                names.append(found)

    # A lookup cannot be cancelled, and must not keep the process from exiting.
    thread = threading.Thread(target=look_up, name="kavka-dns", daemon=True)
    thread.start()
    thread.join(_LOOKUP_SECONDS)
    if thread.is_alive():
        log.warning(
            "Timed out looking up the full host name, using the short one host=%s", names[0]
        )
    return names[-1]
