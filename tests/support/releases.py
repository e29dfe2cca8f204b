"""The source of earlier releases, from git."""

import subprocess
from pathlib import Path

COMMITS = {"0.6.0": "641f75d3", "0.7.0": "021d9703", "0.8.0": "7ed049ef", "0.9.0": "8147caca"}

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
