"""The evidence that the broker's previous run crashed.

The clean shutdown marker cannot tell that. A full disk has no room for it, and it is also written
after a fatal error. So a file exists from the start until a stop on request.
"""

import asyncio
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kavka.runtime.standing_problems import EVENT_SECONDS, Kind

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_RUNNING_FILE: Final = ".kavka_running"  # empty, or the fatal error that ended the run


def begin_run(broker: "Broker") -> None:
    """Report how the previous run ended, unless it was stopped on request. *Blocks* briefly."""
    endings = []
    for path in _running_files(broker):
        with suppress(OSError):
            endings.append(broker.disk.read_bytes(path).decode(errors="replace"))
        with suppress(OSError):
            broker.disk.atomic_write(path, b"", sync=False)
    was_clean = any(each.was_clean for each in broker.logs.directories)
    if any(endings):
        detail = f"the previous run ended with a fatal error: {max(endings)}"
    elif endings and not was_clean:  # a clean stop may have failed to delete the file
        detail = "the previous run ended without a clean shutdown"
    else:
        return
    broker.problems.set(Kind.BROKER_CRASHED, [detail], seconds=EVENT_SECONDS)


async def end_run(broker: "Broker", fatal_error: Exception | None) -> None:
    """Record that the broker stops because of a ``fatal_error``, or else on request."""
    for path in _running_files(broker):
        with suppress(OSError):
            if fatal_error is None:
                await asyncio.to_thread(broker.disk.unlink, path)
            else:
                text = str(fatal_error).encode(errors="replace")
                await asyncio.to_thread(broker.disk.atomic_write, path, text)


def _running_files(broker: "Broker") -> list[str]:
    return [os.path.join(each.path, _RUNNING_FILE) for each in broker.logs.directories.online()]
