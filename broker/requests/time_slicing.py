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

from typing import TYPE_CHECKING

from kavka.protocol import codec
from kavka.runtime.time_slicing import SlicedWork, run_slice

if TYPE_CHECKING:
    from kavka.protocol.schema import Message

__all__ = ["SlicedWork", "encode", "run_slice"]


def encode(message: "Message", version: int) -> SlicedWork[bytes]:
    """Encode a large message in chunks, yielding after each so that other requests can run.

    The message must not change until the encoding has finished.
    """
    chunks = []
    for chunk in codec.encode_in_chunks(message, version):
        chunks.append(chunk)
        yield
    return b"".join(chunks)
