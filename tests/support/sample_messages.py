"""Sample messages that every client library must be able to produce and consume."""

import time
from typing import NamedTuple

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
# An hour ago, because a fixed date would let retention delete the messages during a slow test.
T0 = (int(time.time()) - 3600) * 1000


class Message(NamedTuple):
    """A record as a client sees it."""

    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]
    timestamp: int


def sample(count: int = 60) -> list[Message]:
    """Return messages with varied keys, values and headers: null, empty, repeated, binary,
    large.
    """
    messages = []
    for i in range(count):
        key = None if i % 5 == 0 else b"" if i % 5 == 1 else f"key-{i}".encode()
        value = bytes([i % 256]) * (1 + i * 37) if i % 7 else b""
        headers: tuple[tuple[str, bytes | None], ...] = ()
        if i % 3 == 0:
            headers = (("trace", f"{i}".encode()), ("trace", b"again"), ("leer", b""))
        messages.append(Message(key, value, headers, T0 + i))
    return messages


def plain(messages: list[Message]) -> list[Message]:
    """Return the messages without headers, as old clients see them."""
    return [message._replace(headers=()) for message in messages]
