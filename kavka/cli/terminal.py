"""The guard that keeps control characters in a command's output away from the terminal.

Any message may quote a name that a client chose, so the streams escape whatever is written.
"""

import io
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from typing import TextIO, cast

from kavka.runtime.control_characters import escape_text


class _GuardedTerminal:
    """A text stream that escapes control characters, except tab and newline.

    It also escapes the characters that the terminal's encoding lacks.
    """

    def __init__(self, terminal: TextIO) -> None:
        if isinstance(terminal, io.TextIOWrapper):
            terminal.reconfigure(errors="backslashreplace")
        self.terminal = terminal

    def write(self, text: str) -> int:
        self.terminal.write(escape_text(text))
        return len(text)

    def __getattr__(self, name: str) -> object:
        if name == "buffer":  # click would write to it if it disliked the encoding
            raise AttributeError(name)
        return getattr(self.terminal, name)


@contextmanager
def guarded_terminal() -> Iterator[None]:
    """Guard those of standard output and standard error that are terminals."""
    with ExitStack() as stack:
        if sys.stdout and sys.stdout.isatty():
            stack.enter_context(redirect_stdout(cast("TextIO", _GuardedTerminal(sys.stdout))))
        if sys.stderr and sys.stderr.isatty():
            stack.enter_context(redirect_stderr(cast("TextIO", _GuardedTerminal(sys.stderr))))
        yield


def unguarded(stream: TextIO) -> TextIO:
    """Return ``stream`` without its guard, for output that moves the cursor on purpose."""
    return stream.terminal if isinstance(stream, _GuardedTerminal) else stream
