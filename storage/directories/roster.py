"""The roster: each log directory's list of the directories that were in use together with it.

The mount point of an unmounted disk looks like a new disk, and only the other directories can tell
the two apart. A standalone broker that used it would begin its logs again, and the disk would hide
their records when it returns. In a cluster, the other replicas restore an empty directory.

An operator *accepts* a new disk by giving its directory a ``meta.properties``. An interrupted start
leaves that file in any new directory, but also a roster that lists it. So an accepted directory
leaves itself out of its own roster, until a start has finished there.

Everything here *blocks* briefly.
"""

import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kavka.config.volumes import STORE_FILE
from kavka.runtime.loggers import get_logger
from kavka.storage.directories.log_directory import is_unused
from kavka.storage.directories.meta import META_PROPERTIES, LogDirectoryError
from kavka.storage.fs import FileSystem

log = get_logger("kavka.storage.directories.log_directories")

ROSTER: Final = ".kavka_directories"
_SEPARATOR: Final = b"\0"  # the only byte that no path has


class _Roster(NamedTuple):
    """One directory's list, with the paths of the start that wrote it."""

    own: str
    store: str  # the directory with a standalone broker's metadata, or ""
    used: tuple[str, ...]


def missing_directories(fs: FileSystem, log_dirs: Sequence[str]) -> dict[str, str]:
    """Return the log directories that were in use and are empty now, each with its message.

    Raises LogDirectoryError if a standalone broker's metadata may be in one of them.
    """
    paths = [os.path.abspath(each) for each in log_dirs]
    rosters = _rosters(fs, paths)
    used = _listed(rosters, paths)
    # A directory that has moved still answers for its former path, which a new one may have now.
    present = {each.own for each in rosters.values()}
    empty = [path for path in paths if path in used and _is_empty(fs, path)]
    present |= used.difference(rosters, empty)
    absent = used - present
    if not (absent and empty):
        return {}
    witness = os.path.join(next(iter(rosters)), META_PROPERTIES)
    advice = f"Mount its disk. If the disk was replaced, copy {witness} into this directory"
    stores = absent.intersection(each.store for each in rosters.values())
    if stores or not _store_directory(fs, paths):
        path = next((each for each in empty if each in stores), empty[0])
        raise LogDirectoryError(
            f"the broker's {STORE_FILE} is missing, and the log directory {path} was in use, but "
            f"is empty now. {advice}, and run kavka cluster recover --standalone"
        )
    return dict.fromkeys(empty, f"it was in use, but is empty now. {advice}")


def accepted_directories(fs: FileSystem, log_dirs: Sequence[str]) -> set[str]:
    """Return the log directories that were in use, and whose new disks no start has used yet."""
    paths = [os.path.abspath(each) for each in log_dirs]
    rosters = _rosters(fs, paths)
    unused = {path for path in paths if _is_unused(fs, path)}
    witnesses = {path: each for path, each in rosters.items() if path not in unused}
    added = {path for path, each in rosters.items() if each.own in each.used}
    return (_listed(witnesses, paths) & unused) - added


def may_lack_disk(fs: FileSystem, log_dirs: Sequence[str]) -> bool:
    """Return whether a claimed directory may be a bare mount point, and no disk was accepted."""
    has_unused = any(_is_unused(fs, os.path.abspath(each)) for each in log_dirs)
    return has_unused and not accepted_directories(fs, log_dirs)


def write_rosters(fs: FileSystem, paths: Sequence[str], online: Collection[str]) -> None:
    """Update the rosters of the ``online`` directories. A failure is only logged.

    All of them must have ``meta.properties``, or a crash could leave a listed one empty.
    """
    rosters = _rosters(fs, paths)
    listed = _listed(rosters, paths)
    used = sorted(path for path in paths if path in listed or _has(fs, path, META_PROPERTIES))
    store = _store_directory(fs, paths)
    accepted = accepted_directories(fs, paths)
    # Unused ones first, or a crash could leave an added directory that looks accepted.
    for path in sorted(online, key=lambda each: not _is_unused(fs, each)):
        names = [each for each in used if each != path] if path in accepted else used
        roster = _Roster(path, store, tuple(names))
        is_needless = len(used) == 1 and path not in rosters
        if is_needless or roster == rosters.get(path):
            continue
        data = _SEPARATOR.join(map(os.fsencode, (path, store, *names)))
        try:
            fs.atomic_write(os.path.join(path, ROSTER), data)
        except OSError as error:
            log.warning("Failed to write the list of log directories: %s path=%s", error, path)


def _rosters(fs: FileSystem, paths: Sequence[str]) -> dict[str, _Roster]:
    """Return the readable rosters. Emptying a directory with ``rm *`` leaves one that is void."""
    found = {}
    for path in paths:
        with suppress(OSError, ValueError):
            fields = fs.read_bytes(os.path.join(path, ROSTER)).split(_SEPARATOR)
            own, store, *used = map(os.fsdecode, fields)
            if _has(fs, path, META_PROPERTIES):
                found[path] = _Roster(own, store, tuple(used))
    return found


def _listed(rosters: dict[str, _Roster], paths: Sequence[str]) -> set[str]:
    return {path for each in rosters.values() for path in each.used if path in paths}


def _store_directory(fs: FileSystem, paths: Sequence[str]) -> str:
    return next((path for path in paths if _has(fs, path, STORE_FILE)), "")


def _has(fs: FileSystem, path: str, name: str) -> bool:
    try:
        return fs.exists(os.path.join(path, name))
    except OSError:
        return False


def _is_unused(fs: FileSystem, path: str) -> bool:
    try:
        return _has(fs, path, META_PROPERTIES) and is_unused(fs, path)
    except OSError:
        return False


def _is_empty(fs: FileSystem, path: str) -> bool:
    try:
        if not fs.exists(path):
            return True
        return not fs.exists(os.path.join(path, META_PROPERTIES)) and is_unused(fs, path)
    except OSError:  # opening the directory reports it
        return False
