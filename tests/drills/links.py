"""Links with a delay, a rate and packet loss, which need no ``netem`` in the kernel.

Each zone's bridge has a TAP device. A process switches the Ethernet frames between these devices,
and holds each one back. TCP's windows, congestion control and retransmissions are the kernel's own.
"""

import contextlib
import fcntl
import itertools
import os
import pickle
import random
import select
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from heapq import heappop, heappush
from pathlib import Path
from typing import NamedTuple

TUN = Path("/dev/net/tun")
_TUNSETIFF = 0x400454CA
_TUNSETOFFLOAD = 0x400454D0
_TAP_FLAGS = 0x0002 | 0x1000 | 0x4000  # IFF_TAP, IFF_NO_PI, IFF_VNET_HDR
_OFFLOADS = 0x01 | 0x02  # TUN_F_CSUM, TUN_F_TSO4
_DESTINATION = slice(10, 16)  # the MAC addresses follow a virtio header
_SOURCE = slice(16, 22)
_FRAME_BYTES_MAX = 66_000
_QUEUE_SECONDS = 0.1  # a narrow link drops a frame that would wait longer
_READS_PER_TURN = 16


class Link(NamedTuple):
    """The quality of the path between two zones. Rate and loss apply to each direction."""

    ms: float = 0  # round-trip time
    mbit: float = 0  # per second; 0 is unlimited
    loss: float = 0  # the fraction of packets

    @classmethod
    def parse(cls, text: str) -> "Link":
        """Parse a text such as ``ms=40,mbit=10,loss=0.01``. Raises ValueError."""
        pairs = (each.split("=") for each in text.split(","))
        values = {name: float(value) for name, value in pairs}
        is_valid = all(name in cls._fields and value >= 0 for name, value in values.items())
        if not is_valid or values.get("loss", 0) >= 1:
            raise ValueError(f"invalid link: {text}")
        return cls(**values)

    @property
    def only_delays(self) -> bool:
        return not self.mbit and not self.loss


Links = Mapping[tuple[int, int], Link]
"""The link from each TAP device to each other one, by their file descriptors."""


class Direction:
    """One direction of a link."""

    def __init__(self, link: Link, rng: random.Random) -> None:
        self._link = link
        self._rng = rng
        self._busy_until = 0.0

    def send(self, size: int, now: float) -> float | None:
        """Return the time at which a frame of ``size`` bytes arrives, or None if it is dropped."""
        link = self._link
        is_full = self._busy_until - now > _QUEUE_SECONDS
        if is_full or self._rng.random() < link.loss:
            return None
        transmission = size * 8 / (link.mbit * 1e6) if link.mbit else 0.0
        self._busy_until = max(self._busy_until, now) + transmission
        return self._busy_until + link.ms / 2000


class _Switch:
    """An Ethernet switch that learns behind which TAP device each address is."""

    def __init__(self, links: Links) -> None:
        rng = random.Random()
        self._directions = {ends: Direction(link, rng) for ends, link in links.items()}
        self._taps = {source for source, _ in links}
        self._tap_of: dict[bytes, int] = {}
        self._order = itertools.count()
        self._under_way: list[tuple[float, int, int, bytes]] = []  # arrival, order, target, frame

    def run(self) -> None:
        """Forward frames until standard input ends, which it also does if the parent is killed."""
        while True:
            # epoll would round the timeout up to a millisecond.
            ready, _, _ = select.select([sys.stdin, *self._taps], [], [], self._timeout())
            if sys.stdin in ready:
                return
            for tap in ready:
                self._receive(tap)
            self._deliver()

    def _timeout(self) -> float | None:
        if not self._under_way:
            return None
        return max(self._under_way[0][0] - time.monotonic(), 0)

    def _deliver(self) -> None:
        now = time.monotonic()
        while self._under_way and self._under_way[0][0] <= now:
            _, _, target, frame = heappop(self._under_way)
            os.write(target, frame)

    def _receive(self, tap: int) -> None:
        for _ in range(_READS_PER_TURN):
            try:
                frame = os.read(tap, _FRAME_BYTES_MAX)
            except BlockingIOError:
                return
            self._tap_of[frame[_SOURCE]] = tap
            known = self._tap_of.get(frame[_DESTINATION])
            targets = self._taps if known is None else {known}
            for target in targets - {tap}:
                arrival = self._directions[tap, target].send(len(frame), time.monotonic())
                if arrival is not None:
                    heappush(self._under_way, (arrival, next(self._order), target, frame))


def open_tap(name: str) -> int:
    """Create a TAP device in the calling thread's namespace, and return its file descriptor."""
    tap = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH", name.encode(), _TAP_FLAGS).ljust(40, b"\0"))
    return tap


@contextlib.contextmanager
def switching(links: Links) -> Iterator[None]:
    """Run the switch for the duration of the block."""
    taps = {source for source, _ in links}
    if all(link.only_delays for link in links.values()):
        # Frames of up to 64 kB cost far less CPU. Rate and loss need packets of the real size.
        for tap in taps:
            fcntl.ioctl(tap, _TUNSETOFFLOAD, _OFFLOADS)
    # Linux shares the CPU by session, so its own keeps the delays truer while the servers are busy.
    command = [sys.executable, "-P", __file__]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, pass_fds=taps, start_new_session=True
    ) as switch:
        pickle.dump({ends: tuple(link) for ends, link in links.items()}, switch.stdin)
        switch.stdin.flush()
        yield


if __name__ == "__main__":
    _Switch({ends: Link(*values) for ends, values in pickle.load(sys.stdin.buffer).items()}).run()
