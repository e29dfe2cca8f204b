"""A clock that skips ahead for child processes, while the test and its clients keep real time."""

import mmap
import subprocess
import time
from pathlib import Path

MINUTE = 60
HOUR = 3_600
DAY = 86_400

_FILE_BYTES = 1 << 20
_FILE_TIME_LAG_NS = 10_000_000  # the kernel stamps files with a coarse clock


class SimulatedClock:
    """The writer of the timeline that ``clock.c`` reads in processes with :attr:`environment`."""

    def __init__(self, directory: Path) -> None:
        library = directory / "clock.so"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(
            ["gcc", "-std=gnu2x", "-O2", "-shared", "-fPIC", "-o", library, source], check=True
        )
        timeline = directory / "timeline"
        with timeline.open("w+b") as file:
            file.truncate(_FILE_BYTES)
            self._timeline = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self._ahead = 0
        self.environment = {"LD_PRELOAD": str(library), "SIMULATED_CLOCK": str(timeline)}

    def now(self) -> float:
        """Return the simulated Unix time."""
        return time.time() + self._ahead

    def now_ms(self) -> int:
        return int(self.now() * 1000)

    def skip_to_next(self, period: int) -> int:
        """Skip to the next multiple of ``period`` seconds, and return that time.

        The consoles stay behind until :meth:`release_consoles`.
        """
        now = int(self.now())
        target = now - now % period + period
        self._ahead += target - now
        entry = self._timeline[0] + 1
        self._timeline[2 * entry + 2] = time.time_ns() - _FILE_TIME_LAG_NS
        self._timeline[2 * entry + 3] = self._ahead
        self._timeline[0] = entry
        return target

    def release_consoles(self) -> None:
        """Let the consoles see the last skip."""
        self._timeline[1] = self._timeline[0]
