"""The programs that a machine can run: this checkout, another commit, or Apache Kafka."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import IO

from tests.support import cli, releases
from tests.support.fork_server import Forked, fork_broker, run_command
from tests.support.kafka_process import server_command

COMMAND_TIMEOUT = 400  # seconds


class Kavka:
    """The ``kavka`` command, with a new interpreter for each run."""

    def __init__(self, source: Path) -> None:
        self._source = source
        self._environment = {**os.environ, "PYTHONPATH": str(source)}

    @classmethod
    def of_commit(cls, commit: str, directory: Path) -> "Kavka":
        """Unpack a commit's source below ``directory``, and return its command."""
        return cls(releases.unpack(commit, directory))

    def launch(self, line: list[str], out=subprocess.PIPE) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "kavka", *line],
            cwd=self._source,  # its child processes may import from their directory
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            text=True,
        )

    def serve(self, config: Path, log: IO[str]) -> subprocess.Popen[str] | Forked:
        return self.launch(["serve", "--config", str(config)], log)

    def run(self, line: list[str]) -> subprocess.CompletedProcess[str]:
        """Run a command that ends soon."""
        return finish(self.launch(line))

    def run_inline(self, line: list[str]) -> subprocess.CompletedProcess[str]:
        """Run a short command that may share this process."""
        return self.run(line)


class Checkout(Kavka):
    """This checkout's command, which saves the imports wherever it can."""

    def __init__(self) -> None:
        super().__init__(Path(__file__).parents[2])

    def serve(self, config: Path, log: IO[str]) -> Forked:
        return fork_broker(["serve", "--config", str(config)], log, fork_console=True)

    def run(self, line: list[str]) -> subprocess.CompletedProcess[str]:
        status, out, err = run_command(line, b"")
        return subprocess.CompletedProcess(line, status, out.decode(), err.decode())

    def run_inline(self, line: list[str]) -> subprocess.CompletedProcess[str]:
        done = cli.run(*line)
        if done.returncode == 128 + signal.SIGINT:  # the command has caught this process's Ctrl-C
            raise KeyboardInterrupt
        return done


class Kafka:
    """Apache Kafka 2.3, which can be a member of a Kavka cluster."""

    def serve(self, config: Path, log: IO[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(server_command("2.3", config), stdout=log, stderr=log)


def finish(process: subprocess.Popen[str]) -> subprocess.CompletedProcess[str]:
    """Wait for a launched command, and kill it if it hangs."""
    try:
        out, err = process.communicate(timeout=COMMAND_TIMEOUT)
    except subprocess.TimeoutExpired:
        process.kill()
        out, err = process.communicate()
        err += f"\nKilled after {COMMAND_TIMEOUT} s"
    finally:
        process.kill()
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)


def output_of(done: subprocess.CompletedProcess[str]) -> str:
    """Return the output of a command that must have succeeded."""
    if done.returncode:
        line = " ".join(done.args).rpartition("-m kavka ")[2]
        said = (done.stdout + done.stderr)[-1000:]
        raise AssertionError(f"`kavka {line[:80]}` exited with {done.returncode}: {said}")
    return done.stdout
