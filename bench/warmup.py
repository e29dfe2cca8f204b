"""Warms JVMs until the broker's CPU per unit of work has levelled off."""

import contextlib
import itertools
import os
import statistics
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from bench.measure import cpu_seconds

WINDOW: Final = 3  # steps
MAX_FALL: Final = 0.03  # of the cost, from one window to the next
MAX_COMPILING: Final = 0.05  # of a JVM's CPU time


class WarmUp(NamedTuple):
    """The measurements of one warm-up."""

    seconds: float
    costs: Sequence[float]  # of each step
    compiling: float  # the JIT compilers' share of the CPU time in the last window

    @property
    def is_level(self) -> bool:
        """Whether the cost has stopped falling, and the compilers have little left to do."""
        if len(self.costs) < 2 * WINDOW or self.compiling > MAX_COMPILING:
            return False
        previous = statistics.median(self.costs[-2 * WINDOW : -WINDOW])
        return statistics.median(self.costs[-WINDOW:]) >= previous * (1 - MAX_FALL)

    def __str__(self) -> str:
        last = ", ".join(f"{cost:.4g}" for cost in self.costs[-2 * WINDOW :])
        return (
            f"{'warm' if self.is_level else '**not fully warm**'} after {self.seconds:.0f} s; "
            f"first {self.costs[0]:.4g}, last {last}; JIT {self.compiling:.0%}"
        )


def warm_up(step: Callable[[], float], jvms: Sequence[int], limit: float) -> WarmUp:
    """Repeat ``step``, which returns its cost, until that is level or ``limit`` seconds are over.

    ``jvms`` are the process ids of the JVMs whose JIT compilers must become idle.
    """
    began = time.monotonic()
    costs: list[float] = []
    usage = [[_Usage.of(pid) for pid in jvms]]
    for number in itertools.count():
        costs.append(step())
        usage.append([_Usage.of(pid) for pid in jvms])
        pairs = zip(usage[-1], usage[max(number + 1 - WINDOW, 0)], strict=True)
        compiling = max(now.compiling_since(earlier) for now, earlier in pairs)
        state = WarmUp(time.monotonic() - began, costs, compiling)
        if state.is_level or state.seconds >= limit:
            break
    return state


class _Usage(NamedTuple):
    """The CPU seconds of a JVM so far."""

    total: float
    compilers: dict[str, float]  # by thread id; HotSpot ends idle compiler threads

    @classmethod
    def of(cls, pid: int) -> "_Usage":
        compilers = {}
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                if "CompilerThre" in (thread / "comm").read_text():  # names are cut to 15 bytes
                    compilers[thread.name] = _thread_seconds(thread)
        return cls(cpu_seconds(pid), compilers)

    def compiling_since(self, earlier: "_Usage") -> float:
        used = sum(now - earlier.compilers.get(name, 0) for name, now in self.compilers.items())
        return used / (self.total - earlier.total) if used else 0.0


def _thread_seconds(thread: Path) -> float:
    user, system = (thread / "stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
