"""A shared JVM that runs Kafka's tools one after another, and a parser for their tables."""

import contextlib
import itertools
import struct
import subprocess
import threading
import time
from collections.abc import Sequence

_INT = struct.Struct(">i")


class Tools:
    """A JVM that runs tools until it is closed, a tool times out or a tool leaks threads."""

    def __init__(self, line: Sequence[str]) -> None:
        """Start the JVM. ``line`` is the command line for Tools.java."""
        self._process = subprocess.Popen(
            line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        self.used_at = time.monotonic()

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def run(self, texts: Sequence[str], stdin: str, timeout: float) -> tuple[int, str, str]:
        """Run a main class with its arguments, and return its exit status, stdout and stderr.

        Raises subprocess.TimeoutExpired.
        """
        assert self._process.stdin is not None
        late = threading.Event()

        def expire() -> None:
            late.set()
            self._process.kill()

        timer = threading.Timer(timeout, expire)
        timer.start()
        try:
            self._process.stdin.write(_INT.pack(len(texts)) + b"".join(map(_text, [*texts, stdin])))
            self._process.stdin.flush()
            (status,) = _INT.unpack(self._read(_INT.size))
            out, err, left = (
                self._read(_INT.unpack(self._read(_INT.size))[0]).decode() for _ in range(3)
            )
        except (OSError, EOFError) as ended:
            self.close()
            if late.is_set():
                raise subprocess.TimeoutExpired([*texts], timeout) from ended
            raise AssertionError(f"the JVM has ended while it ran {texts}") from ended
        finally:
            timer.cancel()
            self.used_at = time.monotonic()
        if left:  # leaked client threads would interfere with the next tool
            self.close()
        return status, out, err

    def _read(self, size: int) -> bytes:
        assert self._process.stdout is not None
        data = self._process.stdout.read(size)
        if len(data) != size:
            raise EOFError
        return data

    def close(self) -> None:
        self._process.kill()
        with contextlib.suppress(BrokenPipeError):
            self._process.communicate()


def _text(text: str) -> bytes:
    data = text.encode()
    return _INT.pack(len(data)) + data


def rows(shown: str) -> Sequence[dict[str, str]]:
    """Parse a tool's table into rows keyed by column name. Values must not contain spaces."""
    printed = [line for line in shown.splitlines() if line.strip()]
    head, *others = itertools.dropwhile(lambda line: not line.isupper(), printed)
    return [dict(zip(head.split(), row.split(), strict=False)) for row in others]
