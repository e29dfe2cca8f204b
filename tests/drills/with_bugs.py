"""The ``kavka`` command with two bugs that a drill can set off.

SIGUSR2 fails a task that cannot be restarted. While the working directory has the file
:data:`UNOPENABLE`, opening a replica of the topic that it names raises an exception.
"""

import asyncio
import signal
import sys
from contextlib import suppress
from pathlib import Path

from kavka.__main__ import main
from kavka.replication.replicas.controller_requests import ControllerRequests
from kavka.runtime.supervision import start_essential

UNOPENABLE = "unopenable-topic"


def install(directory: Path) -> str:
    """Write a script that runs this command, and return its path."""
    script = directory / "kavka-with-bugs"
    script.write_text(f'#!/bin/sh\nexec "{sys.executable}" -P "{__file__}" "$@"\n')
    script.chmod(0o755)
    return str(script)


def _add_bugs() -> None:
    apply_state = ControllerRequests._apply_state

    def apply_or_raise(requests: ControllerRequests, topic: str, *arguments):
        with suppress(FileNotFoundError):
            if topic == Path(UNOPENABLE).read_text():
                raise RuntimeError("a bug")
        return apply_state(requests, topic, *arguments)

    async def fail() -> None:
        raise RuntimeError("a bug")

    def start_failing_task(*_: object) -> None:
        asyncio.get_running_loop().call_soon_threadsafe(start_essential, fail())

    ControllerRequests._apply_state = apply_or_raise
    signal.signal(signal.SIGUSR2, start_failing_task)


if __name__ == "__main__":
    _add_bugs()
    main()
