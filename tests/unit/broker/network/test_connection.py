"""Framing, response order, backpressure, disconnects and zero-copy sends of a connection."""

import contextlib
import errno
import mmap
import socket
import struct
import sys

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kavka.broker.network import lanes
from kavka.broker.network.buffers import BufferPool
from kavka.broker.network.scheduler import BUDGET_SECONDS, Account
from kavka.config.limits import RECEIVE_BUFFER_BYTES
from kavka.protocol import headers
from kavka.protocol.messages.k00_produce import ProduceRequest
from tests.support.scale import scaled

from .conftest import Command, FileSlice, Network, frame, response


def produce(number: int, acks: int) -> bytes:
    return headers.encode_request(0, 7, number, "me", ProduceRequest(acks=acks))


def is_closed(client: socket.socket) -> bool:
    try:
        return client.recv(1) == b""
    except ConnectionResetError:
        return True


# -- framing -----------------------------------------------------------------------------


@pytest.mark.parametrize("payload", [0, 5, 1000, 1012, 1013, 5000])  # around the buffer's 1024
def test_a_frame_split_at_any_byte_is_reassembled(network: Network, payload: int) -> None:
    client, _ = network.client()
    first, second = b"a" * payload, b"b" * 7
    data = frame(Command.ECHO, 1, first) + frame(Command.ECHO, 2, second)
    step = 1 if payload < 100 else 97
    for cut in range(0, len(data) + 1, step):
        got = network.exchange(client, data[:cut]) + network.exchange(client, data[cut:])
        assert got == response(1, first) + response(2, second)


@settings(
    deadline=None,
    max_examples=scaled(60),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    sizes=st.lists(st.integers(0, 3000), min_size=1, max_size=12),
    cuts=st.lists(st.integers(0, 20_000), max_size=12),
)
def test_any_frames_in_any_chunks_are_reassembled(
    network: Network, sizes: list[int], cuts: list[int]
) -> None:
    client, connection = network.client()
    payloads = [bytes([i]) * size for i, size in enumerate(sizes)]
    data = b"".join(frame(Command.ECHO, i, p) for i, p in enumerate(payloads))
    got = b""
    previous = 0
    for cut in [*sorted(cut for cut in cuts if cut < len(data)), len(data)]:
        got += network.exchange(client, data[previous:cut])
        previous = cut
    assert got == b"".join(response(i, p) for i, p in enumerate(payloads))
    assert network.buffers.granted_bytes == 0
    connection.close()


def test_responses_to_one_batch_share_one_send(network: Network) -> None:
    client, connection = network.client()
    sends = []
    flush = type(connection._writer).send
    client.sendall(b"".join(frame(Command.ECHO, i) for i in range(20)))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(connection._writer), "send", lambda *a: sends.append(1) or flush(*a))
        network.loop.settle()
    assert network.received(client) == b"".join(response(i) for i in range(20))
    assert len(sends) == 1


def test_a_long_batch_yields_to_the_event_loop(make_network) -> None:
    network = make_network(receive_buffer=1 << 16)
    client, _ = network.client()
    client.sendall(b"".join(frame(Command.ECHO, i) for i in range(1000)))
    network.service.serve = network.spend(BUDGET_SECONDS / 99.5, network.service.serve)
    network.loop.run_once()
    assert len(network.service.served) == 100
    network.loop.settle()
    assert network.received(client) == b"".join(response(i) for i in range(1000))


def test_a_saturated_broker_serves_all_connections_in_short_iterations(network) -> None:
    clients = [network.client()[0] for _ in range(20)]
    network.service.serve = network.spend(BUDGET_SECONDS / 10, network.service.serve)
    for client in clients:
        client.sendall(b"".join(frame(Command.ECHO, i) for i in range(100)))
        client.shutdown(socket.SHUT_WR)
    while network.loop.run_once():
        assert len(network.service.served) <= 30
        network.service.served.clear()
    for client in clients:
        assert network.received(client) == b"".join(response(i) for i in range(100))


@pytest.mark.parametrize("delayed", [False, True])
def test_a_large_response_is_sent_in_turns_while_the_broker_is_saturated(network, delayed) -> None:
    client, connection = network.client()
    first = frame(Command.PARK, 1) if delayed else frame(Command.BIG, 1, b"3000000")
    network.send(client, first)

    def flood(deadline: float = 0) -> None:
        network.clock.advance(BUDGET_SECONDS)
        network.manager.scheduler.enqueue(account, flood)

    account = Account(lanes.PRODUCE)
    flood()
    network.loop.run_once()
    if delayed:
        network.service.parked[1].complete([response(1, bytes(3_000_000))])
    client.sendall(frame(Command.ECHO, 2))
    expected = response(1, bytes(3_000_000)) + response(2)
    assert network.read(client, len(expected)) == expected
    assert connection.lane is lanes.RESPONSES


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (struct.pack(">i", -1), "-1 bytes is too small"),
        (struct.pack(">i", 0), "0 bytes is too small"),
        (struct.pack(">i", 7) + bytes(7), "7 bytes is too small"),
        (struct.pack(">i", (1 << 20) + 1), "exceeds socket.request.max.bytes=1048576"),
        (struct.pack(">i", 2**31 - 1) + b"x" * 2000, "exceeds socket.request.max.bytes"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", "TLS handshake, but this listener"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", "the peer speaks HTTP"),
        (frame(Command.MALFORMED, 1), "nonsense"),
        (frame(Command.DISCONNECT, 1), "fatal for the client"),
        (frame(Command.BOOM, 1), "a bug"),
    ],
)
def test_a_protocol_error_closes_with_one_log_line(network, lines, data, reason) -> None:
    client, connection = network.client()
    bystander, _ = network.client()
    client.sendall(data)
    network.loop.settle()
    assert connection.closed
    assert is_closed(client)
    [line] = lines()
    assert reason in line
    assert "peer=10.0.0.1:5001" in line
    assert network.exchange(bystander, frame(Command.ECHO, 9)) == response(9)


def test_the_largest_frame_is_served(network: Network) -> None:
    client, _ = network.client()
    payload = bytes((1 << 20) - 8)
    assert network.exchange_all(client, frame(Command.ECHO, 1, payload)) == response(1, payload)


def test_responses_before_a_protocol_error_are_sent(network: Network, lines) -> None:
    client, _ = network.client()
    got = network.exchange(client, frame(Command.ECHO, 1) + frame(Command.MALFORMED, 2))
    assert got == response(1)
    assert len(lines()) == 1


def test_tls_after_a_good_request_is_just_a_bad_size(network: Network, lines) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.ECHO, 1))
    network.exchange(client, b"\x16\x03\x01\x02\x00")
    assert connection.closed
    assert "exceeds socket.request.max.bytes" in lines()[0]


# -- order -------------------------------------------------------------------------------


def test_responses_are_sent_in_request_order(network: Network) -> None:
    client, _ = network.client()
    sent = [frame(c, i) for i, c in enumerate([Command.PARK, Command.ECHO, Command.PARK])]
    assert network.exchange(client, b"".join(sent)) == b""
    assert network.service.served == [0, 1, 2]  # the requests are pipelined
    network.complete(2, b"late")
    network.loop.settle()
    assert network.received(client) == b""
    network.complete(0, b"first")
    network.loop.settle()
    assert network.received(client) == response(0, b"first") + response(1) + response(2, b"late")
    assert network.exchange(client, frame(Command.ECHO, 3)) == response(3)


@settings(
    deadline=None,
    max_examples=scaled(60),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    commands=st.lists(
        st.sampled_from([Command.ECHO, Command.PARK, Command.EXCLUSIVE, Command.SILENT]),
        max_size=40,
    ),
    choices=st.randoms(use_true_random=False),
)
def test_any_schedule_of_completions_keeps_the_order(network, commands, choices) -> None:
    client, connection = network.client()
    network.service.parked.clear()
    network.service.served.clear()
    data = b"".join(frame(command, i) for i, command in enumerate(commands))
    got = network.exchange(client, data)
    while network.service.parked:
        correlation_id = choices.choice(sorted(network.service.parked))
        network.complete(correlation_id)
        del network.service.parked[correlation_id]
        network.loop.settle()
        got += network.received(client)
    assert network.service.served == list(range(len(commands)))
    assert got == b"".join(
        response(i) for i, command in enumerate(commands) if command != Command.SILENT
    )
    assert connection.in_flight == 0
    connection.close()


def test_responses_completed_together_share_one_send(network: Network) -> None:
    client, _ = network.client()
    network.exchange(client, b"".join(frame(Command.PARK, i) for i in range(5)))
    for i in range(5):
        network.complete(i)
    assert network.received(client) == b""  # the flush is deferred
    network.loop.settle()
    assert network.received(client) == b"".join(response(i) for i in range(5))


def test_an_exclusive_request_blocks_later_requests(network: Network) -> None:
    client, _ = network.client()
    sent = frame(Command.EXCLUSIVE, 0) + frame(Command.ECHO, 1) + frame(Command.EXCLUSIVE, 2)
    assert network.exchange(client, sent + frame(Command.ECHO, 3)[:5]) == b""
    assert network.service.served == [0]
    network.complete(0)
    network.loop.settle()
    assert network.service.served == [0, 1, 2]
    assert network.received(client) == response(0) + response(1)
    assert network.exchange(client, frame(Command.ECHO, 3)[5:]) == b""
    assert network.service.served == [0, 1, 2]
    network.complete(2)
    network.loop.settle()
    assert network.received(client) == response(2) + response(3)


def test_a_failed_pending_request_closes_only_its_connection(network, lines) -> None:
    client, connection = network.client()
    bystander, _ = network.client()
    network.exchange(client, frame(Command.PARK, 1))
    network.service.parked[1].fail(RuntimeError("broken"))
    network.loop.settle()
    assert connection.closed
    assert "broken" in lines()[0]
    assert network.exchange(bystander, frame(Command.ECHO, 9)) == response(9)


# -- backpressure ------------------------------------------------------------------------


def test_reading_pauses_at_the_in_flight_limit(network: Network) -> None:
    client, _ = network.client()
    network.exchange(client, b"".join(frame(Command.PARK, i) for i in range(20)))
    assert network.service.served == list(range(8))
    for i in range(20):
        network.loop.settle()
        network.complete(i)
    network.loop.settle()
    assert network.received(client) == b"".join(response(i) for i in range(20))


def test_a_slow_reader_gets_backpressure(network: Network) -> None:
    client, connection = network.client()
    size = 50_000
    requests = b"".join(frame(Command.BIG, i, b"%06d" % size) for i in range(500))
    client.sendall(requests)
    network.loop.settle()
    served = len(network.service.served)
    assert served < 50
    assert connection._writer.unsent_bytes < (1 << 16) + size + (1 << 18)
    network.read(client, 500 * (size + 8))
    assert len(network.service.served) == 500


def test_small_unread_responses_cause_backpressure_too(network: Network) -> None:
    client, connection = network.client(tcp=True)
    client.setblocking(False)
    requests = frame(Command.BIG, 1, b"100") * 1000
    rest = memoryview(requests)
    with contextlib.suppress(BlockingIOError):
        for _ in range(100_000):
            rest = rest[client.send(rest) :] or memoryview(requests)
            network.loop.settle()
    assert connection._writer.unsent_bytes < (1 << 16) + 10_000
    served = len(network.service.served)
    network.loop.settle()
    assert len(network.service.served) == served
    network.read(client, served * 108)
    network.loop.until(lambda: len(network.service.served) > served)


def test_responses_held_by_a_pending_request_are_bounded(make_network) -> None:
    network = make_network(in_flight=1000)
    client, connection = network.client()
    requests = b"".join(frame(Command.BIG, i, b"50000") for i in range(1, 100))
    network.exchange(client, frame(Command.PARK, 0) + requests)
    assert len(network.service.served) < 10
    network.complete(0)
    network.read(client, 8 + 99 * 50_008)
    assert connection._writer._held_bytes == 0


def test_delayed_responses_held_by_a_pending_request_are_bounded(make_network) -> None:
    network = make_network(in_flight=1000)
    client, connection = network.client()
    network.exchange(client, b"".join(frame(Command.PARK, i) for i in range(10)))
    for i in range(9, 0, -1):
        network.complete(i, bytes(10_000))
    assert connection._writer._held_bytes == 9 * 10_008
    assert network.exchange(client, frame(Command.ECHO, 10)) == b""
    assert 10 not in network.service.served, "the held responses exceed the output limit"
    network.complete(0)
    network.loop.settle()
    expected = (
        response(0) + b"".join(response(i, bytes(10_000)) for i in range(1, 10)) + response(10)
    )
    assert network.read(client, len(expected)) == expected
    assert connection._writer._held_bytes == 0


def test_a_failure_waits_for_earlier_responses(network: Network, lines) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.PARK, 1) + frame(Command.PARK, 2))
    network.service.parked[2].fail(ValueError("a bug"))
    assert not connection.closed
    network.complete(1)
    network.loop.settle()
    assert network.received(client) == response(1)
    assert connection.closed


def test_idle_connections_are_closed_and_busy_ones_are_not(make_network, lines) -> None:
    network = make_network(idle=10.0)
    idle, idle_connection = network.client()
    _, waiting = network.client()
    busy, busy_connection = network.client()
    network.exchange(network.clients[1], frame(Command.PARK, 1))
    for _ in range(6):
        network.clock.advance(2.0)
        network.manager.sweep()
        assert network.exchange(busy, frame(Command.ECHO, 2)) == response(2)
    assert idle_connection.closed
    assert not waiting.closed
    assert not busy_connection.closed
    assert is_closed(idle)
    assert "idle for longer than connections.max.idle.ms" in lines()[0]


def test_many_idle_connections_are_closed_in_steps(make_network, monkeypatch) -> None:
    monkeypatch.setattr("kavka.broker.network.manager._CLOSED_PER_STEP", 2)
    network = make_network(idle=10.0)
    connections = [network.client()[1] for _ in range(6)]
    network.clock.advance(60.0)
    network.manager.sweep()
    assert sum(each.closed for each in connections) == 2
    connections[-1].active = network.manager.now
    network.loop.settle()
    assert [each.closed for each in connections] == [True] * 5 + [False]


def test_a_connection_that_waits_for_its_turn_is_not_idle(make_network) -> None:
    network = make_network(idle=10.0)
    clients = [network.client()[0] for _ in range(5)]
    network.service.serve = network.spend(2 * BUDGET_SECONDS, network.service.serve)
    for client in clients:
        client.sendall(frame(Command.ECHO, 1))
    network.loop.run_once()
    assert len(network.service.served) == 1
    network.clock.advance(60.0)
    network.manager.sweep()
    network.loop.settle()
    assert [network.received(client) for client in clients] == [response(1)] * 5


def test_a_timer_closes_idle_connections(make_network) -> None:
    network = make_network(idle=10.0)
    _, connection = network.client()
    network.manager.start()
    for _ in range(5):
        network.clock.advance(3.0)
        network.loop.fire_timers()
    assert connection.closed


def test_large_frames_wait_for_memory_and_get_it(make_network) -> None:
    network = make_network(budget=400_000)
    requests = [frame(Command.ECHO, i, bytes(300_000)) for i in range(3)]
    clients = [network.client()[0] for _ in requests]
    for client, request in zip(clients, requests, strict=True):
        network.send(client, request[:150_000])
    assert network.buffers.contended
    assert network.buffers.granted_bytes <= 400_000
    # The oldest frame may exceed the budget, so the frames complete one after another.
    for i, (client, request) in enumerate(zip(clients, requests, strict=True)):
        network.send(client, request[150_000:])
        assert network.read(client, 300_008) == response(i, bytes(300_000))
    network.loop.settle()
    assert network.buffers.granted_bytes == 0
    assert not network.buffers.contended


def test_announced_but_unsent_bytes_take_no_memory(make_network) -> None:
    network = make_network(max_frame=1 << 27, budget=1 << 27)
    before = resident_bytes()
    for _ in range(50):
        client, _ = network.client()
        network.exchange(client, struct.pack(">i", 1 << 27) + b"x" * 5000)
    assert resident_bytes() - before < 1 << 24
    large = frame(Command.ECHO, 1, bytes(1 << 22))
    client, _ = network.client()
    assert network.exchange_all(client, large) == response(1, bytes(1 << 22))
    assert not network.buffers.contended


def test_a_stalled_frame_is_dropped_under_memory_pressure(make_network, lines) -> None:
    network = make_network(budget=200_000, idle=600.0)
    slow, slow_connection = network.client()
    request = frame(Command.ECHO, 1, bytes(250_000))
    network.send(slow, request[:140_000])

    def sweep() -> None:
        network.clock.advance(5)
        network.manager.sweep()

    for _ in range(3):
        sweep()
    assert not slow_connection.closed  # no client is waiting for memory
    waiter, waiting = network.client()
    other = frame(Command.ECHO, 2, bytes(150_000))
    network.exchange(waiter, other[:2000])
    assert network.buffers.contended
    sweep()
    network.send(slow, request[140_000:241_000])
    sweep()
    assert not slow_connection.closed  # it has made progress
    network.exchange(slow, request[241_000:242_000])
    sweep()
    assert slow_connection.closed
    assert "a large request stalled" in lines()[0]
    assert not waiting.closed  # waiting for memory does not count as stalling
    network.loop.settle()
    network.send(waiter, other[2000:])
    assert network.read(waiter, 150_008) == response(2, bytes(150_000))


def test_a_disconnect_is_detected_while_waiting_for_memory(make_network) -> None:
    network = make_network(budget=100_000)
    holder, _ = network.client()
    network.exchange(holder, frame(Command.ECHO, 1, bytes(300_000))[:2000])
    waiter, waiting = network.client()
    waiter.sendall(frame(Command.ECHO, 2, bytes(80_000))[:1000])
    waiter.shutdown(socket.SHUT_WR)
    network.loop.settle()
    assert waiting.closed


def test_a_kept_frame_counts_until_its_request_completes(make_network) -> None:
    network = make_network(budget=200_000)
    client, connection = network.client()
    network.send(client, frame(Command.HOLD, 1, bytes(150_000)))
    assert network.buffers.granted_bytes == 150_008
    network.complete(1)
    assert network.buffers.granted_bytes == 0
    # After a disconnect, the frame counts until its handler has finished.
    network.send(client, frame(Command.HOLD, 2, bytes(150_000)))
    client.close()
    network.loop.settle()
    assert connection.closed
    assert network.buffers.granted_bytes == 150_008
    network.complete(2)
    assert network.buffers.granted_bytes == 0


def test_a_kept_frame_is_freed_when_its_request_has_taken_effect(make_network) -> None:
    network = make_network(budget=200_000)
    client, _ = network.client()
    network.send(client, frame(Command.HOLD, 1, bytes(150_000)))
    network.service.parked[1].end_exclusive()
    assert network.buffers.granted_bytes == 0
    network.send(client, frame(Command.HOLD, 2, bytes(150_000)))
    network.complete(1)
    assert network.buffers.granted_bytes == 150_008


def test_a_failed_allocation_closes_only_its_connection(network, monkeypatch, lines) -> None:
    def fail(*args: int) -> None:
        raise OSError(errno.ENOMEM, "out of memory")  # Windows commits a whole map at once

    client, connection = network.client()
    bystander, _ = network.client()
    monkeypatch.setattr(mmap, "mmap", fail)
    network.exchange(client, frame(Command.ECHO, 1, bytes(5000))[:100])
    assert connection.closed
    assert "out of memory" in lines()[0]
    assert network.exchange(bystander, frame(Command.ECHO, 9)) == response(9)


def resident_bytes() -> int:
    with open("/proc/self/statm") as statm:
        return int(statm.read().split()[1]) * 4096


def test_a_kept_frame_is_not_reused(network: Network) -> None:
    client, _ = network.client()
    network.exchange(client, frame(Command.KEEP, 1, b"k" * 3000))
    assert network.exchange(client, frame(Command.ECHO, 2, b"e" * 3000)) == response(2, b"e" * 3000)
    assert bytes(network.service.kept[0][8:]) == b"k" * 3000
    assert network.buffers.granted_bytes == 0


# -- disconnects -------------------------------------------------------------------------


def test_ready_responses_are_sent_after_a_half_close(network: Network) -> None:
    client, connection = network.client(tcp=True)
    client.sendall(frame(Command.ECHO, 1) + frame(Command.BIG, 2, b"3000000"))
    client.shutdown(socket.SHUT_WR)
    got = network.read(client, 8 + 8 + 3_000_000)
    network.loop.until(lambda: connection.closed)
    assert got.startswith(response(1))


def test_a_disconnect_cancels_pending_requests(network: Network, lines) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.PARK, 1) + frame(Command.PARK, 2))
    gone = []
    network.service.parked[1].on_disconnect(lambda: gone.append(1))
    client.close()
    network.loop.until(lambda: connection.closed)
    assert gone == [1]
    assert network.service.parked[1].cancelled
    network.complete(1)  # too late, and harmless
    network.complete(2)
    network.loop.settle()
    assert lines() == []  # a disconnect is not an error


def test_a_disconnect_is_detected_during_an_exclusive_request(network: Network) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.EXCLUSIVE, 1))
    client.close()
    network.loop.until(lambda: connection.closed)
    assert network.service.parked[1].cancelled


def test_requests_sent_before_a_disconnect_are_handled(network: Network) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.EXCLUSIVE, 1) + produce(2, acks=0))
    client.close()
    network.loop.settle()
    assert network.service.served == [1]
    network.complete(1)
    network.loop.until(lambda: connection.closed)
    assert network.service.served == [1, 2]


@pytest.mark.parametrize(
    "pausing",
    [[Command.EXCLUSIVE], [Command.PARK] * 8, [Command.MUTE]],
    ids=["exclusive", "in-flight", "muted"],
)
def test_requests_are_handled_if_the_client_leaves_as_a_pause_ends(network, pausing) -> None:
    client, connection = network.client()
    network.service.mute = 1.0
    requests = b"".join(frame(command, n) for n, command in enumerate(pausing))
    network.exchange(client, requests + frame(Command.SILENT, 99))
    assert 99 not in network.service.served
    for number in list(network.service.parked):
        network.complete(number)
    network.loop.fire_timers()
    client.shutdown(socket.SHUT_WR)  # the event loop reports this before the connection resumes
    network.loop.until(lambda: connection.closed)
    assert 99 in network.service.served


@pytest.mark.parametrize("tcp", [False, True])
def test_after_a_failed_write_only_requests_with_acks_0_are_handled(network, tcp) -> None:
    client, connection = network.client(tcp)
    # The unread response pauses the connection, and not all requests fit the receive buffer.
    requests = b"".join(produce(number, acks=number % 2) for number in range(2, 100))
    client.sendall(frame(Command.BIG, 1, b"20000000") + requests)
    network.loop.until(lambda: connection.has_unsent)
    assert network.service.served == [1]
    client.close()
    network.loop.until(lambda: connection.closed)
    assert network.service.served == [1, *range(2, 100, 2)]


def test_a_closed_connection_is_freed_without_the_garbage_collector(network: Network) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.ECHO, 1) + frame(Command.PARK, 2))
    connection.close()
    unshared = object()
    assert sys.getrefcount(connection) == sys.getrefcount(unshared)


def test_a_connection_reset_is_not_logged(network: Network, lines) -> None:
    client, connection = network.client(tcp=True)
    network.exchange(client, frame(Command.PARK, 1))
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    network.loop.until(lambda: connection.closed)
    assert network.service.parked[1].cancelled
    assert lines() == []
    assert network.manager.connections == {}


# -- slices ------------------------------------------------------------------------------


@pytest.mark.parametrize("tcp", [False, True])
def test_slices_are_sent_from_their_files(network: Network, tmp_path, tcp: bool) -> None:
    path = tmp_path / "segment"
    content = bytes(i * 7 % 251 for i in range(251)) * 12_000
    path.write_bytes(content)
    spans = [(10, 100), (200, 2_500_000), (5, 0), (2_000_000, 20_000)]
    network.service.slices = [FileSlice(str(path), at, size) for at, size in spans]
    expected = b"".join(content[at : at + size] for at, size in spans)
    client, _ = network.client(tcp)
    client.sendall(frame(Command.ECHO, 1) + frame(Command.SLICE, 2) + frame(Command.ECHO, 3))
    want = response(1) + response(2, expected) + response(3)
    assert network.read(client, len(want)) == want


def test_a_truncated_segment_closes_the_connection(network, tmp_path, lines) -> None:
    path = tmp_path / "segment"
    path.write_bytes(bytes(20_000))
    network.service.slices = [FileSlice(str(path), 0, 50_000)]
    client, connection = network.client()
    network.exchange(client, frame(Command.SLICE, 1))
    assert connection.closed
    assert "a log segment was truncated" in lines()[0]


def test_the_first_grant_covers_the_shared_receive_buffer() -> None:
    for size in (RECEIVE_BUFFER_BYTES - 1, RECEIVE_BUFFER_BYTES, 1 << 24):
        allocation = BufferPool(1 << 26, 1 << 26).allocate(size)
        assert allocation is not None
        assert allocation.granted >= min(size, RECEIVE_BUFFER_BYTES)
