"""Small file systems that a test mounts for itself. Needs root; skips the test otherwise."""

import errno
import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.prerequisites import require_programs

MEGABYTES = {"tmpfs": 64, "ext4": 64, "btrfs": 256, "xfs": 320}
"""The size of each kind. Btrfs and XFS cannot be made much smaller."""
_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2


def _run_or_skip(*command: str | Path) -> None:
    require_programs(str(command[0]))
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        pytest.skip(f"cannot mount a volume here: {done.stderr.strip()}")


@contextmanager
def mounted(kind: str, parent: Path, megabytes: int | None = None) -> Iterator[Path]:
    """Mount a new file system of a kind in :data:`MEGABYTES` below ``parent``."""
    path, image = parent / kind, parent / f"{kind}.img"
    size = megabytes or MEGABYTES[kind]
    path.mkdir()
    try:
        if kind == "tmpfs":
            _run_or_skip("mount", "-t", kind, "-o", f"size={size}m", kind, path)
        else:
            with image.open("wb") as file:
                file.truncate(size << 20)
            # Without this, a broker running as root could use the reserved blocks of a full disk.
            options = ("-m", "0", "-b", "4096") if kind == "ext4" else ()
            _run_or_skip(f"mkfs.{kind}", "-q", *options, image)
            _run_or_skip("mount", "-t", kind, "-o", "loop", image, path)
        try:
            yield path
        finally:
            subprocess.run(["umount", "--lazy", path], check=True)
    finally:
        image.unlink(missing_ok=True)


@contextmanager
def thin(kind: str, parent: Path) -> Iterator[Path]:
    """Mount a new file system like :func:`mounted`, on a thinly provisioned disk."""
    size = MEGABYTES[kind]
    with mounted("tmpfs", parent, size + 1) as pool, mounted(kind, pool) as path:
        yield path


@contextmanager
def pool_exhausted(path: Path) -> Iterator[None]:
    """Make a volume of :func:`thin` accept writes to its free blocks, and then fail them."""
    image, tenant = path.with_suffix(".img"), path.with_name("tenant")
    subprocess.run(["sync", "--file-system", path], check=True)
    with image.open("r+b") as file:  # so that the journal and the inodes have their space
        os.posix_fallocate(file.fileno(), 0, image.stat().st_size)
    subprocess.run(["fstrim", path], check=True)
    with (path / ".barrier").open("wb") as file:  # XFS does not wait for its discards
        os.fsync(file.fileno())
    fill(tenant)
    try:
        yield
    finally:
        tenant.unlink()


def drop_cache(path: Path) -> None:
    """Unmount a volume of :func:`thin` in an orderly way, and mount it again."""
    subprocess.run(["umount", path], check=True)
    subprocess.run(["mount", "-o", "loop", path.with_suffix(".img"), path], check=True)


def fill(path: Path) -> None:
    """Append to the file ``path`` until its volume has no block left."""
    with path.open("ab", buffering=0) as file:
        for size in (1 << 20, 4096, 4096):  # a sync can release space, so try again after it
            try:
                while file.write(bytes(size)):
                    pass
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            os.fsync(file.fileno())


def shut_down(path: Path, *, flush: bool = True) -> None:
    """Make every write to a mounted ext4 or XFS volume fail, as after a disk error.

    Without ``flush``, the volume also loses what it has not written yet.
    """
    assert path.is_mount() and path.with_suffix(".img").exists(), "only a volume of this test"
    descriptor = os.open(path, os.O_RDONLY)
    try:
        fcntl.ioctl(descriptor, _IOC_SHUTDOWN, struct.pack("I", 0 if flush else _NO_LOG_FLUSH))
    finally:
        os.close(descriptor)


def remount(path: Path) -> None:
    """Unmount a volume of :func:`mounted` that no process uses, and mount it again."""
    subprocess.run(["umount", path], check=True)
    # Another test's mount namespace may keep the failed file system alive, and mounting the same
    # file would attach that one.
    image = path.with_suffix(".img")
    shutil.copyfile(image, path.with_suffix(".copy")).replace(image)
    subprocess.run(["mount", "-o", "loop", image, path], check=True)
