"""The log directories of the further brokers of ``brokers.per.machine``."""

import os
from collections.abc import Iterable

from kavka.config.volumes import SIBLINGS_DIRECTORY
from kavka.storage.fs import FileSystem
from kavka.storage.names import parse_directory


def further_with_logs(fs: FileSystem, log_dirs: Iterable[str]) -> dict[str, int]:
    """Return the further brokers' directories that hold logs, each with its broker's id.

    ``log_dirs`` are the first broker's. *Blocks.* Raises OSError.
    """
    found = {}
    for parent in (os.path.join(each, SIBLINGS_DIRECTORY) for each in log_dirs):
        for name in filter(str.isdecimal, fs.listdir(parent) if fs.exists(parent) else ()):
            path = os.path.join(parent, name)
            logs = filter(None, map(parse_directory, fs.listdir(path)))
            if any(each.kind != "delete" for each in logs):
                found[path] = int(name)
    return found
