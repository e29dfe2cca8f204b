"""Helpers that run ``kavka cluster up`` on free ports."""

import subprocess
import sys
from pathlib import Path

from tests.support.broker_process import free_port


def free_row(length: int) -> int:
    """Return the first of ``length`` consecutive free ports, whose derived ports are free too."""
    return free_port(*(offset + number for offset in (0, 100, 200) for number in range(length)))


def up(directory: Path, base: int, *options: str) -> "subprocess.Popen[str]":
    return subprocess.Popen(
        [
            sys.executable, "-m", "kavka", "cluster", "up", "--dir", str(directory),
            "--base-port", str(base), *options,
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )  # fmt: skip
