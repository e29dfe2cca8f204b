"""Time slicing for handlers, so that a large request does not stall other clients.

A handler whose request may list many items is a generator. It yields after each item and returns
its response::

    def handle(broker, request, body) -> SlicedWork[DescribeGroupsResponse]:
        response = DescribeGroupsResponse()
        for group_id in body.groups:
            response.groups.append(_describe(broker, group_id))
            yield
        return response

Nearly every request finishes within its first time slice and gets its response at once. Otherwise
the connection is paused while the scheduler runs the rest, and any state read before a ``yield``
may have changed after it.
"""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final, cast

from kavka.protocol import codec
from kavka.runtime.time_slicing import SlicedWork, run_slice

if TYPE_CHECKING:
    from kavka.protocol.schema import Message

__all__ = ["SlicedWork", "encode", "encode_parts", "lazy_array", "run_slice"]


_PART_BYTES: Final = 1 << 20


class _LazyArray:
    """The two operations that an encoder needs of an array."""

    def __init__(self, length: int, elements: Callable[[], Iterator[object]]) -> None:
        self._length = length
        self._elements = elements

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[object]:
        return self._elements()


def lazy_array[T](length: int, elements: Callable[[], Iterator[T]]) -> list[T]:
    """Return an array for a response, whose elements exist only while they are being encoded.

    A list of a million structs would stall the event loop when it is freed, and in each garbage
    collection. ``elements`` must yield ``length`` structs that have no error code.
    """
    return cast("list[T]", _LazyArray(length, elements))


def encode(message: "Message", version: int) -> SlicedWork[bytes]:
    """Encode a large message in chunks, yielding after each so that other requests can run.

    The message must not change until the encoding has finished.
    """
    return b"".join((yield from encode_parts(message, version)))


def encode_parts(message: "Message", version: int) -> SlicedWork[list[bytes]]:
    """Work like :func:`encode`, but return one or more parts, which saves one long copy."""
    parts = []
    chunks: list[bytes] = []
    size = 0
    for chunk in codec.encode_in_chunks(message, version):
        if chunk and size >= _PART_BYTES:
            parts.append(b"".join(chunks))
            chunks.clear()
            size = 0
        chunks.append(chunk)
        size += len(chunk)
        yield
    return [*parts, b"".join(chunks)]
