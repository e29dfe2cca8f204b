"""The names of export files, which share a log directory with the user's files."""

import re
import secrets
from pathlib import Path
from typing import Final

from kavka.protocol.messages.k30011_read_export import FILE_PREFIX
from kavka.runtime import paths

_NAME_BYTES: Final = 6  # a task's name is this many random bytes, in hexadecimal
SUFFIXES: Final = {"jsonl": ".jsonl", "csv": ".csv", "segments": ".tar"}

_STEM: Final = re.compile(f"{FILE_PREFIX}([0-9a-f]{{{2 * _NAME_BYTES}}})")


def new_task_name() -> str:
    """Return a random name that is not :func:`is_ambiguous`."""
    while is_ambiguous(name := secrets.token_hex(_NAME_BYTES)):
        pass
    return name


def is_ambiguous(name: str) -> bool:
    """Return whether a task's name could be the time in a user's ``export-202401311200.csv``."""
    return name.isdecimal()


def export_files(directory: str) -> dict[Path, str]:
    """Return the files that exports have written to a directory, each with its task's name."""
    found = {}
    for path in Path(directory).glob(f"{FILE_PREFIX}*"):
        stem = _STEM.fullmatch(path.stem)
        if stem and path.suffix in SUFFIXES.values() and paths.is_file(path):
            found[path] = stem[1]
    return found
