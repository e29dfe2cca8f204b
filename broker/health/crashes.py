"""The evidence that the broker's previous run crashed."""

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kavka.runtime.standing_problems import Kind

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_FATAL_ERROR_FILE: Final = ".kavka_fatal_error"
_REPORT_SECONDS: Final = 600.0  # so that a series of crashes is one incident


def record_fatal_error(broker: "Broker", error: Exception) -> None:
    """Record why the broker stops, because the shutdown after a fatal error looks clean."""
    for path in _fatal_error_files(broker):
        with suppress(OSError):
            broker.disk.atomic_write(path, str(error).encode(errors="replace"), sync=False)


def report_crash(broker: "Broker") -> None:
    """Report how the previous run ended, unless it was stopped on request."""
    fatal_error = ""
    for path in _fatal_error_files(broker):
        with suppress(OSError):
            fatal_error = broker.disk.read_bytes(path).decode(errors="replace")
            broker.disk.unlink(path)
    used = [each for each in broker.logs.directories.online() if each.was_used]
    if fatal_error:
        detail = f"the previous run ended with a fatal error: {fatal_error}"
    elif used and not any(each.was_clean for each in used):
        detail = "the previous run ended without a clean shutdown"
    else:
        return
    broker.problems.set(Kind.BROKER_CRASHED, [detail], seconds=_REPORT_SECONDS)


def _fatal_error_files(broker: "Broker") -> list[str]:
    return [os.path.join(each.path, _FATAL_ERROR_FILE) for each in broker.logs.directories.online()]
