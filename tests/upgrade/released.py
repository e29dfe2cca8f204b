"""A release's own tests of public interfaces, run against the installed version.

    python -m tests.upgrade.released [VERSION [PATH ...]]

The tests come from git, so a change cannot edit the test that would catch it. ``releases.toml``
lists the releases and the accepted differences, and ``moved.py`` the private imports that are
rewritten. The default is the latest release.
"""

import json
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Collection, Sequence
from pathlib import Path

import pytest

from tests.upgrade.moved import moves_since, with_current_names

HERE = Path(__file__).parent
RELEASES = tomllib.loads((HERE / "releases.toml").read_text())
LATEST = next(iter(RELEASES))
# The tests and the files that they read. The release's source must not be importable.
_FILES = ("tests", "examples", "docs", "bench", "README.md", "Containerfile", "pyproject.toml")


def check(version: str, paths: Sequence[str] = ()) -> list[str]:
    """Run a release's tests, or those in ``paths``, and return the unexpected outcomes."""
    release = RELEASES[version]
    paths = tuple(paths or release["paths"])
    with tempfile.TemporaryDirectory(prefix="kavka-released-") as directory:
        command = ["git", "archive", release["commit"], *_FILES]
        archive = subprocess.check_output(command, cwd=HERE.parents[1])
        subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
        moves = moves_since(Path(directory))
        for path in Path(directory).rglob("*.py"):
            path.write_text(with_current_names(path.read_text("utf-8"), moves), "utf-8")
        accepted = [test for each in release.get("accepted", ()) for test in each["tests"]]
        return run(Path(directory), paths, {test for test in accepted if test.startswith(paths)})


def run(directory: Path, paths: Sequence[str], accepted: Collection[str]) -> list[str]:
    """Run tests, and return the differences between their failures and the accepted ones."""
    failed = _failures(directory, paths)
    problems = [f"No longer fails: {test}" for test in sorted(accepted) if test not in failed]
    if unexpected := failed.difference(accepted):
        # A released test that is flaky cannot be repaired, so its file gets a second run.
        unexpected &= _failures(directory, sorted({test.split("::")[0] for test in unexpected}))
    return problems + [f"Fails: {test}" for test in sorted(unexpected)]


def _failures(directory: Path, paths: Sequence[str]) -> set[str]:
    """Return the ids of the tests that fail, and of the files that cannot be imported."""
    options = ["--cache-clear", "--continue-on-collection-errors", "--tb=short"]
    code = subprocess.call([sys.executable, "-m", "pytest", *options, *paths], cwd=directory)
    if code == pytest.ExitCode.OK:
        return set()
    if code != pytest.ExitCode.TESTS_FAILED:
        raise RuntimeError(f"pytest could not run the tests, and exited with {code}")
    return set(json.loads((directory / ".pytest_cache/v/cache/lastfailed").read_text()))


if __name__ == "__main__":
    chosen, *only = sys.argv[1:] or [LATEST]
    if chosen not in RELEASES:
        sys.exit(f"{__doc__}\nVersions: {', '.join(RELEASES)}")
    sys.exit("\n".join(check(chosen, only)) or 0)
