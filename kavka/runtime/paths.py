"""Tests of paths that raise OSError if the answer is unknown.

``pathlib`` and ``os.path`` answer "no" after any error. An unreadable directory would then pass for
an empty one, and an unreadable file for a missing one that may be replaced.
"""

import errno
import os
import stat
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:  # a standalone broker does not import pathlib
    from pathlib import Path

type _Path = str | os.PathLike[str]

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_INVALID_NAME_ON_WINDOWS: Final = 123


def exists(path: _Path) -> bool:
    """Return whether a path exists. A broken link does not."""
    return _mode(path) is not None


def lexists(path: _Path) -> bool:
    """Return whether a path exists, or is a broken link."""
    return _mode(path, follow_symlinks=False) is not None


def is_dir(path: _Path) -> bool:
    """Return whether a path is a directory, or a link to one."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: _Path) -> bool:
    """Return whether a path is a regular file, or a link to one."""
    return stat.S_ISREG(_mode(path) or 0)


def is_symlink(path: _Path) -> bool:
    """Return whether a path is a symbolic link."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def matching(directory: Path, pattern: str) -> list[Path]:
    """Return a directory's entries whose names match a pattern. A missing directory has none."""
    if not is_dir(directory):
        return []
    return [each for each in directory.iterdir() if fnmatchcase(each.name, pattern)]


def _mode(path: _Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode  # noqa: PTH116
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in _ABSENT or getattr(error, "winerror", None) == _INVALID_NAME_ON_WINDOWS:
            return None
        raise
