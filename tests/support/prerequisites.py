"""Checks for a test's programs and libraries: without one, it is skipped, but fails in CI.

This is for everything that ``tests/run`` installs. A test that needs root or a particular operating
system uses pytest's own skip, because no installation can provide those.
"""

import importlib
import importlib.util
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import NoReturn

import pytest

PROGRAMS = (
    "curl", "java", "kcat", "keytool", "mvn", "node", "npm", "npx", "openssl", "rclone", "socat",
    "tinyproxy",
)  # fmt: skip
"""Programs that a test may start without checking for them first."""


def unavailable(reason: str) -> NoReturn:
    """End the current test, or the import of a test module, for lack of a prerequisite."""
    if os.environ.get("CI"):
        pytest.fail(f"{reason}: see tests/run", pytrace=False)
    pytest.skip(f"{reason}: see tests/run", allow_module_level=True)


def require_programs(*names: str) -> None:
    """Check that the programs are on PATH."""
    if missing := [name for name in names if shutil.which(name) is None]:
        unavailable(f"needs {', '.join(missing)}")


@contextmanager
def programs_required_on_use() -> Iterator[None]:
    """Treat a failure to start one of the :data:`PROGRAMS` as a missing prerequisite."""
    try:
        yield
    except FileNotFoundError as error:
        if error.filename in PROGRAMS:
            require_programs(error.filename)
        raise


def require_module(name: str) -> ModuleType:
    """Import a library that only tests use."""
    if importlib.util.find_spec(name.partition(".")[0]) is None:
        unavailable(f"needs the Python module {name}")
    return importlib.import_module(name)


def needs_programs(*names: str) -> pytest.MarkDecorator:
    """Return a mark that checks for the programs before any fixture of the test starts."""
    return pytest.mark.prerequisite(check=lambda: require_programs(*names))
