"""A simulated reader that runs the code blocks of a page in order.

A command that prints the broker's ready line keeps running, as in a second terminal, until the end
of the page. Other commands that run until Ctrl-C are interrupted once they print the text given in
``expected.py``. If a block's last comment ends in "Ctrl-C", that text is the last line of the
``output`` block that follows it.

A Python block that starts with a comment such as ``# shop.py`` is saved under that name instead of
being run. A ``diff`` block changes such a file.
"""

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

from tests.manual.blocks import ROOT, Block

# Entered at every password prompt.
PASSWORD = "Jackdaws-love-7-towers"
PATIENCE = 180.0
READY = "kavka is ready"
STAND_INS = Path(__file__).parent  # systemctl


class Stuck(AssertionError):
    """A block did not do what its page promises."""


class Reader:
    """A shell user in ``directory``, which looks like a checkout with its environment set up."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        for entry in ROOT.iterdir():
            if not entry.name.startswith(".") and entry.name != "kavka-data":
                (directory / entry.name).symlink_to(entry)
        (directory / ".venv").symlink_to(sys.prefix)
        (directory / ".curlrc").write_text("fail-with-body\nno-progress-meter\n")
        (directory / ".typed").write_text(f"{PASSWORD}\n")
        self._home = {
            "HOME": str(directory),
            # Each block runs in a new shell, so exports for later blocks go into this file.
            "BASH_ENV": str(directory / ".exported"),
            # The tests' own plugins for pytest take seconds to load.
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            # Output goes to a file, but must appear as on a terminal.
            "PYTHONUNBUFFERED": "1",
            "COLUMNS": "80",
            "PATH": f"{directory}/.venv/bin:{STAND_INS}:{os.environ['PATH']}",
        }
        self._background: list[tuple[subprocess.Popen[bytes], Path]] = []
        self._count = 0
        self._saved: list[Path] = []

    def follow(self, block: Block, until: str = "", exit_code: int = 0) -> str:
        """Run a block to its end, until it is ready, or ``until`` it has printed this."""
        if block.language == "diff":
            self._edit(block.text)
            return ""
        if named := re.fullmatch(r"# (\w+\.py)", block.name):
            self._saved.append(self.directory / named[1])
            self._saved[-1].write_text(block.text)
            return ""
        if block.output and block.text.endswith("Ctrl-C\n"):
            until = until or block.output.splitlines(keepends=True)[-1]
        if block.language == "python":
            name = "test_block.py" if "def test_" in block.text else "block.py"
            (self.directory / name).write_text(block.text)
            run = (
                "python -m pytest -q -p kavka.testing -p no:cacheprovider"
                if "def test_" in block.text
                else "python"
            )
            return self.type(f"{run} {name}", until, exit_code)
        return self.type(block.text, until, exit_code)

    def _edit(self, diff: str) -> None:
        lines = diff.splitlines(keepends=True)
        old, new = ("".join(each[1:] for each in lines if each[0] != sign) for sign in "+-")
        files = [each for each in self._saved if old in each.read_text()]
        if len(files) != 1:
            raise Stuck(f"{diff}\napplies to {len(files)} files")
        files[0].write_text(files[0].read_text().replace(old, new))

    def type(self, commands: str, until: str = "", exit_code: int = 0) -> str:
        """Run commands as a block of the shell."""
        if not commands:
            return ""
        self._count += 1
        output = self.directory / f".output-{self._count}"
        with output.open("wb") as file, (self.directory / ".typed").open("rb") as typed:
            process = subprocess.Popen(
                ["bash", "-euo", "pipefail", "-c", commands],
                cwd=self.directory,
                env={**os.environ, **self._home},
                stdin=typed,
                stdout=file,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        deadline = time.monotonic() + PATIENCE
        while (status := process.poll()) is None:
            shown = output.read_text(errors="replace")
            if until and until in shown:
                status = _interrupt(process)
                break
            if not until and READY in shown:
                self._background.append((process, output))
                return shown
            if time.monotonic() > deadline:
                _interrupt(process)
                raise Stuck(f"$ {commands}\n{shown}\nstill ran after {PATIENCE:.0f} s")
            time.sleep(0.02)
        shown = output.read_text(errors="replace")
        if status != exit_code or until not in shown:
            raise Stuck(f"$ {commands}\n{shown}\nended with {status}")
        return shown

    def leave(self) -> None:
        """Press Ctrl-C in the other terminals, too, and stop the service."""
        self.type("systemctl stop kavka")
        for process, output in reversed(self._background):
            if (status := _interrupt(process)) != 0:
                raise Stuck(f"{output.read_text(errors='replace')}\nended with {status}")


def _interrupt(process: "subprocess.Popen[bytes]") -> int:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGINT)
    try:
        return process.wait(PATIENCE)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        raise
