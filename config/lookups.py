"""Lookups of the files that decide with which settings and data a broker starts.

If a failed volume passed for an empty one, the broker could start without its authentication, or
create new data that hides the real data for good.
"""

import os
from collections.abc import Iterable

from kavka.config.option import ConfigError
from kavka.runtime import paths


def has_file(path: str) -> bool:
    """Return whether a file exists. Raises ConfigError if an I/O error hides the answer.

    A directory that this user cannot enter is not meant for this broker, and counts as empty.
    """
    try:
        return paths.is_file(path)
    except PermissionError:
        return False
    except OSError as error:
        raise ConfigError("", f"Cannot read {path}: {error.strerror}") from None


def directories_with(name: str, directories: Iterable[str]) -> list[str]:
    """Return the directories that have a file. Raises ConfigError if only an unreadable one may."""
    found = []
    failure = None
    for each in directories:
        try:
            if has_file(os.path.join(each, name)):
                found.append(each)
        except ConfigError as error:
            failure = error
    if failure is not None and not found:
        raise failure
    return found
