"""The standing problems of an instance's supervisor, which the consoles read from a file."""

import math
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from kavka.runtime.atomic_file import PRIVATE, write_file
from kavka.runtime.logged_errors import PUBLISHED_SECONDS, publish_problems
from kavka.runtime.standing_problems import EVENT_SECONDS, Kind, StandingProblems

_FILE: Final = "supervisor.problems"
_REPEAT_SECONDS: Final = 3600.0


class SupervisorProblems:
    """The writer of the file. Owned by the supervisor's event loop."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / _FILE
        self._problems = StandingProblems(time.monotonic)
        self._zookeeper_exited_at = -math.inf

    def on_zookeeper_exit(self, reason: str) -> None:
        """Report a repeated exit. A single exit may belong to the host's shutdown."""
        now = time.monotonic()
        if now - self._zookeeper_exited_at < _REPEAT_SECONDS:
            self._problems.set(Kind.ZOOKEEPER_CRASHING, [reason], seconds=EVENT_SECONDS)
        self._zookeeper_exited_at = now

    def on_failed_operation(self, operation: str, error: str) -> None:
        """Report a failed operation, which may have run unattended."""
        detail = f"Operation {operation} failed: {error}"
        self._problems.set(Kind.SUPERVISOR_ERROR, [detail], seconds=EVENT_SECONDS)

    async def publish(self) -> None:
        """Keep the file current while there are problems."""
        await publish_problems(self._problems, self._write)

    async def _write(self, problems: dict[Kind, list[str]]) -> None:
        crashes = problems.pop(Kind.ZOOKEEPER_CRASHING, [])
        errors = [detail for details in problems.values() for detail in details]
        content = {Kind.ZOOKEEPER_CRASHING: crashes, Kind.SUPERVISOR_ERROR: errors}
        write_file(self._path, msgspec.json.encode(content), PRIVATE)


def published_details(directory: Path, kind: Kind) -> list[str]:
    """Return the details of a supervisor's problem. *Blocks*. Raises OSError."""
    path = directory / _FILE
    with suppress(FileNotFoundError, msgspec.DecodeError):
        if abs(time.time() - path.stat().st_mtime) < PUBLISHED_SECONDS:
            return msgspec.json.decode(path.read_bytes(), type=dict[str, list[str]]).get(kind, [])
    return []
