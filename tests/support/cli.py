"""Helpers that run ``kavka`` commands and capture their output."""

import io
import subprocess
from contextlib import redirect_stderr, redirect_stdout
from types import SimpleNamespace
from typing import TYPE_CHECKING, Protocol

from kavka.cli.main import execute
from tests.support.fork_server import run_command

if TYPE_CHECKING:
    from kavka.testing.fixtures.base import BrokerFixture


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
    status, out, err = run_command(line, data)
    return subprocess.CompletedProcess(line, status, _text(out), _text(err))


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
