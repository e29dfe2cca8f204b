"""The identity of a mounted file system, used to detect a remount.

The page cache lives as long as the file system's superblock. If the superblock is the one that the
broker last wrote to, no unmount can have dropped unsynced writes. Mount ids cannot show this,
because each mount namespace has its own. However, Linux creates a sysfs directory for each
superblock, whose inode number is the same in all namespaces and changes on a remount.
"""

import os
from pathlib import Path

from kavka.runtime import paths


def mount_id(path: str) -> str:
    """Return the identity of the file system that holds ``path``, or "" if it has none."""
    try:
        device, kind, source = _mount_of(Path(path).resolve())
        if kind == "btrfs":
            entries = [*Path("/sys/fs/btrfs").glob(f"*/devices/{Path(source).resolve().name}")]
        else:
            name = Path("/sys/dev/block", device).resolve().name
            # The first is for ext4, XFS and F2FS, the second for network and FUSE file systems.
            entries = [Path("/sys/fs", kind, name), Path("/sys/class/bdi", device)]
        return next((str(entry.lstat().st_ino) for entry in entries if paths.exists(entry)), "")
    except OSError:
        return ""


def _mount_of(path: Path) -> tuple[str, str, str]:
    """Return the device number, type and source of the innermost mount above ``path``."""
    found, depth = ("", "", ""), 0
    for line in Path("/proc/self/mountinfo").read_bytes().splitlines():
        fields = [_unescaped(field) for field in line.split(b" ")]
        point = Path(fields[4])
        if path.is_relative_to(point) and len(point.parts) >= depth:
            kind = fields.index("-", 6) + 1
            found, depth = (fields[2], fields[kind], fields[kind + 1]), len(point.parts)
    if not depth:  # in a chroot
        raise FileNotFoundError(path)
    return found


def _unescaped(field: bytes) -> str:
    for character in b" \t\n\\":
        field = field.replace(b"\\%03o" % character, bytes([character]))
    return os.fsdecode(field)
