"""Clients cannot exhaust a broker's memory, block it or make it unresponsive.

Each violation results in an error or a closed connection, with one log line that names the peer and
the reason. Other clients are not affected.
"""

import functools
import re
import select
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from kavka.config.limits import REQUEST_BYTES_MAX
from kavka.protocol import headers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataRequestTopic
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.records import compression
from kavka.protocol.records.batch import Record, assemble_batch, build_batch
from kavka.runtime.loggers import SOURCE_BURST, SOURCE_LINES_PER_SECOND
from tests.process.steps import create, produce
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.memory import KIB, MIB, peak_bytes, resident_bytes
from tests.support.wire import WireClient, fetch_request

MAX_FRAME = 104_857_600
SETTINGS = {"max.connections.per.ip": "1200", "connections.max.idle.ms": "60000"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with running_broker(tmp_path_factory.mktemp("bounds") / "data", SETTINGS) as process:
        yield process
    assert "ERROR" not in process.log() and "Traceback" not in process.log()


@pytest.fixture
def growth(broker: BrokerProcess) -> Callable[[], int]:
    """Return a function that gives the broker's peak memory growth since the test began."""
    # The peak in /proc covers the process's whole life, so reset it first.
    Path(f"/proc/{broker.pid}/clear_refs").write_text("5")
    before = resident_bytes(broker.pid)
    return lambda: peak_bytes(broker.pid) - before


def closing_line(broker: BrokerProcess, peer: tuple[str, int]) -> str:
    """Return the reason from the single log line about closing the connection of ``peer``."""
    mark = re.compile(rf"WARN .*Closed connection: (.*) peer={peer[0]}:{peer[1]} ")
    lines = wait_for("a line in the log", lambda: mark.findall(broker.log()))
    assert len(lines) == 1
    line: str = lines[0]
    return line


def rejection_reason(broker: BrokerProcess, *data: bytes) -> str:
    """Send invalid data, assert that the connection is closed, and return the logged reason."""
    with socket.create_connection(("127.0.0.1", broker.port), timeout=60) as connection:
        try:
            for chunk in data:
                connection.sendall(chunk)
            assert connection.recv(1) == b""
        except BrokenPipeError, ConnectionResetError:
            pass  # closed while we were sending
        return closing_line(broker, connection.getsockname())


def request_head(key: int, version: int, size: int) -> bytes:
    """Return the size and header of a request whose body has ``size`` bytes."""
    return struct.pack(">ihhih", size + 10, key, version, 1, -1)


# -- frames ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (struct.pack(">i", MAX_FRAME + 1), "exceeds socket.request.max.bytes=104857600"),
        (struct.pack(">i", 2**31 - 1), "exceeds socket.request.max.bytes"),
        (struct.pack(">i", -1), "a request of -1 bytes is too small"),
        (struct.pack(">i", 7) + bytes(7), "a request of 7 bytes is too small"),
        (b"GET / HTTP/1.1\r\n\r\n", "the peer speaks HTTP"),
        (bytes.fromhex("16030100c8010000c40303"), "TLS handshake"),
        (request_head(999, 0, 0), "unknown API key 999"),
        (request_head(52, 0, 0), "unknown API key 52"),
        (request_head(3, 99, 0), "Metadata version 99 is not supported, 0 to 13 are"),
        (request_head(3, 0, 2) + b"\0\0", "MetadataRequest v0 is truncated"),
        (request_head(3, 0, 4) + b"\x7f\xff\xff\xff", "more elements than the frame can hold"),
        (request_head(3, 9, 6) + b"\0\xff\xff\xff\xff\x0f", "more elements than the frame can"),
        (request_head(0, 3, 4) + b"\xff\xff\0\1", "ProduceRequest v3 is truncated"),
    ],
)
def test_an_invalid_frame_closes_the_connection_with_a_logged_reason(
    broker: BrokerProcess, data: bytes, reason: str
) -> None:
    assert reason in rejection_reason(broker, data)


def test_a_client_with_an_unsupported_version_cannot_flood_the_log(broker: BrokerProcess) -> None:
    began = time.monotonic()
    for _ in range(2000):
        with socket.create_connection(("127.0.0.1", broker.port), timeout=60) as connection:
            connection.sendall(request_head(3, 98, 0))
            assert connection.recv(1) == b""
    allowed = SOURCE_BURST + (time.monotonic() - began) * SOURCE_LINES_PER_SECOND
    assert 0 < broker.log().count("Metadata version 98 is not supported") <= allowed
    assert "version 97" in rejection_reason(broker, request_head(3, 97, 0))


def test_large_requests_other_than_produce_are_rejected_without_decoding(
    broker: BrokerProcess, growth: Callable[[], int]
) -> None:
    names = b"\0\1t"
    count = REQUEST_BYTES_MAX // len(names)
    body = struct.pack(">i", count) + names * count
    reason = rejection_reason(broker, request_head(3, 0, len(body)), body)
    assert reason == f"a Metadata request of {len(body) + 10} bytes exceeds {REQUEST_BYTES_MAX}"
    assert growth() < 48 * MIB


def test_100_mb_of_tiny_elements_are_rejected_without_building_objects(
    broker: BrokerProcess, growth: Callable[[], int]
) -> None:
    """Twelve million partitions without records would become gigabytes of objects."""
    count = (MAX_FRAME - 40) // 8
    head = struct.pack(">hii", 1, 0, 1) + struct.pack(">h", 1) + b"t" + struct.pack(">i", count)
    chunks = [bytes(8 * 100_000)] * (count // 100_000) + [bytes(8 * (count % 100_000))]
    size = len(head) + sum(map(len, chunks))
    assert "exceeds the limit on elements per message" in rejection_reason(
        broker, request_head(0, 0, size), head, *chunks
    )
    assert growth() < 160 * MIB


def test_a_valid_request_with_many_elements_uses_bounded_memory(
    broker: BrokerProcess, growth: Callable[[], int]
) -> None:
    topics = [MetadataRequestTopic(name=f"t{i}") for i in range(100_000)]
    with WireClient(broker.port) as client:
        client.send(MetadataRequest(topics=topics, allow_auto_topic_creation=False), 9)
        assert len(client.receive_frame()) > MIB
    assert growth() < 160 * MIB


# -- connections ----------------------------------------------------------------------------


def test_idle_connections_cost_less_than_10_kib_each(broker: BrokerProcess) -> None:
    count = 1000
    with ExitStack() as stack:

        def connect() -> WireClient:
            client = stack.enter_context(WireClient(broker.port))
            client.call(ApiVersionsRequest(), ApiVersionsResponse, 3)
            return client

        connect()
        before = resident_bytes(broker.pid)
        clients = [connect() for _ in range(count)]
        assert (resident_bytes(broker.pid) - before) / count < 10 * KIB
        clients[0].call(ApiVersionsRequest(), ApiVersionsResponse, 3)


def test_incomplete_large_frames_do_not_block_other_clients(
    broker: BrokerProcess, growth: Callable[[], int]
) -> None:
    large = build_batch([Record(0, 0, None, bytes(8 * MIB))], base_offset=0)
    with ExitStack() as stack, WireClient(broker.port) as good:
        create(good, "large-batches")
        for _ in range(200):
            liar = stack.enter_context(WireClient(broker.port))
            liar.socket.sendall(struct.pack(">i", MAX_FRAME) + bytes(1000))
        for offset in range(3):
            response = good.produce("large-batches", large).responses[0].partition_responses[0]
            assert (response.error_code, response.base_offset) == (ErrorCode.NONE, offset)
    assert growth() < 100 * MIB


def test_connections_per_ip_are_limited(tmp_path: Path) -> None:
    settings = {"max.connections.per.ip": "3"}
    with running_broker(tmp_path / "data", settings) as broker, ExitStack() as stack:
        clients = [stack.enter_context(WireClient(broker.port)) for _ in range(3)]
        for client in clients:
            client.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
        with WireClient(broker.port) as one_more:
            assert one_more.receive_frame() == b""
            port = one_more.socket.getsockname()[1]
        line = f"the address has reached max.connections.per.ip=3 peer=127.0.0.1:{port} "
        wait_for("the line in the log", lambda: line in broker.log())
        clients[0].socket.close()

        def admitted() -> bool:
            with WireClient(broker.port) as again:
                again.send(ApiVersionsRequest(), 0)
                try:
                    return again.receive_frame() != b""
                except ConnectionResetError:
                    return False

        wait_for("a free connection slot", admitted)


def test_a_half_open_connection_is_closed_when_it_has_been_idle(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", {"connections.max.idle.ms": "300"}) as broker:
        with socket.create_connection(("127.0.0.1", broker.port), timeout=30) as silent:
            port = silent.getsockname()[1]
            # on a busy machine it may be closed before it is read
            with suppress(ConnectionResetError):
                silent.sendall(struct.pack(">i", 1000) + bytes(10))
                assert silent.recv(1) == b""
        assert re.search(rf"idle for longer than .* peer=127\.0\.0\.1:{port} ", broker.log())


# -- responses ------------------------------------------------------------------------------


def test_a_client_that_never_reads_does_not_grow_the_brokers_memory(
    broker: BrokerProcess, growth: Callable[[], int]
) -> None:
    """Fetched records stay on disk, and other unsent responses apply backpressure."""
    with WireClient(broker.port) as writer, WireClient(broker.port) as other:
        create(writer, "big")
        for _ in range(8):
            produce(writer, "big", bytes(5 * MIB))
        with WireClient(broker.port) as deaf, WireClient(broker.port) as deafer:
            for _ in range(500):
                deaf.send(fetch_request("big", 0), 11)
            frame = headers.encode_request(18, 0, 1, "deaf", ApiVersionsRequest())
            taken = flood(deafer.socket, frame * 1000)
            assert taken < 64 * MIB, "the broker must stop reading requests"
            fetched = other.fetch("big", 5).responses[0].partitions[0]
            assert fetched.records is not None
            assert len(fetched.records) > 5 * MIB
    assert growth() < 100 * MIB


def flood(connection: socket.socket, data: bytes) -> int:
    """Send ``data`` repeatedly until the peer stops reading, and return the bytes sent."""
    connection.setblocking(False)
    taken = 0
    rest = memoryview(data)
    while select.select([], [connection], [], 1.0)[1]:
        sent = connection.send(rest)
        taken += sent
        rest = rest[sent:] or memoryview(data)
    return taken


# -- records --------------------------------------------------------------------------------


@functools.cache
def decompression_bomb(codec: int) -> bytes:
    return batch_of(compression.compress(codec, bytes(300 * MIB)), codec, 1)


@pytest.mark.parametrize(
    "codec",
    [
        pytest.param(compression.GZIP, marks=pytest.mark.long),
        pytest.param(compression.LZ4, marks=pytest.mark.long),
        compression.ZSTD,
    ],
)
@pytest.mark.parametrize(
    "configs",
    [{"cleanup_policy": "compact"}, {"compression_type": "snappy"}],
    ids=["compacted", "recompressed"],
)
def test_a_decompression_bomb_is_an_error(
    broker: BrokerProcess, growth: Callable[[], int], codec: int, configs: dict[str, str]
) -> None:
    bomb = decompression_bomb(codec)
    topic = f"bombed-{'-'.join(configs)}-{codec}"
    with WireClient(broker.port) as client:
        create(client, topic, **configs)
        response = client.produce(topic, bomb).responses[0].partition_responses[0]
        assert (response.error_code, response.base_offset) == (ErrorCode.CORRUPT_MESSAGE, -1)
        if configs != {"cleanup_policy": "compact"}:
            assert produce(client, topic, b"and the connection lives") == 0
    assert growth() < 400 * MIB


def test_a_batch_with_too_many_records_to_validate_is_rejected(broker: BrokerProcess) -> None:
    count = 1_000_001
    record = bytes([12, 0, 0, 0, 0, 1, 0])
    bomb = batch_of(compression.compress(compression.ZSTD, record * count), 4, count)
    assert len(bomb) < 10 * KIB
    with WireClient(broker.port) as client:
        create(client, "many", cleanup_policy="compact")
        response = client.produce("many", bomb).responses[0].partition_responses[0]
        assert response.error_code == ErrorCode.MESSAGE_TOO_LARGE


def batch_of(payload: bytes, codec: int, count: int) -> bytes:
    return assemble_batch(
        payload,
        base_offset=0,
        attributes=codec,
        last_offset_delta=count - 1,
        first_timestamp=0,
        max_timestamp=0,
        records_count=count,
    )
