"""The lookup of the files that decide with which settings and data a container starts.

If a failed volume passed for an empty one, the broker could start without its authentication, or
move to another data directory for good.
"""

import os

from kavka.config.option import ConfigError
from kavka.runtime import paths


def has_file(path: str) -> bool:
    """Return whether a file exists. Raises ConfigError if an I/O error hides the answer.

    A directory that this user cannot enter counts as empty. :func:`may_exist` tells them apart.
    """
    try:
        return paths.is_file(path)
    except PermissionError:
        return False
    except OSError as error:
        raise ConfigError("", f"Cannot read {path}: {error.strerror}") from None


def may_exist(path: str) -> bool:
    """Return False only if there is certainly nothing at ``path``.

    A mount whose source is mistyped leaves a directory there, and a link may lead nowhere.
    """
    try:
        os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError:
        return True
    return True
