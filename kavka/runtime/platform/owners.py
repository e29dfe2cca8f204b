# ruff: noqa: PTH102, PTH116
"""The owners of the files that root writes for another user.

Operators run commands as root on the files of a service user, who must be able to use them
afterwards. Two rules ensure that:

* What root creates in another user's directory belongs to that user.
* A file that root replaces keeps its owner.

Where anyone can write, any user could claim a name to get root's secrets. So neither rule holds in
``/tmp``, nor the second in a directory with mode 777, nor the first for a private file in a user's
``/tmp/certs``. The last exception spares a broker's data, whose log directory may well be there.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from kavka.runtime.platform.files import HAS_POSIX_FILES
from kavka.runtime.platform.system import HAS_PROC

type AnyPath = str | os.PathLike[str]

_FILE_CAPABILITIES: Final = 0b1011  # CAP_CHOWN, CAP_DAC_OVERRIDE and CAP_FOWNER


class Owner(NamedTuple):
    """The user and group of a file."""

    uid: int
    gid: int


def other_owner(path: AnyPath) -> Owner | None:
    """Return the owner of ``path`` if this process is root and the owner is another user."""
    if not _is_root():
        return None
    try:
        found = os.stat(path)
    except OSError:
        return None
    return Owner(found.st_uid, found.st_gid) if found.st_uid and _may_give_away() else None


def open_file(path: AnyPath, flags: int, mode: int = 0o666) -> int:
    """Do what ``os.open`` does, but give a new file to the directory's owner.

    This also works as the ``opener`` of ``open``.
    """
    if not flags & os.O_CREAT or not _is_in_others_directory(path):
        return os.open(path, flags, mode)
    try:
        descriptor = os.open(path, flags | os.O_EXCL, mode)
    except FileExistsError:  # it may be a link to any file, which must not change its owner
        return os.open(path, flags, mode)
    set_owner(descriptor, path)
    return descriptor


def create_for_owner(path: AnyPath) -> None:
    """Create a missing file for the directory's owner, before a library would create it."""
    if _is_in_others_directory(path):
        with suppress(OSError):  # it exists, or the library reports the error
            os.close(open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644))


def create_directory(path: AnyPath, mode: int = 0o777) -> None:
    """Do what ``os.mkdir`` does, but give the directory to its parent's owner."""
    os.mkdir(path, mode)
    if _is_in_others_directory(path):
        with suppress(OSError), _opened_directory(path) as descriptor:  # it may be gone again
            set_owner(descriptor, path)


def create_data_directory(path: AnyPath) -> None:
    """Do what :func:`create_directory` does, for a broker's data that other users must not read."""
    os.mkdir(path, _data_mode(path, 0o777))
    if _is_in_others_directory(path):
        with suppress(OSError), _opened_directory(path) as descriptor:  # it may be gone again
            set_owner(descriptor, path, is_data=True)


def create_data_file(path: AnyPath) -> None:
    """Do what :func:`create_for_owner` does, for a broker's data that other users must not read."""
    with suppress(OSError):  # it exists, or the library reports the error
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _data_mode(path, 0o666))
        set_owner(descriptor, path, is_data=True)
        os.close(descriptor)


def _data_mode(path: AnyPath, mode: int) -> int:
    """Limit ``mode`` to the owner, and to a group that shares the parent directory.

    The setgid bit shows such a group. Kubernetes sets it on a volume for ``fsGroup``.
    """
    is_shared = os.stat(_parent(path)).st_mode & stat.S_ISGID
    return mode & (stat.S_IRWXU | stat.S_IRWXG if is_shared else stat.S_IRWXU)


def set_owner(
    descriptor: int, path: AnyPath, replaces: "AnyPath | None" = None, *, is_data: bool = False
) -> None:
    """Give the file that root has just created at ``path`` to the user who needs it, if any.

    ``replaces`` is the file in the same directory whose place it will take.
    """
    if not _is_root() or not _may_give_away():
        return
    # A user can swap a directory for a link at any time. So hold the directory open, and check
    # that the new file is in it. Errors come from that, or from a volume without owners.
    with suppress(OSError), _opened_directory(_parent(path)) as parent:
        new, directory = os.fstat(descriptor), os.fstat(parent)
        is_inside = os.path.samestat(new, os.lstat(_name(path), dir_fd=parent))
        if not is_inside or directory.st_mode & stat.S_ISVTX:
            return
        old = None
        if replaces is not None and not directory.st_mode & stat.S_IWOTH:
            with suppress(OSError):  # there is no such file
                old = os.stat(_name(replaces), dir_fd=parent)
        is_secret = not new.st_mode & stat.S_IROTH and not is_data
        if old is not None:
            _copy_owner(old, descriptor)
        elif directory.st_uid != 0 and not (is_secret and _is_claimed(_parent(path))):
            os.fchown(descriptor, directory.st_uid, directory.st_gid)


def groups_of(owner: Owner) -> list[int]:
    """Return the groups that a login of this user has, the primary one first."""
    import pwd

    try:
        user = pwd.getpwuid(owner.uid)
    except KeyError:  # as in many containers
        return [owner.gid]
    return [user.pw_gid, *os.getgrouplist(user.pw_name, user.pw_gid)]


def become(owner: Owner) -> None:
    """Give up root's privileges for good, and continue as ``owner``. Raises OSError."""
    groups = groups_of(owner)
    os.setgroups(groups)
    os.setgid(groups[0])
    os.setuid(owner.uid)
    for name in ("HOME", "LOGNAME", "USER"):  # without them, programs ask the user database
        os.environ.pop(name, None)
    if not os.access(".", os.R_OK | os.X_OK):
        os.chdir("/")


def _is_in_others_directory(path: AnyPath) -> bool:
    return _is_root() and other_owner(_parent(path)) is not None


def _copy_owner(old: os.stat_result, descriptor: int) -> None:
    os.fchown(descriptor, old.st_uid, old.st_gid)
    readers = old.st_mode & (stat.S_IRGRP | stat.S_IROTH)
    is_shared_by_group = old.st_uid == 0 and old.st_gid != 0 and readers == stat.S_IRGRP
    if is_shared_by_group:  # as in root:kavka with mode 640
        os.fchmod(descriptor, stat.S_IMODE(os.fstat(descriptor).st_mode) | stat.S_IRGRP)


def _is_claimed(directory: str) -> bool:
    """Return whether a path leads through a user's entry of a directory that anyone can write."""
    given = Path(directory).absolute()
    for path in (given, given.resolve()):
        for entry in (path, *path.parents):
            if entry.parent.stat().st_mode & stat.S_IWOTH and entry.lstat().st_uid != 0:
                return True
    return False


@contextmanager
def _opened_directory(path: AnyPath) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _parent(path: AnyPath) -> str:
    # pathlib would measurably slow the first write to each partition, which creates its files.
    return os.path.dirname(os.fspath(path).rstrip(os.sep)) or os.curdir


def _name(path: AnyPath) -> str:
    return Path(path).name


def _is_root() -> bool:
    return HAS_POSIX_FILES and os.geteuid() == 0


def _may_give_away() -> bool:
    """Return whether root can still use a file that it gives away. In a container, it may not."""
    if HAS_PROC:
        with suppress(OSError), open("/proc/self/status", "rb") as status:
            for line in status:
                if line.startswith(b"CapEff:"):
                    return int(line.split()[1], 16) & _FILE_CAPABILITIES == _FILE_CAPABILITIES
    return True
