"""Links delay, narrow and lose what they are told to."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from tests.drills import network
from tests.drills.links import Direction, Link
from tests.drills.network import Host, Zones, private_network

FRAME_BYTES = 1250  # take 10 ms at 1 Mbit/s


def test_frames_queue_for_a_narrow_link_until_its_buffer_is_full() -> None:
    direction = Direction(Link.parse("ms=40,mbit=1"), Random(1))
    arrivals = [direction.send(FRAME_BYTES, 0) for _ in range(20)]
    assert arrivals[:3] == pytest.approx([0.03, 0.04, 0.05])
    assert set(arrivals[11:]) == {None}
    assert direction.send(FRAME_BYTES, 1) == pytest.approx(1.03)


def test_a_link_loses_its_share_of_frames() -> None:
    direction = Direction(Link(loss=0.1), Random(1))
    arrivals = [direction.send(FRAME_BYTES, 0) for _ in range(1000)]
    assert 70 < arrivals.count(None) < 130


@pytest.mark.parametrize("text", ["", "40", "ms=fast", "ms=-1", "jitter=1", "loss=1"])
def test_an_invalid_link_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"link|unpack|convert"):
        Link.parse(text)


def transfer(source: Host, target: Host, size: int) -> float:
    """Connect and send ``size`` bytes, check that they arrive intact, and return the seconds."""
    data = Random(1).randbytes(size)

    def send() -> None:
        with source.entered(), socket.create_connection(server.getsockname(), 60) as connection:
            connection.sendall(data)

    with target.entered():
        server = socket.create_server((target.address, 9092))
    server.settimeout(60)
    began = time.monotonic()
    with server, ThreadPoolExecutor(1) as thread:
        thread.submit(send)
        with server.accept()[0] as connection, connection.makefile("rb") as stream:
            assert stream.read() == data
    return time.monotonic() - began


def retransmissions(host: Host) -> int:
    with host.entered():
        lines = Path("/proc/thread-self/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("RetransSegs")])


@pytest.mark.long
@pytest.mark.parametrize(
    ("link", "least_seconds"), [(Link(ms=100), 0.15), (Link(mbit=8), 1), (Link(loss=0.05), 0)]
)
@pytest.mark.parametrize("path", Zones._fields)
def test_tcp_crosses_a_link(path: str, link: Link, least_seconds: float) -> None:
    """The times are lower bounds, which hold on a busy machine too."""
    if not network.is_available(with_zones=True):
        pytest.skip("only root can create network namespaces and TAP devices")
    with private_network(Zones(Link(), Link())._replace(**{path: link})) as hosts:
        source = hosts.add_host(1, zone=1)
        target = hosts.add_host(2, zone=2) if path == "between" else hosts.clients
        assert transfer(source, target, 1_000_000) >= least_seconds
        if link.loss:
            assert retransmissions(source) >= 10
