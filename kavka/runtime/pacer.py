"""Slows a thread that runs a library's Python code, so that the event loop keeps the GIL.

The loop gives up the GIL at each system call. From a busy thread, it gets it back only after the
switch interval, which a request with thirty calls would wait thirty times.
"""

import sys
import threading
import time
from collections.abc import Callable
from types import CodeType
from typing import Final

_TOOL_ID: Final = 4  # not reserved for debuggers, profilers or coverage
_WORK_SECONDS: Final = 0.0002
_REST_SECONDS: Final = 0.002


class Pacer:
    """Runs a function in short slices, with rests between them. A process can run one at a time."""

    def __init__(self) -> None:
        self._thread = 0
        self._slice_end = 0.0
        self._is_hurried = False

    def run[T](self, work: Callable[[], T]) -> T:
        """Call ``work`` in this thread, where it takes about ten times as long as usual."""
        self._thread = threading.get_ident()
        call = sys.monitoring.events.PY_START
        sys.monitoring.use_tool_id(_TOOL_ID, __name__)
        try:
            sys.monitoring.register_callback(_TOOL_ID, call, self._on_call)
            sys.monitoring.set_events(_TOOL_ID, call)
            sys.monitoring.restart_events()  # those that an earlier run has disabled
            return work()
        finally:
            sys.monitoring.free_tool_id(_TOOL_ID)

    def hurry(self) -> None:
        """Let the function finish without rests. Any thread may call this."""
        self._is_hurried = True

    def _on_call(self, code: CodeType, offset: int) -> object:
        if self._is_hurried or threading.get_ident() != self._thread:
            return sys.monitoring.DISABLE  # further calls of this code cost nothing
        if time.perf_counter() > self._slice_end:
            time.sleep(_REST_SECONDS)  # leaves the GIL to the event loop
            self._slice_end = time.perf_counter() + _WORK_SECONDS
        return None
