"""Entry point of the management process: ``python -m kavka.management``.

Only a broker starts this process. It serves the console and the REST API on sockets that the broker
has bound, and exits when the broker does.
"""

import asyncio
import gc
import os
import socket
import sys
import threading
from asyncio.sslproto import SSLProtocol
from contextlib import suppress

from kavka.audit.files import CONSOLE_AUDIT_FILE, add_audit_file
from kavka.config.option import ConfigError
from kavka.config.volumes import main_directory
from kavka.management import startup
from kavka.runtime import log_format, platform
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.management")


def main() -> int:
    """Serve the console until the broker exits."""
    if sys.stdin.isatty():
        print(
            "kavka: the management process is started by the broker: set management.listener and "
            "run kavka serve",
            file=sys.stderr,
        )
        return 2
    platform.ignore_terminal_signals()
    params = startup.read(sys.stdin.buffer)
    log_format.set_up(params.config.get_str("log.level"))
    add_audit_file(main_directory(params.config.log_dirs), CONSOLE_AUDIT_FILE)
    threading.Thread(target=_watch_broker, args=(params.control,), daemon=True).start()
    from kavka.management.server import serve

    # Collect garbage less often. Listing thousands of topics allocates so many objects that, with
    # the default threshold, garbage collection takes much of the time to render a page.
    gc.set_threshold(50_000)
    # By default, asyncio gives each TLS connection a read buffer of 256 KiB.
    SSLProtocol.max_size = 16 * 1024
    try:
        asyncio.run(serve(params, startup.SHUTDOWN))
    except ConfigError as error:
        log.error("Console failed to start: %s", error.message)
    return 1  # a normal shutdown goes through os._exit, so this is a failure


def _watch_broker(control: socket.socket) -> None:
    """Wait on the control socket, and exit this process when the broker closes the socket.

    The broker can first send one byte, which asks for a graceful shutdown so that a new management
    process can take over. This function then requests that shutdown and keeps waiting.
    """
    with suppress(ConnectionError):  # a broker that ends with unread data resets the connection
        if control.recv(1):
            startup.request_shutdown()
            control.recv(1)
    os._exit(0)  # abandon open requests: they need the broker, and the port must be released


if __name__ == "__main__":
    sys.exit(main())
