"""An ext4 file system on an emulated cloud volume, which ``slow_volume.c`` holds in memory."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench.measure import until

BYTES_PER_SECOND: Final = 150_000_000  # the disk of the smallest flavour
OPERATIONS_PER_SECOND: Final = 3000
LATENCY_MICROSECONDS: Final = 1000
NEEDS: Final = "root, gcc, pkg-config, libfuse3-dev and e2fsprogs"

_QUEUE: Final = {"max_sectors_kb": 256, "nr_requests": 32, "read_ahead_kb": 128}
_PRIORITY: Final = -10  # a real disk does not wait for the cores


def is_available() -> bool:
    """Return whether this process can create a volume."""
    has_programs = all(map(shutil.which, ("gcc", "pkg-config", "losetup", "mkfs.ext4")))
    if os.geteuid() != 0 or not has_programs or not Path("/dev/fuse").exists():
        return False
    return subprocess.run(["pkg-config", "--atleast-version=3.12", "fuse3"]).returncode == 0


class SlowVolume:
    """A mounted volume."""

    def __init__(self, device: str, path: Path) -> None:
        self._device = device
        self.path = path

    def mount(self) -> None:
        _run("mount", "-o", "noatime", self._device, self.path)

    def unmount(self) -> None:
        """Unmount the volume as soon as the last child process of a killed broker has ended."""
        command = ["umount", str(self.path)]
        until(lambda: not subprocess.run(command, capture_output=True).returncode, interval=0.2)

    def sync(self) -> None:
        _run("sync", "--file-system", self.path)

    def drop_cache(self) -> None:
        """Remove the volume's files, directories and inodes from memory, as a reboot does."""
        self.unmount()
        _run("blockdev", "--flushbufs", self._device)
        self.mount()


@contextlib.contextmanager
def slow_volume(size: int) -> Iterator[SlowVolume]:
    """Create and mount an empty volume of ``size`` bytes for the duration of the block."""
    with (
        tempfile.TemporaryDirectory(prefix="kavka-bench-") as name,
        _emulated_disk(Path(name), size) as disk,
        _loop_device(disk) as device,
    ):
        zeroed = (
            "nodiscard,assume_storage_prezeroed=1"  # or the kernel would write in the background
        )
        _run("mkfs.ext4", "-q", "-m0", "-N", "131072", "-E", zeroed, device)
        volume = SlowVolume(device, Path(name) / "volume")
        volume.path.mkdir()
        volume.mount()
        try:
            yield volume
        finally:
            volume.unmount()


@contextlib.contextmanager
def _emulated_disk(directory: Path, size: int) -> Iterator[Path]:
    program, mount_point = directory / "slow_volume", directory / "fuse"
    flags = _run("pkg-config", "--cflags", "--libs", "fuse3").split()
    _run("gcc", "-std=gnu2x", "-O2", "-o", program, Path(__file__).with_suffix(".c"), *flags)
    mount_point.mkdir()
    limits = (size, BYTES_PER_SECOND, OPERATIONS_PER_SECOND, LATENCY_MICROSECONDS)
    command = ["nice", "-n", _PRIORITY, program, mount_point, *limits]
    # In a session of its own, or Ctrl-C would end the disk before its file system is unmounted.
    with subprocess.Popen([*map(str, command)], start_new_session=True) as process:
        try:
            until((mount_point / "disk").exists, interval=0.05)
            yield mount_point / "disk"
        finally:
            process.terminate()  # which unmounts it


@contextlib.contextmanager
def _loop_device(disk: Path) -> Iterator[str]:
    device = _run("losetup", "--find", "--show", "--direct-io=on", disk)
    queue = Path("/sys/block") / Path(device).name / "queue"
    with contextlib.ExitStack() as undo:
        undo.callback(_run, "losetup", "--detach", device)
        for name, value in _QUEUE.items():
            setting = queue / name
            undo.callback(setting.write_text, setting.read_text())  # it outlasts the device's use
            setting.write_text(str(value))
        yield device


def _run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True).strip()
