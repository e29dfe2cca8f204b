"""The ``kavka`` command with a probe in its event loop: ``python probe.py SOCKET serve …``.

A pause is the CPU time of the loop's thread between two ticks of a timer, without garbage
collections. Unlike a client's latency, it does not include waiting for a core.

Each connection to the Unix socket sends a line, and gets the readings since the previous one as
JSON. The line ``collect`` first runs a full garbage collection.
"""

import asyncio
import atexit
import gc
import json
import signal
import statistics
import sys
import threading
import time
import traceback
from itertools import islice
from os.path import basename
from types import FrameType
from typing import Final

from kavka.__main__ import main
from kavka.runtime import platform

TICK_SECONDS: Final = 0.005
SAMPLE_SECONDS: Final = 0.015  # between stack samples, while a tick is overdue
FRAMES: Final = 8


class Probe:
    """The pauses and garbage collections of the main thread's event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, path: str) -> None:
        self._loop = loop
        self._cpu_at_tick = time.thread_time()
        self._cpu_at_collection = 0.0
        self._cpu_at_report = 0.0
        self._stacks: list[str] = []  # since the last tick
        self._longest = (0.0, "")  # a pause and its most frequent stack
        self._collections: list[float] = []
        gc.callbacks.append(self._note_collection)
        signal.signal(signal.SIGALRM, self._sample)
        signal.siginterrupt(signal.SIGALRM, False)
        atexit.register(signal.setitimer, signal.ITIMER_REAL, 0)
        loop.call_soon(self._tick)
        self._server = loop.create_task(asyncio.start_unix_server(self._report, path))

    def _tick(self) -> None:
        self._end_pause()
        signal.setitimer(signal.ITIMER_REAL, SAMPLE_SECONDS, SAMPLE_SECONDS)
        self._loop.call_later(TICK_SECONDS, self._tick)

    def _end_pause(self) -> None:
        now = time.thread_time()
        pause = now - self._cpu_at_tick
        self._cpu_at_tick = now
        if pause > self._longest[0]:
            self._longest = (pause, statistics.mode(self._stacks or [""]))
        self._stacks.clear()

    def _sample(self, _number: int, frame: FrameType | None) -> None:
        codes = (each.f_code for each, _ in islice(traceback.walk_stack(frame), FRAMES))
        calls = (f"{basename(code.co_filename)}:{code.co_name}" for code in codes)
        self._stacks.append(" < ".join(calls))

    def _note_collection(self, phase: str, _about: dict[str, int]) -> None:
        if phase == "start":
            self._cpu_at_collection = time.thread_time()
            return
        took = time.thread_time() - self._cpu_at_collection
        self._collections.append(took)
        if threading.get_ident() == threading.main_thread().ident:
            self._cpu_at_tick += took

    async def _report(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if await reader.readline() == b"collect\n":
            gc.collect()
        self._end_pause()
        now = time.process_time()
        pause, stack = self._longest
        reading = {
            "pause": pause,
            "stack": stack,
            "cpu": now - self._cpu_at_report - sum(self._collections),
            "collection": max(self._collections, default=0.0),
        }
        self._cpu_at_report = now
        self._longest = (0.0, "")
        self._collections.clear()
        writer.write(json.dumps(reading).encode())
        writer.close()


def _install(path: str) -> None:
    new_event_loop = platform.new_event_loop

    def new_probed_loop() -> asyncio.AbstractEventLoop:
        loop = new_event_loop()
        Probe(loop, path)
        return loop

    platform.new_event_loop = new_probed_loop


if __name__ == "__main__":
    _install(sys.argv.pop(1))
    main()
