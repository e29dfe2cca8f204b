"""A session that floods brokers with prebuilt Produce requests of many batches each."""

import time
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import cycle, repeat, takewhile
from typing import Final

from bench.clients import Load, Outcome
from bench.wire import Client, batch_of, produce_many_frame

CONNECTIONS: Final = 2
IN_FLIGHT: Final = 5


class FloodSession:
    """Connections that each send a one-record batch to their share of the partitions, acks=1.

    The brokers in ``bootstrap`` must lead the partitions in turn.
    """

    def __init__(self, bootstrap: str, topic: str, load: Load) -> None:
        assert not load.rate and not load.consumed
        leaders = cycle(bootstrap.split(","))
        self._clients = [Client(next(leaders)) for _ in range(CONNECTIONS)]
        self._topic = self._clients[0].id_or_name(topic)
        self._per_request = load.partitions // CONNECTIONS
        batch = batch_of(load.size + 10, load.size)
        self._frames = [
            produce_many_frame(self._topic, range(at, load.partitions, CONNECTIONS), batch)
            for at in range(CONNECTIONS)
        ]
        for client, frame in zip(self._clients, self._frames, strict=True):
            client.pump([frame], 1, self._topic)
        self._threads = ThreadPoolExecutor(CONNECTIONS)
        self._requests: list[Future[int]] = []
        self._sending = False
        self._began = 0.0

    def start(self) -> None:
        self._sending, self._began = True, time.monotonic()
        self._requests = [
            self._threads.submit(self._send, client, frame)
            for client, frame in zip(self._clients, self._frames, strict=True)
        ]

    def finish(self) -> Outcome:
        self._sending = False
        sending = time.monotonic() - self._began
        records = sum(count.result() for count in self._requests) * self._per_request
        return Outcome(records, 0, sending, time.monotonic() - self._began)

    def close(self) -> None:
        self._sending = False
        self._threads.shutdown()
        for client in self._clients:
            client.socket.close()

    def _send(self, client: Client, frame: bytes) -> int:
        frames = takewhile(lambda _: self._sending, repeat(frame))
        return client.pump(frames, IN_FLIGHT, self._topic)
