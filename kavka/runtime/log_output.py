"""Output to standard error and standard output that a full pipe or a hung disk cannot block.

A thread does the writing. Non-blocking mode is no alternative: it has no effect on files, and would
apply to every process that shares the descriptor.
"""

import logging
import os
import threading
import time
from collections import deque
from contextlib import suppress
from typing import Final, TextIO

QUEUE_BYTES_MAX: Final = 2 << 20
"""The size of the queue from which lines are dropped. Audit lines may fill as much again."""

_WAIT_SECONDS: Final = 0.05  # for all lines of one second together
_FLUSH_SECONDS: Final = 2.0
_RETRY_SECONDS: Final = 0.05
_ATOMIC_BYTES: Final = 4096  # a longer write to a pipe can be mixed with another process's
_DROPPED: Final = "Dropped log lines because standard error did not accept them count=%d"


class QueuedOutput(logging.Handler):
    """A log handler that queues lines while its stream is blocked, and counts those it drops.

    While the stream keeps up, the caller waits for its line, so that a crash does not lose it.
    """

    def __init__(self, stream: TextIO) -> None:
        """Start the thread. Raises OSError if ``stream`` has no file descriptor."""
        self._descriptor = stream.fileno()
        self._encoding = stream.encoding
        self._changed = threading.Condition()
        self._lines: deque[bytes] = deque()
        self._size = 0  # of the lines that are queued or being written
        self._dropped = 0
        self._second_ends = 0.0
        self._wait_left = 0.0  # in this second
        super().__init__()
        threading.Thread(target=self._run, name="kavka-log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self._encode(record)
        except Exception:
            self.handleError(record)
            return
        with self._changed:
            if self._size >= QUEUE_BYTES_MAX * (2 if record.name == "kavka.audit" else 1):
                self._dropped += 1
                return
            keeps_up = not self._size
            self._add(line)
            if keeps_up:
                self._wait_briefly()

    def flush(self) -> None:
        """Wait for the queued lines, with a timeout. ``logging`` calls this at exit."""
        with self._changed:
            self._changed.wait_for(lambda: not self._size, _FLUSH_SECONDS)

    def _encode(self, record: logging.LogRecord) -> bytes:
        return _encoded(self.format(record), self._encoding)

    def _add(self, line: bytes) -> None:
        self._lines.append(line)
        self._size += len(line)
        self._changed.notify_all()

    def _wait_briefly(self) -> None:
        began = time.monotonic()
        if began >= self._second_ends:
            self._second_ends, self._wait_left = began + 1, _WAIT_SECONDS
        if self._wait_left > 0:
            self._changed.wait_for(lambda: not self._size, self._wait_left)
            self._wait_left -= time.monotonic() - began

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                data = self._lines.popleft()
                while self._lines and len(data) + len(self._lines[0]) <= _ATOMIC_BYTES:
                    data += self._lines.popleft()
            is_written = _write(self._descriptor, data)
            with self._changed:
                self._size -= len(data)
                if not is_written:
                    self._dropped += data.count(b"\n")
                elif self._dropped and self._size < QUEUE_BYTES_MAX // 2:
                    self._report_dropped()
                self._changed.notify_all()

    def _report_dropped(self) -> None:
        count, self._dropped = self._dropped, 0
        record = logging.LogRecord("kavka.server", logging.WARNING, "", 0, _DROPPED, (count,), None)
        self._add(self._encode(record))


def flush_log() -> None:
    """Wait for this process's queued log lines, with a timeout. Call it before ``os._exit``."""
    for handler in logging.getLogger().handlers:
        handler.flush()


def print_line(text: str, stream: TextIO) -> None:
    """Print a line in one write. If ``stream`` is blocked, leave the line to a thread."""
    try:
        arguments = stream.fileno(), _encoded(text, stream.encoding)
        thread = threading.Thread(target=_write, args=arguments, name="kavka-print", daemon=True)
        thread.start()
    except AttributeError, OSError, RuntimeError:  # no stream, no descriptor, or no spare thread
        with suppress(BrokenPipeError):
            print(text, file=stream, flush=True)
    else:
        thread.join(_FLUSH_SECONDS)


def _encoded(text: str, encoding: str) -> bytes:
    return (text + os.linesep).encode(encoding, "backslashreplace")


def _write(descriptor: int, data: bytes) -> bool:
    """Write all of ``data``, and return False if the reader is gone or the disk is full. *Blocks.*

    This bypasses Python's stream, whose lock the interpreter needs in order to exit.
    """
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:  # another process has made the descriptor non-blocking
            time.sleep(_RETRY_SECONDS)
        except OSError:
            return False
    return True
