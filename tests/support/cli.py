"""Helpers that run ``kavka`` commands and capture their output."""

import io
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout
from types import SimpleNamespace
from typing import TYPE_CHECKING, Protocol

from kavka.cli.main import execute

if TYPE_CHECKING:
    from kavka.testing.base import BrokerFixture


class HasAddress(Protocol):
    """A Kavka or Kafka broker with a bootstrap address."""

    @property
    def bootstrap(self) -> str: ...


def kavka(
    broker: HasAddress, command: str, *arguments: str, stdin: bytes | str | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command against a broker: in a subprocess if ``stdin`` is given, else in this
    process.
    """
    line = [*command.split(), "--bootstrap-server", broker.bootstrap, *arguments]
    if stdin is None:
        return run(*line)
    data = stdin.encode() if isinstance(stdin, str) else stdin
    done = subprocess.run(
        [sys.executable, "-m", "kavka", *line], input=data, capture_output=True, timeout=120
    )
    return subprocess.CompletedProcess(
        line, done.returncode, _text(done.stdout), _text(done.stderr)
    )


def on_fixture(
    fixture: "BrokerFixture", command: str, *arguments: str, stdin: str | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command against a broker or cluster of ``kavka.testing``."""
    return kavka(
        SimpleNamespace(bootstrap=fixture.bootstrap_servers), command, *arguments, stdin=stdin
    )


def run(*line: str) -> subprocess.CompletedProcess[str]:
    """Run a command line in this process."""
    streams = io.BytesIO(), io.BytesIO()
    out, err = (io.TextIOWrapper(each, encoding="utf-8", write_through=True) for each in streams)
    with redirect_stdout(out), redirect_stderr(err):
        status = execute(line)
    return subprocess.CompletedProcess(line, status, *(_text(each.getvalue()) for each in streams))


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")
