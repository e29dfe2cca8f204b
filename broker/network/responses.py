"""The kinds of response that a request handler can return.

* The encoded response body, as ``bytes`` or :class:`Raw`.
* A response message, which is encoded in the request's version.
* :class:`Pending`, when the response follows later through :meth:`Pending.complete`.
* None, when the protocol has no response (Produce with acks=0).

A connection sends responses in request order, whatever order they complete in.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from kavka.protocol.schema import Buffer, Message
    from kavka.storage.log.fetch_slice import FetchSlice

type Part = Buffer | FetchSlice
type Response = Message | Raw | bytes | None


class Disconnect(Exception):
    """An error that can be reported to the client only by closing its connection.

    A failed Produce with acks=0 is an example. The message is logged.
    """


class RequestFailed(Exception):
    """A bug: a handler raised an exception for which its API has no error code.

    The message names the API, and ``__cause__`` is the handler's exception.
    """


class Raw:
    """An encoded response body, without the size prefix and the response header.

    ``parts`` are buffers and slices of log segments. Large slices are sent zero-copy.
    """

    __slots__ = ("parts",)

    def __init__(self, parts: "Sequence[Part]") -> None:
        self.parts = parts


class Awaiter(Protocol):
    """The object to notify when a :class:`Pending` completes, usually its connection."""

    def response_ready(self, pending: "Pending") -> None:
        """Handle the response or error that ``pending`` now holds."""


class Pending:
    """A delayed response. The handler returns it at once and completes it later, exactly once.

    With ``exclusive``, the connection handles no further request until this response completes. Set
    ``exclusive`` when the request's work runs in the background but must take effect before the
    client's next request.
    """

    __slots__ = (
        "_awaiter",
        "_on_disconnect",
        "cancelled",
        "done",
        "error",
        "exclusive",
        "request",
        "response",
        "since",
        "unpause",
        "when_applied",
        "when_done",
    )

    def __init__(self, *, exclusive: bool = False) -> None:
        self.exclusive = exclusive
        self.done = False
        self.cancelled = False  # the client disconnected before completion
        self.response: Response = None
        self.error: BaseException | None = None
        self.request: Any = None  # set by the service, which needs it to encode the response
        self.since = 0.0  # monotonic time at which the wait began; 0 before that
        self.unpause: Callable[[], None] | None = None  # set by a connection that this pauses
        self.when_done: Callable[[], None] | None = None  # called once the handler is finished
        self.when_applied: Callable[[], None] | None = None  # the same, or at end_exclusive()
        self._awaiter: Awaiter | None = None
        self._on_disconnect: Callable[[], None] | None = None

    def complete(self, response: "Response") -> None:
        """Set the response, or None if the protocol has no response to this request.

        If the client has already disconnected, nothing is sent.
        """
        assert not self.done, "a pending response is completed only once"
        self.done = True
        self._on_disconnect = None
        self.response = response
        self._finish()
        if self._awaiter is not None:
            self._awaiter.response_ready(self)

    def fail(self, error: BaseException) -> None:
        """Complete with ``error``, as if the handler had raised it."""
        self.error = error
        self.complete(None)

    def end_exclusive(self) -> None:
        """Let the connection handle further requests, because this one has taken effect.

        If the handler has kept the request's frame, it must not use that afterwards.
        """
        assert self.exclusive and not self.done
        self.exclusive = False
        self._note_applied()
        if self.unpause is not None and not self.cancelled:
            self.unpause()

    def on_disconnect(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once if the client disconnects before completion."""
        assert self._on_disconnect is None, "a pending response has one disconnect callback"
        if self.cancelled:
            callback()
            self._finish()
        elif not self.done:
            self._on_disconnect = callback

    # -- for the dispatcher and the connection --------------------------------------------

    def await_with(self, awaiter: Awaiter) -> None:
        """Notify ``awaiter`` on completion."""
        self._awaiter = awaiter

    def cancel(self) -> None:
        """Record that the client has disconnected. A later :meth:`complete` sends nothing."""
        self.cancelled = True
        self._awaiter = None
        callback, self._on_disconnect = self._on_disconnect, None
        if callback is not None:
            callback()
            self._finish()  # a handler without a callback keeps running and completes later

    def _note_applied(self) -> None:
        when_applied, self.when_applied = self.when_applied, None
        if when_applied is not None:
            when_applied()

    def _finish(self) -> None:
        self._note_applied()
        when_done, self.when_done = self.when_done, None
        if when_done is not None:
            when_done()
