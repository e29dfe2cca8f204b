"""The file that ends a system service's wait for a broker that has lost ZooKeeper.

Such a broker neither exits nor opens its ports, and so looks like one in a long log recovery.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

from kavka.replication.store.base import SessionEvent
from kavka.runtime import paths


class StallMarker:
    """Creates ``<ready_file>.stalled`` if ZooKeeper is away for ``seconds`` during the start."""

    def __init__(self, ready_file: str, seconds: float) -> None:
        self._ready_file = ready_file
        self._seconds = seconds
        self._timer: asyncio.TimerHandle | None = None

    def on_session_event(self, event: SessionEvent) -> None:
        """Start the timer when the connection is lost, and cancel it when that is back."""
        if event is SessionEvent.SUSPENDED:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._seconds, loop.run_in_executor, None, self._create)
        elif event is SessionEvent.CONNECTED and self._timer is not None:
            self._timer.cancel()

    def _create(self) -> None:
        with suppress(OSError):  # the wait also has a timeout
            if not paths.exists(Path(self._ready_file)):
                Path(f"{self._ready_file}.stalled").touch()
