"""The heartbeats by which a broker notices that another broker has stopped responding.

A heartbeat is an ApiVersions request on a connection that carries nothing else. Every Kavka and
Kafka release responds to it, even while the broker is still starting.
"""

import asyncio
import errno
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import MalformedFrame
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest
from kavka.runtime.backoff import backoff
from kavka.wire_client import BrokerAddress, BrokerClient, BrokerUnavailable

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers

_MISSED_MAX: Final = 5  # heartbeats without a response, after which a broker counts as silent
_BACKOFF_SECONDS: Final = 0.05  # before the first attempt to reconnect


def is_refusal(error: Exception) -> bool:
    """Return whether a connection attempt failed because nothing listens at the address."""
    cause = error.__cause__
    return isinstance(cause, OSError) and f"[Errno {errno.ECONNREFUSED}]" in str(cause)


class Heartbeat:
    """The heartbeats to one other broker. Owned by the event loop.

    Silence is counted in heartbeats and not in seconds. A broker that was frozen or short of CPU
    itself therefore does not blame the other one for the time that has passed.
    """

    def __init__(
        self,
        peers: "Peers",
        address: BrokerAddress,
        silence_seconds: float,
        on_change: Callable[[bool], None],
    ) -> None:
        """Prepare the heartbeats. ``on_change`` is called with each new value of ``is_silent``."""
        self.address = address
        self.is_refused = False  # a connection was refused since the last response
        self.suspected = asyncio.Event()  # set while the broker is refusing or silent
        self._peers = peers
        self._silence_seconds = silence_seconds
        self._interval = silence_seconds / _MISSED_MAX
        self._on_change = on_change
        self._client: BrokerClient | None = None
        self._intervals = 0  # that have ended since the last response
        self._attempts = 0  # to connect, since the last response

    @property
    def is_silent(self) -> bool:
        """Whether the broker has not responded for ``silence_seconds``, for whatever reason."""
        return self._intervals > _MISSED_MAX

    async def send_regularly(self) -> None:
        """Send heartbeats until cancelled. ``stay_connected`` must run at the same time."""
        while True:
            await asyncio.sleep(self._interval)
            self._intervals += 1
            if self._intervals == _MISSED_MAX + 1:
                self.suspected.set()
                self._on_change(True)
            self._send()

    async def stay_connected(self) -> None:
        """Keep a connection open until cancelled."""
        while True:
            try:
                client = self._client = await self._peers.connect(self.address)
            except (BrokerUnavailable, MalformedFrame) as error:
                if is_refusal(error):
                    self.is_refused = True
                    self.suspected.set()
            else:
                closed = asyncio.Event()
                client.when_closed(closed.set)
                try:
                    self._send()  # the kernel also accepts connections for a frozen process
                    await closed.wait()
                finally:
                    self._client = None
                    client.close()
            self._attempts += 1
            await asyncio.sleep(backoff(self._attempts, _BACKOFF_SECONDS, self._interval))

    def _send(self) -> None:
        # The timeout closes the connection. After a long outage, a new connection works sooner than
        # TCP's next retransmission on the old one.
        if self._client is not None:
            self._client.exchange(
                ApiVersionsRequest(),
                version=0,
                on_body=self._on_response,
                on_failure=lambda error: None,  # counts as a missed heartbeat
                timeout=2 * self._silence_seconds,
            )

    def _on_response(self, body: memoryview) -> None:
        was_silent = self.is_silent
        self._intervals = self._attempts = 0
        self.is_refused = False
        self.suspected.clear()
        if was_silent:
            self._on_change(False)
