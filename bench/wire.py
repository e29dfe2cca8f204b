"""A load generator that uses the wire protocol directly, to minimize client overhead.

Frames are built before the measurement starts. Although it is a single Python thread, it uses less
CPU than any broker that it drives.

A topic is given by its name or by its id (:meth:`Client.topic_id`). Frames for an id have the
newest versions of Produce and Fetch, as the current Java client sends them.
"""

import itertools
import random
import select
import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, repeat
from struct import Struct
from typing import Final

from kavka.protocol import headers
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from kavka.protocol.messages.k01_fetch import FetchPartition, FetchRequest, FetchTopic
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.messages.k20_delete_topics import (
    DeleteTopicsRequest,
    DeleteTopicsResponse,
)
from kavka.protocol.records.batch import CRC_START, build_batch
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import Record
from tests.support.wire import WireClient

PRODUCE_VERSION: Final = 7
FETCH_VERSION: Final = 6
NEWEST_PRODUCE_VERSION: Final = 13
NEWEST_FETCH_VERSION: Final = 18
METADATA_VERSION: Final = 4
_METADATA_WITH_IDS: Final = 12
CREATE_VERSION: Final = 2
_SIZE: Final = Struct(">i")
_TIMES: Final = Struct(">qq")
_FIRST_TIMESTAMP_AT: Final = 27
_CRC: Final = Struct(">I")
_CRC_AT: Final = 17

_topic_numbers: Final = itertools.count()

Topic = str | bytes  # a name or an id


class Client(WireClient):
    """One connection to a broker given as ``host:port``."""

    def __init__(
        self, bootstrap: str, *, timeout: float = 120.0, source: str | None = None
    ) -> None:
        host, _, port = bootstrap.rpartition(":")
        super().__init__(int(port), host=host, timeout=timeout, client_id="bench", source=source)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def _exactly(self, size: int) -> bytes:
        """Read into one buffer. Repeated concatenation would make the client the bottleneck."""
        data = bytearray(size)
        view = memoryview(data)
        have = 0
        while have < size:
            count = self.socket.recv_into(view[have:])
            if not count:
                return b""
            have += count
        return bytes(data)

    def create_topic(
        self, name: str, partitions: int = 1, settings: dict[str, object] | None = None
    ) -> None:
        """Create a topic and wait until all its partitions have leaders."""
        request = CreateTopicsRequest(
            topics=[
                CreatableTopic(
                    name=name,
                    num_partitions=partitions,
                    replication_factor=1,
                    configs=[
                        CreatableTopicConfig(name=key, value=str(value))
                        for key, value in (settings or {}).items()
                    ],
                )
            ],
            timeout_ms=60_000,
        )
        response = self.call(request, CreateTopicsResponse, CREATE_VERSION)
        assert response.topics[0].error_code == 0, response
        while not self._is_led(name, partitions):
            time.sleep(0.01)  # give the broker time to create the logs

    def delete_topic(self, name: str) -> None:
        """Delete a topic. Its files are removed a little later."""
        request = DeleteTopicsRequest(topic_names=[name], timeout_ms=60_000)
        response = self.call(request, DeleteTopicsResponse, 1)
        assert not response.responses[0].error_code, response

    def _is_led(self, name: str, partitions: int) -> bool:
        topic = self.metadata([name]).topics[0]
        if len(topic.partitions) != partitions or any(one.error_code for one in topic.partitions):
            return False
        # The metadata may name leaders that are not ready yet.
        return not any(each.error_code for each in self.log_ends(name, partitions))

    def log_ends(self, name: str, partitions: int = 1) -> Sequence[ListOffsetsPartitionResponse]:
        """Return the end offset or the error of each partition of a topic."""
        request = ListOffsetsRequest(
            topics=[
                ListOffsetsTopic(
                    name=name,
                    partitions=[
                        ListOffsetsPartition(partition_index=index, timestamp=-1)
                        for index in range(partitions)
                    ],
                )
            ]
        )
        return self.call(request, ListOffsetsResponse, 1).topics[0].partitions

    def metadata(self, topics: Sequence[str], version: int = METADATA_VERSION) -> MetadataResponse:
        """Return the metadata of the given topics."""
        request = MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in topics])
        return self.call(request, MetadataResponse, version)

    def topic_id(self, name: str) -> bytes:
        """Return the id of a topic."""
        (topic,) = self.metadata([name], _METADATA_WITH_IDS).topics
        assert not topic.error_code, topic
        return topic.topic_id

    def id_or_name(self, name: str) -> Topic:
        """Return a topic's id, or its name if the broker is too old for Produce with ids."""
        apis = self.call(ApiVersionsRequest(), ApiVersionsResponse, 0).api_keys
        newest = next(api.max_version for api in apis if api.api_key == ProduceRequest.API_KEY)
        return self.topic_id(name) if newest >= NEWEST_PRODUCE_VERSION else name

    def pump(self, frames: Iterable[bytes], depth: int, topic: Topic = "") -> int:
        """Send request frames with at most ``depth`` in flight, and return their number.

        If ``topic`` is given, the frames must be Produce requests for it, and an error for a
        request's first partition raises ValueError.
        """
        return pump([self], frames, depth, topic)


def pump(clients: Sequence[Client], frames: Iterable[bytes], depth: int, topic: Topic = "") -> int:
    """Run :meth:`Client.pump` over several connections, which share the frames."""
    left = iter(frames)
    error_at = _first_error_at(topic) if topic else 0
    poll = select.epoll()
    waiting = dict.fromkeys(range(len(clients)), 0)
    rest = [b""] * len(clients)
    total = 0
    numbers = {client.socket.fileno(): number for number, client in enumerate(clients)}
    buffer = bytearray(1 << 20)
    view = memoryview(buffer)
    for number, client in enumerate(clients):
        poll.register(client.socket.fileno(), select.EPOLLIN)
        waiting[number] = _send(client, left, depth)
    while any(waiting.values()):
        for descriptor, _ in poll.poll(60):
            number = numbers[descriptor]
            client = clients[number]
            kept = rest[number]
            have = len(kept)
            view[:have] = kept
            count = client.socket.recv_into(view[have:])
            if not count:
                raise ConnectionError("the broker closed the connection")
            end, at = have + count, 0
            while end - at >= 4 and (after := at + 4 + _SIZE.unpack_from(view, at)[0]) <= end:
                if error_at and (view[at + error_at] or view[at + error_at + 1]):
                    raise ValueError(f"a response has an error: {bytes(view[at:after])!r}")
                at = after
                waiting[number] -= 1
                total += 1
            rest[number] = bytes(view[at:end])
            waiting[number] += _send(client, left, depth - waiting[number])
    poll.close()
    return total


def _first_error_at(topic: Topic) -> int:
    """Return the position of the first partition's error code in a Produce response frame."""
    return 31 if isinstance(topic, bytes) else 22 + len(topic)


def _send(client: Client, frames: Iterator[bytes], count: int) -> int:
    batch = list(islice(frames, count))
    if batch:
        client.socket.sendall(batch[0] if len(batch) == 1 else b"".join(batch))
    return len(batch)


def paced(client: Client, frames: Sequence[bytes], count: int, per_second: float) -> list[float]:
    """Send ``count`` frames at a fixed rate, cycling through ``frames``. Return the latencies.

    Latency counts from the time when a request was due, not from when it could be sent, so a stall
    affects every request that it delays (no coordinated omission).
    """
    sock = client.socket
    taken: list[float] = []
    due: list[float] = []
    start = time.perf_counter()
    sent = 0
    rest = b""
    while len(taken) < count:
        now = time.perf_counter()
        while sent < count and start + sent / per_second <= now:
            sock.sendall(frames[sent % len(frames)])
            due.append(start + sent / per_second)
            sent += 1
        wait = start + sent / per_second - time.perf_counter() if sent < count else 60.0
        readable, _, _ = select.select([sock], [], [], max(wait, 0))
        if not readable:
            continue
        data = rest + sock.recv(1 << 20)
        now = time.perf_counter()
        at = 0
        while len(data) - at >= 4 and (after := at + 4 + _SIZE.unpack_from(data, at)[0]) <= len(
            data
        ):
            taken.append(now - due[len(taken)])
            at = after
        rest = data[at:]
    return taken


def new_topic_name() -> str:
    """Return a name that this process has not used yet."""
    return f"t{next(_topic_numbers):05}"


def batch_of(size: int, record_size: int = 1024, *, seed: int = 1, keys: int = 0) -> bytes:
    """Build a batch of about ``size`` bytes, with keys drawn from ``keys`` distinct values."""
    rng = random.Random(seed)
    body = record_size if record_size < size else max(size - 80, 1)
    count = max(1, size // (body + 10))
    now = int(time.time() * 1000)
    return build_batch(
        (Record(number, now, _key(rng, keys), rng.randbytes(body), ()) for number in range(count)),
        base_offset=0,
    )


def _key(rng: random.Random, keys: int) -> bytes | None:
    return b"key-%d" % rng.randrange(keys) if keys else None


def dated(batch: bytes, timestamp: int) -> bytes:
    """Return a copy of the batch with all timestamps set to ``timestamp`` (ms)."""
    patched = bytearray(batch)
    _TIMES.pack_into(patched, _FIRST_TIMESTAMP_AT, timestamp, timestamp)
    _CRC.pack_into(patched, _CRC_AT, crc32c(memoryview(patched)[CRC_START:]))
    return bytes(patched)


def produce_frame(
    topic: Topic,
    partition: int,
    batch: bytes,
    acks: int = 1,
    transactional_id: str | None = None,
) -> bytes:
    """Build a Produce request frame for one partition."""
    return produce_many_frame(topic, [partition], batch, acks, transactional_id)


def produce_many_frame(
    topic: Topic,
    partitions: Sequence[int],
    batch: bytes,
    acks: int = 1,
    transactional_id: str | None = None,
) -> bytes:
    """Build a Produce request frame with the same batch for several partitions."""
    by_id = isinstance(topic, bytes)
    request = ProduceRequest(
        transactional_id=transactional_id,
        acks=acks,
        timeout_ms=30_000,
        topic_data=[
            TopicProduceData(
                **{"topic_id" if by_id else "name": topic},
                partition_data=[
                    PartitionProduceData(index=index, records=batch) for index in partitions
                ],
            )
        ],
    )
    version = NEWEST_PRODUCE_VERSION if by_id else PRODUCE_VERSION
    return headers.encode_request(0, version, 1, "bench", request)


def fetch_frame(
    topic: Topic,
    offsets: Sequence[tuple[int, int]],
    *,
    max_bytes: int = 1 << 20,
    max_wait_ms: int = 500,
    min_bytes: int = 1,
) -> bytes:
    """Build a Fetch request frame without a session, for (partition, offset) pairs."""
    by_id = isinstance(topic, bytes)
    request = FetchRequest(
        max_wait_ms=max_wait_ms,
        min_bytes=min_bytes,
        max_bytes=52_428_800,
        topics=[
            FetchTopic(
                **{"topic_id" if by_id else "topic": topic},
                partitions=[
                    FetchPartition(
                        partition=index, fetch_offset=offset, partition_max_bytes=max_bytes
                    )
                    for index, offset in offsets
                ],
            )
        ],
    )
    version = NEWEST_FETCH_VERSION if by_id else FETCH_VERSION
    return headers.encode_request(1, version, 1, "bench", request)


def next_offset(records: memoryview, offset: int) -> int:
    """Return the offset after the last complete batch, or ``offset`` if there is none."""
    at = 0
    while len(records) - at >= 61:
        size = 12 + int.from_bytes(records[at + 8 : at + 12], "big")
        if at + size > len(records):
            break
        base = int.from_bytes(records[at : at + 8], "big")
        offset = base + int.from_bytes(records[at + 23 : at + 27], "big") + 1
        at += size
    return offset


def times(frame: bytes, count: int) -> Iterator[bytes]:
    """Repeat a frame ``count`` times."""
    return repeat(frame, count)
