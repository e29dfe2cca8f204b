"""The response to a client that sends plain HTTP to an HTTPS port."""

import asyncio
import json
import socket
from typing import Final

_READ_BYTES: Final = 64 * 1024
_MESSAGE: Final = "This port requires TLS, so use https://"
# The registry's clients read the first two fields, and the console's read the last.
_ERROR: Final = {
    "message": _MESSAGE,
    "error_code": 400,
    "error": {"code": "HTTPS_REQUIRED", "message": _MESSAGE},
}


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
    body = json.dumps(_ERROR).encode()
    head = (
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\n"
        f"content-length: {len(body)}\r\nconnection: close\r\n\r\n"
    )
    await loop.sock_sendall(sock, head.encode() + body)
    sock.shutdown(socket.SHUT_WR)
    # Closing with unread data would reset the connection, and discard the response.
    while await loop.sock_recv(sock, _READ_BYTES):
        await asyncio.sleep(0)
