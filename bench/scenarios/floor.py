"""Floor: the CPU of a minimal Python server for overload's wide row and the replicated workload.

The server has a broker's messages, checksums and copies, and nothing else: no protocol, indexes,
producer state or metrics. A request is a fixed number of equal batches. The leader checks each,
copies it into a mapped file and passes the request on, first to the followers and then to the
consumer. Each of those answers with one byte, in place of its next Fetch.

In ``wide``, a connection's five requests in flight are read and answered together. A replicated
request has four batches, as the Java producer's have at that rate.
"""

import itertools
import mmap
import os
import select
import socket
import tempfile
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from struct import pack_into
from typing import Final

from bench.background import Background
from bench.brokers import DATA_DIRS
from bench.measure import cpu_seconds, pinned_apart
from bench.run import Run
from bench.wire import batch_of
from kavka.protocol.records.batch import CRC_START, header_fields
from kavka.protocol.records.crc import crc32c

PARTITIONS: Final = 100
WINDOW: Final = 1 << 18
SECONDS: Final = 3.0

Socket = socket.socket


class _Log:
    def __init__(self) -> None:
        home = DATA_DIRS[0] if DATA_DIRS else None
        self._file = tempfile.TemporaryFile(dir=home)  # noqa: SIM115 - open until the kill
        self._start, self._at, self._offset = -WINDOW, WINDOW, 0

    def append(self, batch: memoryview, size: int) -> None:
        assert crc32c(batch[CRC_START:]) == header_fields(batch)[4]
        pack_into(">q", batch, 0, self._offset)
        if self._at + size > WINDOW:
            self._start, self._at = self._start + WINDOW, 0
            os.pwrite(self._file.fileno(), bytes(WINDOW), self._start)
            self._window = mmap.mmap(self._file.fileno(), WINDOW, offset=self._start)
        self._window[self._at : self._at + size] = batch
        self._at += size
        self._offset += 1


def _serve(
    size: int,
    width: int,
    producers: Sequence[Socket],
    consumer: Socket,
    leaders: Sequence[Socket] = (),
    followers: Sequence[Socket] = (),
) -> None:
    logs = itertools.cycle([_Log() for _ in range(PARTITIONS)])
    buffer = memoryview(bytearray(5 * size * width))
    waiting: deque[tuple[Socket, bytes]] = deque()
    copied = dict.fromkeys(followers, 0)

    def store(source: Socket) -> bytes:
        end = source.recv_into(buffer)
        for at in range(0, end, size):
            next(logs).append(buffer[at : at + size], size)
        return bytes(buffer[:end])

    def follow(leader: Socket) -> None:
        leader.send(bytes(len(store(leader)) // (size * width)))

    def lead(producer: Socket) -> None:
        waiting.append((producer, data := store(producer)))
        for follower in followers:
            follower.sendall(data)
        acknowledge()

    def acknowledge(follower: Socket | None = None) -> None:
        if follower:
            copied[follower] += len(follower.recv(4096)) * size * width
        while waiting and all(count >= len(waiting[0][1]) for count in copied.values()):
            producer, data = waiting.popleft()
            for each in copied:
                copied[each] -= len(data)
            producer.send(b"\0")
            consumer.sendall(data)

    _poll(
        {consumer: lambda source: source.recv(4096)}
        | dict.fromkeys(producers, lead)
        | dict.fromkeys(leaders, follow)
        | dict.fromkeys(followers, acknowledge)
    )


def _poll(handlers: dict[Socket, Callable[[Socket], object]]) -> None:
    poller = select.epoll()
    calls = {each.fileno(): partial(handler, each) for each, handler in handlers.items()}
    for fd in calls:
        poller.register(fd, select.EPOLLIN)
    while True:
        for fd, _ in poller.poll():
            calls[fd]()


def _connection() -> tuple[Socket, Socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        ends = socket.create_connection(server.getsockname()), server.accept()[0]
    for end in ends:
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return ends


def _measure(brokers: int, clients: int, batch: bytes, width: int, rate: int = 0) -> float:
    """Return the CPU µs per batch, at ``rate`` batches per second or else flat out."""
    links = {pair: _connection() for pair in itertools.permutations(range(brokers), 2)}
    producers, consumers, servers = [], {}, []
    for broker in range(brokers):
        near, far = zip(*(_connection() for _ in range(clients + 1)), strict=True)
        leaders = [ends[1] for (_, follower), ends in links.items() if follower == broker]
        followers = [ends[0] for (leader, _), ends in links.items() if leader == broker]
        servers.append(
            Background(partial(_serve, len(batch), width, far[1:], far[0], leaders, followers))
        )
        producers += near[1:]
        consumers[near[0]] = lambda source: source.send(source.recv(1 << 16)[:1])
    reader, pids = Background(partial(_poll, consumers)), [each.pid for each in servers]
    count = width if rate else 5 * width
    try:
        with pinned_apart(pids):
            for seconds in (1, SECONDS):  # the first round creates the files
                cpu, began, sent = sum(map(cpu_seconds, pids)), time.monotonic(), 0
                while time.monotonic() < began + seconds:
                    for producer in producers:
                        producer.sendall(batch * count)
                        sent += count
                        if rate:
                            time.sleep(max(began + sent / rate - time.monotonic(), 0))  # paces it
                    for producer in producers:
                        producer.recv(1)
            return (sum(map(cpu_seconds, pids)) - cpu) * 1e6 / sent
    finally:
        for process in (reader, *servers):
            process.stop()


def run(run: Run) -> None:
    for _ in range(run.rounds):
        for name, cost in {
            "wide": _measure(1, 200, batch_of(210, 200), 10),
            "replicated": _measure(3, 1, batch_of(1034, 1024), 4, 2_000),
        }.items():
            run.results.add(f"{name}: CPU µs per record", "floor", cost)
