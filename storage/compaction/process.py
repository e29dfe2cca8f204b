"""Entry point of the log cleaner's worker process: ``python -m kavka.storage.compaction.process``.

:class:`kavka.storage.compaction.workers.ProcessWorker` starts it, writes pickled jobs to its
standard input and reads pickled results from its standard output. The process exits when its input
is closed, so it never outlives the broker, even one that is killed during a job.
"""

import os
import pickle
import signal
import sys
import threading
from queue import SimpleQueue
from typing import BinaryIO, Final

from kavka.runtime import platform
from kavka.runtime.clock import SystemClock
from kavka.storage.compaction.job import (
    CONTINUE,
    CleanedGroup,
    CleanerControl,
    CleaningFailed,
    CleaningJob,
    Throttle,
)
from kavka.storage.compaction.rewrite import Rewriter
from kavka.storage.fs import FileSystem

_NICE: Final = 10  # the broker has priority when the two share a core


def main() -> None:
    """Run cleaning jobs until standard input is closed."""
    platform.ignore_terminal_signals()
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # likewise; an exit would count as a crash
    platform.lower_priority(_NICE)
    output = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # stray prints must not corrupt the result stream
    received: SimpleQueue[object] = SimpleQueue()
    threading.Thread(target=_read, args=(sys.stdin.buffer, received), daemon=True).start()
    while True:
        job = received.get()
        assert isinstance(job, CleaningJob)
        _work(job, received, output)


def _read(source: BinaryIO, received: "SimpleQueue[object]") -> None:
    try:
        while True:
            received.put(pickle.load(source))
    except EOFError:
        os._exit(0)  # even during a job: the broker is gone


def _work(job: CleaningJob, received: "SimpleQueue[object]", output: BinaryIO) -> None:
    control = CleanerControl(Throttle(job.bytes_per_second, SystemClock()), threading.Event())
    try:
        for event in Rewriter(job, FileSystem(), control).run():
            _send(output, event)
            if isinstance(event, CleanedGroup):
                reply = received.get()
                assert reply == CONTINUE
    except Exception as error:
        _send(output, CleaningFailed.of(error))


def _send(output: BinaryIO, value: object) -> None:
    pickle.dump(value, output)
    output.flush()


if __name__ == "__main__":
    main()
