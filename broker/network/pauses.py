"""The pause state of a connection: why it handles no further request, and when it continues.

A paused connection still sends responses. It leaves its input in the kernel's buffer, so that TCP
flow control slows the client down. For an open connection, these invariants hold:

1. Requests are dispatched only while no flag is set.
2. ``YIELDED`` is set exactly while the scheduler holds a turn for it, and there is at most one.
3. A pause ends only in such a turn: clearing the last other flag sets ``YIELDED``. A read before
   the turn could find the end of the input, and drop the requests that wait in the reader.
"""

from abc import abstractmethod
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kavka.broker.network.client import ClientIdentity

if TYPE_CHECKING:
    import asyncio

    from kavka.broker.network.context import ConnectionContext
    from kavka.config.listeners import Endpoint

EXCLUSIVE: Final = 1  # until an exclusive request has taken effect
IN_FLIGHT: Final = 2  # until the requests behind a pending one are down to half their limit
OUTPUT: Final = 4  # until the client has read enough of its responses
MEMORY: Final = 8  # until the pool frees memory for a large frame
YIELDED: Final = 16  # until the queued turn starts
MUTED: Final = 32  # until a quota's throttle time has passed
HANDSHAKE: Final = 64  # until the TLS handshake is finished


class Pausable(ClientIdentity):
    """The owner of a connection's pause flags. A subclass reads ``_paused``, but never assigns it.

    This is a base class and not a member, so that the test after each request is one slot read.
    """

    __slots__ = (
        "_context",
        "_mute_timer",
        "_muted_until",
        "_paused",
        "_scheduler",
        "active",
        "closed",
        "traffic",
    )

    def __init__(
        self,
        context: "ConnectionContext[Any, Any]",
        address: tuple[str, int],
        endpoint: "Endpoint",
        *,
        encrypted: bool,
    ) -> None:
        super().__init__(address, endpoint, encrypted=encrypted)
        self.traffic = context.traffic[endpoint.name]
        self.active = context.now  # approximate time of the last activity
        self.closed = False
        self._context = context
        self._scheduler = context.scheduler
        self._paused = 0
        self._muted_until = 0.0
        self._mute_timer: asyncio.TimerHandle | None = None

    @abstractmethod
    def _resume(self, deadline: float) -> None:
        """Do the work of a queued turn. Other flags than ``YIELDED`` may be set."""

    def _pause(self, flag: int) -> None:
        """Set a flag other than ``YIELDED``. The caller arranges for :meth:`_unpause`."""
        self._paused |= flag

    def _unpause(self, flag: int) -> None:
        """Clear a flag if it is set, and queue a turn if it was the last one."""
        if self._paused == flag and not self.closed:
            self._paused = YIELDED
            self._scheduler.enqueue(self, self._take_turn)
        else:
            self._paused &= ~flag

    def _yield(self) -> None:
        """Pause until the connection's next turn."""
        if not self._paused & YIELDED:
            self._paused |= YIELDED
            self._scheduler.enqueue(self, self._take_turn)

    def _take_turn(self, deadline: float) -> None:
        self._paused &= ~YIELDED
        self._resume(deadline)

    def _wait_for_memory(self) -> None:
        self._pause(MEMORY)
        self._context.pool.call_when_freed(partial(self._unpause, MEMORY))

    def mute(self, seconds: float) -> None:
        """Throttle the client: handle no new request for ``seconds`` (KIP-219).

        Responses are still sent meanwhile. If calls overlap, the latest end time applies.
        """
        if seconds <= 0:
            return
        self.traffic.throttled += 1
        until = self._context.monotonic() + seconds
        if until <= self._muted_until or self.closed:
            return
        self._muted_until = until
        self._paused |= MUTED
        self._cancel_mute_timer()
        self._mute_timer = self._context.loop.call_later(seconds, self._unmute, until)

    def _unmute(self, until: float) -> None:
        if until == self._muted_until:
            self._mute_timer = None
            self.active = self._context.now
            self._unpause(MUTED)

    def _cancel_mute_timer(self) -> None:
        if self._mute_timer is not None:
            self._mute_timer.cancel()
            self._mute_timer = None  # it refers back to the connection
