"""Connections whose turns are queued while they also pause for every other reason."""

import random
from contextlib import suppress

import pytest

from tests.support.scale import scaled

from .conftest import Command, Network, frame, response

REQUESTS = 40
COMMANDS = [Command.ECHO, Command.BIG, Command.PARK, Command.EXCLUSIVE, Command.MUTE]


class Client:
    """A client that sends random requests in random pieces.

    One that ``leaves`` expects no responses, and disconnects after its last request.
    """

    def __init__(self, network: Network, rng: random.Random, first: int, leaves: bool) -> None:
        self.socket, self.connection = network.client()
        self.network, self.rng, self.leaves = network, rng, leaves
        self.ids = range(first, first + REQUESTS)
        self.unsent = self.expected = self.received = b""
        for number in self.ids:
            command = Command.SILENT if leaves else rng.choice(COMMANDS)
            payload = answer = rng.randbytes(rng.choice([0, 10, 10, 300, 1012, 3000]))
            if command == Command.BIG:
                answer = bytes(rng.choice([10, 10, 300_000]))
                payload = b"%d" % len(answer)
            elif command in (Command.PARK, Command.EXCLUSIVE):
                answer = delayed_answer(number)
            self.unsent += frame(command, number, payload)
            self.expected += b"" if leaves else response(number, answer)

    def step(self) -> None:
        if self.unsent and self.rng.random() < 0.5:
            self.socket.setblocking(False)
            with suppress(BlockingIOError):
                piece = self.unsent[: self.rng.choice([3, 30, 1024, 5000])]
                self.unsent = self.unsent[self.socket.send(piece) :]
            if self.leaves and not self.unsent:
                self.socket.close()
        if not self.leaves and self.rng.random() < 0.3:
            self.received += self.network.received(self.socket)

    @property
    def is_done(self) -> bool:
        return self.connection.closed or 0 < len(self.expected) <= len(self.received)


def delayed_answer(number: int) -> bytes:
    return bytes(0 if number % 5 else 70_000)


@pytest.mark.parametrize("seed", range(scaled(3)))
def test_no_request_is_lost_or_reordered(make_network, seed: int) -> None:
    rng, network = random.Random(seed), make_network(budget=8_000, in_flight=3)
    service = network.service
    service.serve, service.mute = network.spend(0.0015, service.serve), 0.01
    clients = [Client(network, rng, number * REQUESTS, number < 2) for number in range(8)]
    for _ in range(5_000):
        for client in clients:
            client.step()
        for number in [each for each in service.parked if rng.random() < 0.3]:
            service.parked.pop(number).complete([response(number, delayed_answer(number))])
        if rng.random() < 0.3:
            network.loop.fire_timers()
        network.loop.run_once()
        if all(client.is_done for client in clients):
            break
    assert network.manager.scheduler.saturation.total_seconds > 0
    for client in clients:
        assert [each for each in service.served if each in client.ids] == [*client.ids]
        assert client.received == client.expected
        assert client.connection.closed == client.leaves
