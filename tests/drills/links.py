"""Links with a delay, a rate and packet loss, which need no ``netem`` in the kernel.

Each zone's bridge has a TAP device. A process switches the Ethernet frames between these devices,
and holds each one back. TCP's windows, congestion control and retransmissions are the kernel's own.
"""

import contextlib
import fcntl
import os
import pickle
import random
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Mapping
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
    """The frames that are under way in one direction of a link."""

    def __init__(self, link: Link, rng: random.Random) -> None:
        self._link = link
        self._rng = rng
        self._busy_until = 0.0
        self._frames: deque[tuple[float, bytes]] = deque()

    @property
    def next_arrival(self) -> float | None:
        return self._frames[0][0] if self._frames else None

    def send(self, frame: bytes, now: float) -> None:
        link = self._link
        is_full = self._busy_until - now > _QUEUE_SECONDS
        if is_full or self._rng.random() < link.loss:
            return
        transmission = len(frame) * 8 / (link.mbit * 1e6) if link.mbit else 0.0
        self._busy_until = max(self._busy_until, now) + transmission
        self._frames.append((self._busy_until + link.ms / 2000, frame))

    def arrivals(self, now: float) -> Iterator[bytes]:
        while self._frames and self._frames[0][0] <= now:
            yield self._frames.popleft()[1]


class _Switch:
    """An Ethernet switch that learns behind which TAP device each address is."""

    def __init__(self, links: Links) -> None:
        rng = random.Random()
        self._directions = {ends: Direction(link, rng) for ends, link in links.items()}
        self._taps = {source for source, _ in links}
        self._tap_of: dict[bytes, int] = {}

    def run(self) -> None:
        """Forward frames until standard input ends, which it also does if the parent is killed."""
        while True:
            # epoll would round the timeout up to a millisecond.
            ready, _, _ = select.select([sys.stdin, *self._taps], [], [], self._timeout())
            if sys.stdin in ready:
                return
            for tap in ready:
                self._receive(tap)
            now = time.monotonic()
            for (_, target), direction in self._directions.items():
                for frame in direction.arrivals(now):
                    os.write(target, frame)

    def _timeout(self) -> float | None:
        times = [at for each in self._directions.values() if (at := each.next_arrival) is not None]
        return max(min(times) - time.monotonic(), 0) if times else None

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
                self._directions[tap, target].send(frame, time.monotonic())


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
    # A high priority keeps the delays true while the cores are busy.
    command = ["nice", "-n", "-15", sys.executable, "-P", __file__]
    with subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=taps) as switch:
        pickle.dump({ends: tuple(link) for ends, link in links.items()}, switch.stdin)
        switch.stdin.flush()
        yield


if __name__ == "__main__":
    _Switch({ends: Link(*values) for ends, values in pickle.load(sys.stdin.buffer).items()}).run()
