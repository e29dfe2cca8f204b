"""A broker process that a test can hold at one step of its life, or run in namespaces."""

import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.broker_process import wait_for

_SCRIPT = """
import os, time

def held(function):
    def wait(*args, **kwargs):
        print("held", flush=True)
        while not os.path.exists("released"):
            time.sleep(0.02)  # polling interval
        return function(*args, **kwargs)
    return wait

{patch}
from kavka.__main__ import main
main()
"""

IN_RECOVERY = """
from kavka.storage.manager import LogManager
os.makedirs("data/t-0", exist_ok=True)
LogManager._load = held(LogManager._load)
"""


def unshare(*options: str) -> list[str]:
    """Return the prefix that runs a command in new namespaces, or skip the test."""
    command = ["unshare", "--map-root-user", *options]
    if not shutil.which("unshare") or subprocess.run([*command, "true"]).returncode:
        pytest.skip("unshare cannot create namespaces here")
    return command


def serve_command(settings: Mapping[str, str] | None = None, patch: str = "") -> list[str]:
    """Return a ``kavka serve`` command that first runs ``patch``, which may use ``held``."""
    base = {"log.dirs": "data", "listeners": "PLAINTEXT://127.0.0.1:0", "management.listener": ""}
    options = [f"--set={name}={value}" for name, value in {**base, **(settings or {})}.items()]
    return [sys.executable, "-P", "-c", _SCRIPT.format(patch=patch), "serve", *options]


class Launched:
    """A running command and its output."""

    def __init__(self, folder: Path, command: Sequence[str]) -> None:
        self._folder = folder
        with (folder / "output").open("w") as output:
            self.process = subprocess.Popen(command, cwd=folder, stdout=output, stderr=output)

    def output(self) -> str:
        return (self._folder / "output").read_text()

    def await_output(self, text: str) -> str:
        """Wait for a line that contains ``text``, and return it."""
        wait_for(text, lambda: text in self.output() or self.process.poll() is not None)
        assert text in self.output()
        return next(line for line in self.output().splitlines() if text in line)

    def release(self) -> None:
        """Let the held function run."""
        (self._folder / "released").touch()


@contextmanager
def launched(folder: Path, command: Sequence[str]) -> Iterator[Launched]:
    """Run ``command`` in ``folder``, and kill it after the block."""
    running = Launched(folder, command)
    try:
        yield running
    finally:
        running.process.kill()
        running.process.wait()
        print(running.output())
