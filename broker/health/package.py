"""The detection of a package that pip or git has replaced under the running broker.

Modules are imported on first use, so such a broker can mix two releases days later.
"""

import sys
from contextlib import suppress

import kavka
from kavka.storage.fs import FileStat, FileSystem


class PackageFiles:
    """The source files of the loaded modules, as they were when they were first checked."""

    def __init__(self) -> None:
        self._fs = FileSystem()
        self._known: dict[str, FileStat | None] = {}

    def changes(self) -> list[str]:
        """Describe the first file that has changed or is gone, if there is one. *Blocks.*"""
        for name, module in sys.modules.copy().items():
            if name.partition(".")[0] != "kavka" or not module.__file__:
                continue
            with suppress(OSError):
                found = self._fs.stat(module.__file__)
                if self._known.setdefault(module.__file__, found) != found:
                    return [f"{module.__file__} changed after Kavka {kavka.__version__} loaded it"]
        return []
