"""A release from git, which records samples."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.broker_process import BrokerProcess
from tests.support.releases import launch_release, unpack
from tests.upgrade import sample

# The storage formats of the releases, where that is not the newest.
_FORMATS = {"0.2.0": 2.1, **{f"0.{minor}.0": minor for minor in range(3, 13)}, "1.0.0": 13}


def format_of(version: str) -> float:
    return _FORMATS.get(version, sample.FORMAT)


class Release:
    """The package of a commit, unpacked below ``directory``."""

    def __init__(self, commit: str, directory: Path) -> None:
        self.source = unpack(commit, directory)
        self.version = self.run("--version").split()[-1]
        self.format = format_of(self.version)

    def run(self, line: str) -> str:
        """Run a command that must succeed, and return its output."""
        command = [sys.executable, "-P", "-m", "kavka", *line.split()]
        environment = {**os.environ, "PYTHONPATH": str(self.source)}
        return subprocess.check_output(command, env=environment, text=True)

    @contextmanager
    def running(self, *brokers: BrokerProcess) -> Iterator[None]:
        """Run brokers for the duration of the block, and shut them down cleanly."""
        try:
            for broker in brokers:
                launch_release(broker, self.source)
            for broker in brokers:
                broker.await_ready()
            yield
        finally:
            statuses = {broker.stop() for broker in brokers if broker.process is not None}
        assert statuses == {0}
