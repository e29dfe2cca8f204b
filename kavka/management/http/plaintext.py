"""The response to a client that sends plain HTTP to an HTTPS port."""

import asyncio
import json
import socket
from typing import Final

from kavka.runtime.texts import tr

_READ_BYTES: Final = 64 * 1024


async def is_plain_http(sock: socket.socket) -> bool:
    """Wait for a connection's first byte, and return whether it starts an HTTP method."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(sock.fileno(), readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(sock.fileno())
    return sock.recv(1, socket.MSG_PEEK).isupper()


async def ask_for_https(sock: socket.socket) -> None:
    """Send an error. A redirect would let a client go on sending its password in the clear."""
    loop = asyncio.get_running_loop()
    message = tr("This port requires TLS, so use https://")
    for_registry = {"message": message, "error_code": 400}
    for_console = {"error": {"code": "HTTPS_REQUIRED", "message": message}}
    body = json.dumps({**for_registry, **for_console}).encode()
    head = (
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\n"
        f"content-length: {len(body)}\r\nconnection: close\r\n\r\n"
    )
    await loop.sock_sendall(sock, head.encode() + body)
    sock.shutdown(socket.SHUT_WR)
    # Closing with unread data would reset the connection, and discard the response.
    while await loop.sock_recv(sock, _READ_BYTES):
        await asyncio.sleep(0)
