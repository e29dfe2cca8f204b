"""Streaming file downloads with ``Range`` support.

The next chunk is read only after the client has received the previous one (backpressure), so memory
use does not depend on the file size. An interrupted download can resume at any broker's console,
because the ETag is the same everywhere.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from starlette.responses import Response

from kavka.management.http.streams import GuardedStream, StreamAborted
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from starlette.requests import Request

log = get_logger("kavka.management")

ChunkReader = Callable[[int], Awaitable[tuple[bytes, int]]]
"""Function that takes a byte offset and returns a chunk of any length and the file's size."""

_RANGE: Final = re.compile(r"bytes=(\d*)-(\d*)")


async def download(request: "Request", filename: str, tag: str, read: ChunkReader) -> Response:
    """Return a response that streams a file as an attachment, using ``read`` to get its chunks.

    The first chunk is read before the response starts. If that read fails, this function raises the
    error, so the client gets a regular HTTP error response.
    """
    first, size = await read(0)
    etag = f'"{tag}-{size}"'
    headers = {
        "accept-ranges": "bytes",
        "content-disposition": f"attachment; filename*=utf-8''{quote(filename, safe='')}",
        "etag": etag,
    }
    start, end, status = 0, size, 200
    requested = _RANGE.fullmatch(request.headers.get("range", ""))
    if requested and request.headers.get("if-range", etag) == etag:
        start, end = _bounds(requested[1], requested[2], size)
        if start >= end:
            return Response(status_code=416, headers={"content-range": f"bytes */{size}"})
        headers["content-range"] = f"bytes {start}-{end - 1}/{size}"
        status = 206
    headers["content-length"] = str(end - start)
    if request.method == "HEAD":
        return Response(status_code=status, headers=headers)
    body = _chunks(read, start, end, first if start == 0 else b"")
    return GuardedStream(body, status, headers, "application/octet-stream")


def _bounds(first: str, last: str, size: int) -> tuple[int, int]:
    """Convert the two numbers of a ``Range: bytes=first-last`` header to ``(start, end)`` offsets.

    ``end`` is exclusive. If the range cannot be satisfied, ``start`` is not below ``end``.
    """
    if not first:  # suffix range: the last N bytes
        return max(size - int(last or 0), 0), size
    return int(first), min(int(last) + 1, size) if last else size


async def _chunks(read: ChunkReader, start: int, end: int, chunk: bytes) -> AsyncIterator[bytes]:
    while start < end:
        if not chunk:
            chunk, _ = await read(start)
            if not chunk:
                log.warning("Download aborted because the file was truncated")
                raise StreamAborted
        sent = chunk[: end - start]
        start += len(sent)
        chunk = b""
        yield sent
