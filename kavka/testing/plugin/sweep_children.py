"""The subprocesses of a test. If the application in one crashes, the test sees only silence."""

import os
import re
import signal
import subprocess
from collections.abc import Callable
from functools import wraps
from multiprocessing.process import BaseProcess
from typing import Any, Final

from kavka.testing.sweep.supervisor import SHELL_SIGNAL_BASE

type _Child = subprocess.Popen[Any] | BaseProcess

_STOP_SIGNALS: Final = ("SIGHUP", "SIGINT", "SIGKILL", "SIGPIPE", "SIGTERM")
_WORDS_SHOWN: Final = 3
_PLAIN_WORD: Final = re.compile(r"[A-Za-z_.-]+|python[\d.]+")


class Children:
    """The processes that ``subprocess`` and ``multiprocessing`` start from now on.

    It changes those modules for good, and so suits only the process of a single run.
    """

    def __init__(self) -> None:
        self._children: set[_Child] = set()
        self._follow_start(subprocess.Popen, "__init__")
        self._follow_start(BaseProcess, "start")
        self._follow_stop(subprocess.Popen, "send_signal")
        for kind in (subprocess.Popen, BaseProcess):
            self._follow_stop(kind, "terminate")
            self._follow_stop(kind, "kill")

    def failures(self) -> list[str]:
        """Describe the processes that have ended with an error, without being told to stop."""
        ended = [(each, _status(each)) for each in self._children.copy()]
        return sorted(
            f"The subprocess {_name(child)!r} ended with status {status}"
            for child, status in ended
            if status and not _is_from_stop_signal(status)
        )

    def _follow_start(self, kind: type, name: str) -> None:
        original: Callable[..., None] = getattr(kind, name)

        @wraps(original)
        def start(child: _Child, *arguments: Any, **keywords: Any) -> None:
            original(child, *arguments, **keywords)
            self._children.add(child)

        setattr(kind, name, start)

    def _follow_stop(self, kind: type, name: str) -> None:
        original: Callable[..., None] = getattr(kind, name)

        @wraps(original)
        def stop(child: _Child, *arguments: Any, **keywords: Any) -> None:
            if _status(child) is None:
                self._children.discard(child)
            original(child, *arguments, **keywords)

        setattr(kind, name, stop)


def _status(child: _Child) -> int | None:
    if not isinstance(child, BaseProcess):
        return child.poll()
    try:
        return child.exitcode
    except ValueError:  # the test has closed it
        return None


def _is_from_stop_signal(status: int) -> bool:
    numbers = [each for each in signal.Signals if each.name in _STOP_SIGNALS]
    return -status in numbers or status - SHELL_SIGNAL_BASE in numbers


def _name(child: _Child) -> str:
    """Name a process without the folders, ports and ids that differ from run to run."""
    if isinstance(child, BaseProcess):
        return child.name.rstrip("-:0123456789")
    if isinstance(child.args, str | bytes | os.PathLike):
        words = os.fsdecode(child.args).split()
    else:
        words = list(map(os.fsdecode, child.args))
    names = map(os.path.basename, words[:_WORDS_SHOWN])
    return " ".join(filter(_PLAIN_WORD.fullmatch, names))
