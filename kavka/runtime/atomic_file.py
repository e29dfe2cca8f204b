# ruff: noqa: PTH105, PTH108, PTH110, PTH112
"""Writing a whole file, such as a certificate or a settings file, atomically and durably."""

import contextlib
import os
from collections.abc import Iterator
from typing import IO, Final

from kavka.runtime import platform

PRIVATE: Final = 0o600  # file mode for keys and passwords


@contextlib.contextmanager
def atomic_file(
    path: "os.PathLike[str]", mode: int = 0o666, *, for_caller: bool = False
) -> Iterator[IO[bytes]]:
    """Yield a temporary file that durably replaces ``path`` when the ``with`` block succeeds.

    The file has the permissions ``mode``, minus the umask, from the moment it is created. The
    temporary file's name is random, because other users and writers may share the directory.

    Unless it is ``for_caller``, a file that root writes gets the owner of the file that it
    replaces, or else of its directory. *May block long.*
    """
    directory = os.path.dirname(path)
    temporary = os.path.join(directory, f".kavka-{os.urandom(6).hex()}.part")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with open(descriptor, "wb") as stream:
            if not for_caller:
                platform.set_owner(descriptor, temporary, replaces=path)
            yield stream
            stream.flush()
            platform.sync_data(descriptor)
        os.replace(temporary, path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
        raise
    platform.sync_directory(directory or ".")


def is_temporary(name: str) -> bool:
    """Return whether a file name is one that an interrupted :func:`atomic_file` leaves."""
    return name.startswith(".kavka-") and name.endswith(".part")


def write_file(path: "os.PathLike[str]", data: bytes, mode: int = 0o666) -> None:
    """Replace ``path`` with ``data`` through :func:`atomic_file`."""
    with atomic_file(path, mode) as file:
        file.write(data)


def make_directory(
    path: "str | os.PathLike[str]", mode: int = 0o777, *, for_caller: bool = False
) -> None:
    """Durably create a directory and its parents, if they are missing. *May block long.*

    A power loss could otherwise take the directory, even with synced files in it. Unless it is
    ``for_caller``, a directory that root creates gets the owner of its parent.
    """
    if os.path.isdir(path):
        return
    parent = os.path.dirname(os.path.abspath(path))
    for above in (parent, os.path.dirname(path) or "."):  # they differ if the path has ".."
        if not os.path.exists(above):
            make_directory(above)
    create = os.mkdir if for_caller else platform.create_directory
    try:
        create(path, mode)
    except FileExistsError:
        if not os.path.isdir(path):
            raise
    platform.sync_directory(parent)
