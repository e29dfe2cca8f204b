"""The clients of the overload scenario. Each function runs in a process of its own.

Times are values of ``time.monotonic()``, which all processes share.
"""

import contextlib
import itertools
import os
import random
import selectors
import signal
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from bench.wire import Client, batch_of, produce_many_frame
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)

RECORD_BYTES: Final = 200
BYSTANDER_RATE: Final = 20
GIVE_UP_SECONDS: Final = 25.0
_WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)

Settings = Mapping[str, object]  # librdkafka's


class Flood(NamedTuple):
    """Producers that send one record per batch."""

    connections: int  # per broker
    in_flight: int = 1
    width: int = 1  # partitions per request
    acks: int = -1
    rate: int = 0  # requests per second in all, or 0 for as many as the broker takes


class _Sender:
    """A connection that sends prebuilt requests, and only counts the responses."""

    def __init__(self, sock: socket.socket, frames: Sequence[bytes]) -> None:
        self.socket = sock
        self._frames = frames
        self._unsent = b""
        self._sent = self._received_bytes = self._response_size = 0
        sock.setblocking(False)

    def receive(self) -> None:
        with contextlib.suppress(*_WOULD_BLOCK):
            data = self.socket.recv(1 << 16)
            assert data, "the broker closed a connection"
            self._response_size = self._response_size or 4 + int.from_bytes(data[:4])
            self._received_bytes += len(data)

    def fill(self, in_flight: int) -> None:
        if not self._unsent:
            count = in_flight - self._sent + self._received_bytes // (self._response_size or 1)
            self._unsent = b"".join(random.choices(self._frames, k=count))
            self._sent += count
        with contextlib.suppress(*_WOULD_BLOCK):
            while self._unsent:
                self._unsent = self._unsent[self.socket.send(self._unsent) :]


def _connect(port: int, settings: Settings) -> socket.socket:
    client = Client(f"127.0.0.1:{port}")
    if "ssl.ca.location" in settings:
        context = ssl.create_default_context(cafile=str(settings["ssl.ca.location"]))
        client.socket = context.wrap_socket(client.socket, server_hostname="127.0.0.1")
        client.call(SaslHandshakeRequest(mechanism="PLAIN"), SaslHandshakeResponse, 1)
        token = f"\0{settings['sasl.username']}\0{settings['sasl.password']}".encode()
        request = SaslAuthenticateRequest(auth_bytes=token)
        assert not client.call(request, SaslAuthenticateResponse, 1).error_code
    return client.socket


def send_raw(settings: Settings, topics: Sequence[str], flood: Flood, end: float) -> None:
    """Send Produce requests until ``end``, at far less CPU than a client library needs."""
    metadata = AdminClient(dict(settings)).list_topics(timeout=30)
    batch, senders = batch_of(RECORD_BYTES + 10, RECORD_BYTES), []
    for broker, topic in itertools.product(metadata.brokers.values(), topics):
        partitions = metadata.topics[topic].partitions.values()
        led = [each.id for each in partitions if each.leader == broker.id]
        frames = [
            produce_many_frame(topic, random.sample(led, flood.width), batch, flood.acks)
            for _ in range(10 * len(led))
        ]
        for _ in range(flood.connections // len(topics)):
            senders.append(_Sender(_connect(broker.port, settings), frames))
    random.shuffle(senders)
    selector = selectors.DefaultSelector()
    for sender in senders:
        selector.register(sender.socket, selectors.EVENT_READ, sender)
        sender.fill(flood.in_flight)
    due, in_turn = time.monotonic(), itertools.cycle(senders)
    while (now := time.monotonic()) < end:
        while flood.rate and due < now:
            next(in_turn).fill(flood.in_flight)
            due += 1 / flood.rate
        for key, _ in selector.select(0.001):
            key.data.receive()
            if not flood.rate:
                key.data.fill(flood.in_flight)


def send_real(settings: Settings, topics: Sequence[str], flood: Flood, end: float) -> None:
    """Offer ``flood.rate`` records per second to librdkafka producers with default settings."""
    producers = itertools.cycle([Producer(dict(settings)) for _ in range(flood.connections)])
    due, value = time.monotonic(), bytes(RECORD_BYTES)
    while (now := time.monotonic()) < end:
        while due < now:
            producer = next(producers)
            with contextlib.suppress(BufferError):  # shows as a lower rate of written records
                producer.produce(topics[0], value, key=random.randbytes(8))
            producer.poll(0)
            due += 1 / flood.rate
        time.sleep(0.002)  # paces the load


def _group_consumer(settings: Settings, group: str) -> Consumer:
    # By default, librdkafka stops fetching for a second when its queue is full.
    own = {"group.id": group, "auto.offset.reset": "earliest", "fetch.queue.backoff.ms": 10}
    return Consumer({**settings, **own})


def read(settings: Settings, topics: Sequence[str], start: float, end: float) -> tuple[int, int]:
    """Read each topic in a group. Return the records read from ``start`` on, and the rebalances."""
    consumers, revoked, count = [_group_consumer(settings, topic) for topic in topics], [], 0
    for consumer, topic in zip(consumers, topics, strict=True):
        consumer.subscribe([topic], on_revoke=lambda *_: revoked.append(1))
    while (now := time.monotonic()) < end:
        records = sum(len(consumer.consume(10_000, 0)) for consumer in consumers)
        count += records if now >= start else 0
        time.sleep(0.01)  # leaves the core to the producers
    rebalances = len(revoked)
    for consumer in consumers:
        consumer.close()
    return count, rebalances


def stand_by(settings: Settings, topic: str, end: float) -> dict[float, float]:
    """Send and read a few records per second. Return their latencies, by the time of sending."""
    producer, consumer = Producer(dict(settings)), _group_consumer(settings, topic)
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    due, unread, latencies = time.monotonic(), set(), {}
    while (now := time.monotonic()) < end + (GIVE_UP_SECONDS if unread else 0):
        if due <= min(now, end):
            producer.produce(topic, repr(now))
            producer.poll(0)
            unread.add(now)
            due += 1 / BYSTANDER_RATE
        if (message := consumer.poll(0.005)) is not None and not message.error():
            sent = float(message.value())
            unread.discard(sent)
            latencies.setdefault(sent, time.monotonic() - sent)
    consumer.close()
    return latencies | dict.fromkeys(unread, GIVE_UP_SECONDS)


def arrive(settings: Settings, topic: str, replicas: int, start: float) -> float:
    """Create a topic, write a record and read it in a new group. Return the seconds needed."""
    sleep_until(start)
    admin = AdminClient(dict(settings))
    admin.create_topics([NewTopic(topic, 1, replicas)])[topic].result()
    producer = Producer(dict(settings))
    producer.produce(topic, b"first")
    producer.flush(GIVE_UP_SECONDS)
    consumer = _group_consumer(settings, topic)
    consumer.subscribe([topic])
    while time.monotonic() < start + GIVE_UP_SECONDS:
        if (message := consumer.poll(0.1)) is not None and not message.error():
            break
    seconds = time.monotonic() - start
    consumer.close()
    return seconds


def limit_cpu(pid: int, part: float, end: float) -> None:
    """Let a process run for only a ``part`` of every 100 ms, like a container's CPU limit."""
    while time.monotonic() < end:
        time.sleep(0.1 * part)  # the process runs
        os.kill(pid, signal.SIGSTOP)
        time.sleep(0.1 * (1 - part))  # the process is throttled
        os.kill(pid, signal.SIGCONT)


def sleep_until(moment: float) -> None:
    """Wait for the next phase of a measurement."""
    time.sleep(max(moment - time.monotonic(), 0))  # the load runs meanwhile
