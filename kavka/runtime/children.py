"""The command lines and environments of Kavka's child processes."""

import os
import sys
from typing import Final

CONTEXT_ENV: Final = "KAVKA_CONTEXT"
"""The user's choice of a cluster. A child works for its parent, and so does not inherit it."""


def python_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs a module, without importing from the current directory."""
    return [sys.executable, "-P", "-m", module, *arguments]


def environment() -> dict[str, str]:
    """Return the environment of any child process."""
    return {name: value for name, value in os.environ.items() if name != CONTEXT_ENV}


def command_environment() -> dict[str, str]:
    """Return the environment of a ``kavka`` command, which must find an uninstalled package too."""
    variables = environment()
    package = os.path.dirname(os.path.dirname(__file__))
    root = os.path.dirname(package)
    if os.path.abspath(sys.path[0]) == root:
        variables["PYTHONPATH"] = os.pathsep.join(filter(None, (root, variables.get("PYTHONPATH"))))
    return variables


def helper_environment() -> dict[str, str]:
    """Return the environment of a broker's helper, which must find all the same modules."""
    return environment() | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
