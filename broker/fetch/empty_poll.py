"""Empty polls: a consumer's unchanged request, while none of its partitions is due.

Nothing is left to read or encode then, and dispatch would be half of the cost. So the request is
recognized in the receive buffer, and its delayed fetch waits again. Whether the empty response
still holds is decided by :mod:`.changes` alone.
"""

from struct import Struct
from typing import Final

from kavka.broker.fetch.model import FetchOptions, FetchServices
from kavka.broker.fetch.response import FETCH
from kavka.broker.fetch.sessions import FetchContext
from kavka.broker.requests.request import Request
from kavka.protocol import headers
from kavka.protocol.messages.k01_fetch import FetchRequest

_BODY_BYTES_MAX: Final = 1 << 10
_KEY_AND_VERSION: Final = Struct(">hh")
_EPOCH_SIZE: Final = 4
_EPOCH_AT: Final = 21  # the session epoch's position in the body
_EPOCH_AT_V15: Final = 17


def has_lasting_options(broker: FetchServices, options: FetchOptions) -> bool:
    """Return whether an identical request would get the same options, and may skip dispatch."""
    request = options.request
    return (
        options.replica_id < 0
        and options.selector is None
        and request.connection.allows_fast_path
        and len(request.body) <= _BODY_BYTES_MAX
        and (broker.quotas is None or broker.quotas.is_unthrottled(request.connection))
    )


class EmptyPoll:
    """The bytes of a request that found all its partitions idle, and of its response."""

    __slots__ = (
        "_broker",
        "_fixed_fields",
        "_quotas",
        "_request",
        "_session",
        "_unpack",
        "frame_size",
        "response",
    )

    def __init__(self, broker: FetchServices, request: Request, context: FetchContext) -> None:
        self._broker = broker
        self._request = request
        self._session = context.session
        self._quotas = broker.quotas
        self.response: bytes | None = None  # set when the request first expires
        # Only the correlation id and a session's epoch may differ in a repeat.
        version, body = request.version, request.body
        epoch_at = epoch_size = 0
        if context.session is not None:
            epoch_at = _EPOCH_AT_V15 if version >= 15 else _EPOCH_AT
            epoch_size = _EPOCH_SIZE
        header = headers.encode_client_id(
            request.connection.client_id_bytes, FetchRequest.is_flexible(version)
        )
        before, after = header + body[:epoch_at], body[epoch_at + epoch_size :].tobytes()
        frame = Struct(f">i4si{len(before)}s{epoch_size}s{len(after)}s")
        self.frame_size = frame.size  # including the size field
        self._fixed_fields = (frame.size - 4, _KEY_AND_VERSION.pack(FETCH, version), before, after)
        self._unpack = frame.unpack_from

    def accept(self, view: memoryview, at: int) -> bool:
        """Return whether the frame at ``at`` is a repeat, and if so count it as a delayed Fetch."""
        broker, request, session = self._broker, self._request, self._session
        size, api, correlation_id, before, epoch, after = self._unpack(view, at)
        quotas = broker.quotas
        if (size, api, before, after) != self._fixed_fields or quotas is not self._quotas:
            return False
        if quotas is not None and not quotas.is_unthrottled(request.connection):
            return False
        if session and not broker.fetch_sessions.try_advance(session, int.from_bytes(epoch, "big")):
            return False
        request.correlation_id = correlation_id
        if quotas is not None:
            quotas.on_request(request, size)
            quotas.on_delayed(request)
        counter = broker.apis[FETCH]
        counter.count += 1
        counter.waited += 1
        return True
