"""The source of earlier releases, from git."""

import os
import subprocess
import sys
from pathlib import Path

COMMITS = {"0.6.0": "641f75d3", "0.7.0": "021d9703", "0.8.0": "7ed049ef", "0.9.0": "8147caca"}

# The folders beside kavka/, up to 0.12.0. Later, management/ is inside it.
_PACKAGES = ("broker", "config", "management", "protocol", "replication", "storage")


def unpack(commit: str, parent: Path) -> Path:
    """Return a directory for PYTHONPATH with a commit's package, laid out as when installed."""
    directory = parent / f"kavka-{commit}"
    directory.mkdir(exist_ok=True)
    for prefix, paths in (("", ("kavka",)), ("kavka/", _PACKAGES)):
        command = ["git", "archive", f"--prefix={prefix}", commit, *paths]
        archive = subprocess.check_output(command, cwd=Path(__file__).parents[2])
        subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    return directory


def launch_release(member, source):
    """Start a cluster's broker from the result of ``unpack``, without waiting for it."""
    arguments = [f"--set={name}={value}" for name, value in member.settings.items()]
    with member.log_path.open("a") as log:
        member.process = subprocess.Popen(
            [sys.executable, "-P", "-m", "kavka", "serve", *arguments],
            env={**os.environ, "PYTHONPATH": str(source)},
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
        )
