"""Rules for clients that have disconnected while some of their requests were still waiting.

A producer with ``acks=0`` counts a record as delivered once it is sent, so its requests are still
handled. Any other request is dropped, because its client has seen it fail and may have retried it.
"""

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kavka.protocol import codec, headers

if TYPE_CHECKING:
    from kavka.broker.network.responses import Pending
    from kavka.broker.network.writer import EncodedResponse


_PEER_GONE: Final = (
    errno.ECONNABORTED,
    errno.ECONNRESET,
    errno.EHOSTDOWN,
    errno.EHOSTUNREACH,
    errno.ENETRESET,  # Windows: keepalive has failed
    errno.ENETUNREACH,
    errno.ENOTCONN,
    errno.EPIPE,
    errno.EPROTOTYPE,  # macOS: a send while the socket is being torn down
    errno.ESHUTDOWN,  # Windows' EPIPE
    errno.ETIMEDOUT,
)


def is_disconnect(error: OSError) -> bool:
    """Return whether a socket error means that the client has gone."""
    return error.errno in _PEER_GONE


def expects_response(key: int, version: int, body: memoryview) -> bool:
    """Return False for a Produce request with ``acks=0``. Raises MalformedFrame."""
    from kavka.protocol.messages.k00_produce import ProduceRequest

    if key != headers.PRODUCE or not 0 <= version <= ProduceRequest.MAX_VERSION:
        return True
    return codec.decode(ProduceRequest, body, version).acks != 0


class WithoutResponses[ConnectionT]:
    """The service of a connection that can no longer send, but may have unread requests."""

    def __init__(
        self, serve: "Callable[[ConnectionT, memoryview], EncodedResponse | Pending]"
    ) -> None:
        self._serve = serve

    def serve(self, connection: ConnectionT, frame: memoryview) -> "EncodedResponse | Pending":
        """Handle a request only if it has no response."""
        header, at = headers.parse_request_header(frame)
        if expects_response(header.api_key, header.api_version, frame[at:]):
            return None
        return self._serve(connection, frame)

    def encode(self, pending: "Pending") -> None:
        """Drop a delayed response."""
