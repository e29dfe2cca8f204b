"""The log line format: one line per event, with ``key=value`` fields at the end."""

import logging
import sys
import time
from typing import Final, TextIO

from kavka.runtime.control_characters import escape_text
from kavka.runtime.log_output import QueuedOutput
from kavka.runtime.loggers import RATE_LIMIT, is_own

_NAMES: Final = {
    logging.DEBUG: "DEBUG",
    logging.INFO: "INFO ",
    logging.WARNING: "WARN ",
    logging.ERROR: "ERROR",
    logging.CRITICAL: "FATAL",
}
_LEVELS: Final = {
    "TRACE": logging.DEBUG,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    "ERROR": logging.ERROR,
    "FATAL": logging.CRITICAL,
}


class LineFormatter(logging.Formatter):
    """The formatter for the broker's log lines, with timestamps in local time.

    Example: ``2026-03-01 12:00:00.123 INFO  network: Text key=value``.
    """

    def __init__(self, broker: str = "") -> None:
        """Create the formatter. ``broker`` marks the lines of one that shares its output."""
        super().__init__()
        self._mark = f"[{broker}] " if broker else ""

    def format(self, record: logging.LogRecord) -> str:
        seconds = int(record.created)
        clock = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))
        level = _NAMES.get(record.levelno, record.levelname)
        part = record.name.removeprefix("kavka.")
        message = record.getMessage()
        if not message.isprintable():
            # Escape newlines and terminal control characters, which client-supplied text may hold.
            message = "".join(map(_shown, message))
        line = f"{clock}.{int(record.msecs):03} {level} {self._mark}{part}: {message}"
        if record.exc_info:
            line = f"{line}\n{escape_text(self.formatException(record.exc_info))}"
        return line


def _shown(character: str) -> str:
    if character.isprintable():
        return character
    return character.encode("unicode_escape").decode()


def set_up(level: str, stream: TextIO | None = None, broker: str = "") -> None:
    """Send this process's log output to ``stream``, by default standard error.

    Only for Kavka's own processes. A program that embeds a broker configures logging itself.
    """
    handler: logging.Handler
    try:
        handler = QueuedOutput(stream or sys.stderr)
    except AttributeError, OSError, RuntimeError:  # no stream, no descriptor, or no spare thread
        handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(LineFormatter(broker))
    # Kavka's loggers apply the rate limit themselves; clients can also make asyncio or uvicorn log.
    handler.addFilter(lambda record: is_own(record) or RATE_LIMIT.filter(record))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    set_level(level)
    logging.getLogger("kavka.audit").setLevel(logging.INFO)  # audit lines ignore log.level
    # Skips looking up the caller's file and line for each record, which no line shows.
    logging._srcfile = None
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False


def set_level(level: str) -> None:
    """Set the level of Kavka's loggers. ``level`` is one of Kafka's level names."""
    logging.getLogger("kavka").setLevel(_LEVELS[level])
