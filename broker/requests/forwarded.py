"""The sender of a request that came inside of another one.

To handlers it is a connection like others: it has the principal, the address and the listener that
ACLs, quotas and the audit log go by. What is said to it goes back by the way of the envelope.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kavka.broker.network.output import in_memory, size_of
from kavka.broker.requests.request import Pending, Raw
from kavka.config.listeners import MANAGEMENT, Endpoint
from kavka.protocol.primitives import uvarint

if TYPE_CHECKING:
    import asyncio

    from kavka.broker.network.hub import Service
    from kavka.broker.network.output import Answer
    from kavka.broker.requests.request import Part

_ENDPOINT: Final = Endpoint(MANAGEMENT, "PLAINTEXT", "", 0)
_NO_ANSWER: Final = b"\0"  # a null where compact bytes are due
_NO_ERROR: Final = b"\0\0\0"  # an error code, and no tagged fields
_SIZE: Final = 4


class ForwardedConnection:
    """Stands for the connection of who has sent one request, for as long as that is in work."""

    __slots__ = ("__weakref__", "_service", "address", "by_token", "client_id", "client_id_bytes",
                 "client_software", "lane", "listener", "muted_for", "principal",
                 "trusted_records")  # fmt: skip

    closed = False
    encrypted = True  # by the way it comes, if that is
    endpoint = _ENDPOINT
    peer_certificate = None
    takes_lanes = False  # there is only one request

    def __init__(
        self, service: "Service", principal: str, by_token: bool, host: str, listener: str
    ) -> None:
        """``listener`` is that whose addresses it is told: the console reaches brokers there."""
        self._service = service
        self.principal = principal
        self.by_token = by_token
        self.address = (host, 0)
        self.listener = listener
        self.client_id = ""
        self.client_id_bytes = b""
        self.client_software = ""
        self.lane = None
        self.muted_for = 0.0
        self.trusted_records = 0

    @property
    def peer(self) -> str:
        return self.address[0]

    @property
    def client_host(self) -> str:
        """The address as Kafka prints it: ``/1.2.3.4``."""
        return f"/{self.address[0]}"

    def set_client_id(self, raw: bytes) -> None:
        """Note what the request calls its client."""
        self.client_id_bytes = raw
        self.client_id = raw.decode("utf-8", "replace")

    def keep_frame(self) -> bool:
        """The frame is the handler's in any case: nothing else is received into it."""
        return True

    def mute(self, seconds: float) -> None:
        """Who has used up a quota gets the answer so much later."""
        self.muted_for = max(self.muted_for, seconds)

    # -- the request ----------------------------------------------------------------------------

    def serve(self, frame: memoryview, loop: "asyncio.AbstractEventLoop") -> "Raw | Pending":
        """Have the request served; what goes into the answer to its envelope.

        Raises as ``hub.Service.serve`` does.
        """
        answer: Any = self._service.serve(self, frame)  # type: ignore[arg-type]
        if answer.__class__ is not Pending:
            if not self.muted_for:
                return enveloped(answer)
            late = Pending()
            self._answer_later(late, answer, loop)
            return late
        outer = Pending()
        inner: Pending = answer
        if inner.done:
            self._finish(outer, loop, inner)
        else:
            inner.await_with(_Awaiter(partial(self._finish, outer, loop)))
            outer.on_disconnect(inner.cancel)
        return outer

    def _finish(self, outer: Pending, loop: "asyncio.AbstractEventLoop", inner: Pending) -> None:
        try:
            answer = self._service.encode(inner)
        except Exception as error:
            outer.fail(error)
        else:
            self._answer_later(outer, answer, loop)

    def _answer_later(
        self, outer: Pending, answer: "Answer", loop: "asyncio.AbstractEventLoop"
    ) -> None:
        if self.muted_for:
            loop.call_later(self.muted_for, _complete, outer, answer)
        else:
            outer.complete(enveloped(answer))


class _Awaiter:
    """Tells a function that a parked answer is ready."""

    __slots__ = ("answer_ready",)

    def __init__(self, answer_ready: Callable[[Pending], None]) -> None:
        self.answer_ready = answer_ready


def _complete(pending: Pending, answer: "Answer") -> None:
    if not pending.cancelled:
        pending.complete(enveloped(answer))


def enveloped(answer: "Answer") -> Raw:
    """The body of the Envelope response around an answer: its parts go out as they are."""
    if answer is None:
        return Raw([_NO_ANSWER + _NO_ERROR])
    parts: list[Part] = [answer] if isinstance(answer, bytes) else list(answer)
    head = parts[0]
    assert in_memory(head), "an answer begins with its size"
    parts[0] = memoryview(head)[_SIZE:]
    size = size_of(parts)
    return Raw([uvarint(size + 1), *parts, _NO_ERROR])
