"""A counter of the round trips and bytes of Kavka's own client, which needs no slow network.

    with count_round_trips() as traffic:
        kavka(broker, "groups list")
    assert traffic.round_trips <= 5, traffic

The client runs in lockstep, as if the network were far slower than any computation. Responses are
held back until all have arrived and the client has nothing else to do. Then they are delivered
together, which is one round trip. Connecting takes one too, and a TLS handshake another.

Only what the client starts from a timer or its own thread, such as a retry, depends on timing.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import patch

from kavka.protocol import codec
from kavka.wire_client import BrokerClient


@dataclass
class Traffic:
    """The counts so far. Bytes are those of message bodies."""

    round_trips: int = 0
    connections: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    requests: Counter[str] = field(default_factory=Counter)  # by API, such as "Fetch"


class _Lockstep:
    """The held responses of one event loop."""

    def __init__(self, loop: Any, traffic: Traffic) -> None:
        self._loop = loop
        self._traffic = traffic
        self._unfinished = 0
        self._held: list[Callable[[], object] | None] = []  # in the order of the requests
        self._is_checking = False

    def begin(self) -> Callable[..., None]:
        """Make the round trip wait for an operation, and return the function that ends the wait.

        That function takes the callback that delivers the operation's response, if there is one.
        """
        self._unfinished += 1
        self._held.append(None)
        return partial(self._end, len(self._held) - 1)

    async def round_trip(self) -> None:
        """Wait for the end of the current round trip."""
        ended = asyncio.Event()
        self.begin()(ended.set)
        await ended.wait()

    def _end(self, index: int, deliver: Callable[[], object] | None = None) -> None:
        self._unfinished -= 1
        self._held[index] = deliver
        if not self._is_checking:
            self._is_checking = True
            self._loop.call_soon(self._deliver_when_idle)

    def _deliver_when_idle(self) -> None:
        if self._loop._ready:  # asyncio has no public way to find an idle loop
            self._loop.call_soon(self._deliver_when_idle)
            return
        self._is_checking = False
        if self._unfinished:
            return
        deliveries = [each for each in self._held if each is not None]
        self._held.clear()
        self._traffic.round_trips += bool(deliveries)
        for deliver in deliveries:
            deliver()


@contextmanager
def count_round_trips() -> Iterator[Traffic]:
    """Count the traffic of this thread's clients. Brokers in other threads are not affected."""
    traffic = Traffic()
    thread = threading.current_thread()
    locksteps: dict[object, _Lockstep] = {}

    def lockstep() -> _Lockstep:
        loop = asyncio.get_running_loop()
        return locksteps.setdefault(loop, _Lockstep(loop, traffic))

    def exchange(real, client, request, version, on_body, on_failure, *args, **kwargs):
        traffic.requests[type(request).__name__.removesuffix("Request")] += 1
        traffic.bytes_sent += len(codec.encode(request, version))
        end = lockstep().begin()

        def hold_body(body: memoryview) -> None:
            traffic.bytes_received += len(body)
            end(partial(on_body, memoryview(bytes(body))))

        def hold_failure(error: Exception) -> None:
            end(partial(on_failure, error))

        real(client, request, version, hold_body, hold_failure, *args, **kwargs)

    async def create_connection(real, *args, **kwargs):
        traffic.connections += 1
        for _ in range(2 if kwargs.get("ssl") else 1):
            await lockstep().round_trip()
        end = lockstep().begin()
        try:
            return await real(*args, **kwargs)
        finally:
            end()

    def run_in_executor(real, *args):
        future = real(*args)
        end = lockstep().begin()
        future.add_done_callback(lambda _: end())
        return future

    def intercept(owner: type, wrapper: Callable[..., Any]) -> Any:
        real = getattr(owner, wrapper.__name__)

        def method(*args, **kwargs):
            if threading.current_thread() is thread:
                return wrapper(real, *args, **kwargs)
            return real(*args, **kwargs)

        return patch.object(owner, wrapper.__name__, method)

    with (
        intercept(BrokerClient, exchange),
        intercept(asyncio.BaseEventLoop, create_connection),
        intercept(asyncio.BaseEventLoop, run_in_executor),
    ):
        yield traffic
