"""The source of earlier releases, from git."""

import os
import subprocess
import sys
from pathlib import Path

PREVIOUS_RELEASE = "b774a1af"
"""The commit of 1.0.0, from which a rolling upgrade must work."""

_CHECKOUT = Path(__file__).parents[2]
# The folders beside kavka/ that are installed inside it. Not every commit has all of them.
_PACKAGES = ("broker", "config", "management", "protocol", "replication", "storage")


def unpack(commit: str, parent: Path) -> Path:
    """Return a directory for PYTHONPATH with a commit's package, laid out as when installed."""
    directory = parent / f"kavka-{commit}"
    directory.mkdir(exist_ok=True)
    packages = _git("ls-tree", "--name-only", commit, *_PACKAGES).decode().split()
    for prefix, paths in (("", ["kavka"]), ("kavka/", packages)):
        archive = _git("archive", f"--prefix={prefix}", commit, *paths)
        subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    return directory


def _git(*arguments: str) -> bytes:
    return subprocess.check_output(["git", *arguments], cwd=_CHECKOUT)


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
