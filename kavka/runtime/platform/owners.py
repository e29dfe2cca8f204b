# ruff: noqa: PTH102, PTH116
"""The owners of the files that root writes for another user.

Operators run commands as root on the files of a service user, who must be able to use them
afterwards. Two rules ensure that:

* What root creates in another user's directory belongs to that user.
* A file that root replaces keeps its owner.

Neither holds in a shared directory such as ``/tmp``, where any user could claim a name.
"""

import os
import stat
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

from kavka.runtime.platform.files import HAS_POSIX_FILES
from kavka.runtime.platform.system import HAS_PROC

AnyPath: TypeAlias = "str | os.PathLike[str]"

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
    owner = _heir(path) if flags & os.O_CREAT else None
    if owner is None:
        return os.open(path, flags, mode)
    try:
        descriptor = os.open(path, flags | os.O_EXCL, mode)
    except FileExistsError:  # it may be a link to any file, which must not change its owner
        return os.open(path, flags, mode)
    with suppress(OSError):  # a volume without owners
        os.fchown(descriptor, *owner)
    return descriptor


def create_for_owner(path: AnyPath) -> None:
    """Create a missing file for the directory's owner, before a library would create it."""
    if _heir(path) is not None:
        with suppress(OSError):  # it exists, or the library reports the error
            os.close(open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644))


def create_directory(path: AnyPath, mode: int = 0o777) -> None:
    """Do what ``os.mkdir`` does, but give the directory to its parent's owner."""
    os.mkdir(path, mode)
    if (owner := _heir(path)) is not None:
        with suppress(OSError):  # a volume without owners
            os.lchown(path, *owner)


def keep_owner(descriptor: int, replaced: AnyPath) -> None:
    """Give a new file the owner and group of the file that it is about to replace, if any."""
    if not _is_root() or _is_shared(_parent(replaced)):
        return
    with suppress(OSError):  # there is no such file, or the volume has no owners
        old = os.stat(replaced)
        if not _may_give_away():
            return
        os.fchown(descriptor, old.st_uid, old.st_gid)
        readers = old.st_mode & (stat.S_IRGRP | stat.S_IROTH)
        is_shared_by_group = old.st_uid == 0 and old.st_gid != 0 and readers == stat.S_IRGRP
        if is_shared_by_group:  # as in root:kavka with mode 640
            os.fchmod(descriptor, stat.S_IMODE(os.fstat(descriptor).st_mode) | stat.S_IRGRP)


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


def _heir(path: AnyPath) -> Owner | None:
    """Return the owner that a new entry at ``path`` must get, or None to leave it as it is."""
    if not _is_root():
        return None
    parent = _parent(path)
    owner = other_owner(parent)
    return None if owner is None or _is_shared(parent) else owner


def _parent(path: AnyPath) -> str:
    return os.path.dirname(os.path.normpath(path)) or "."


def _is_shared(directory: str) -> bool:
    try:
        return bool(os.stat(directory).st_mode & stat.S_ISVTX)
    except OSError:
        return True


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
