"""The samples as archives in this directory, named ``KIND-VERSION.tar.gz``."""

import os
import socket
import sys
import tarfile
from pathlib import Path

import pytest

HERE = Path(__file__).parent
_TEXT_FILES = {".cfg", ".json", ".properties", ".service", ".xml"}


def archive(name: str) -> Path:
    return HERE / f"{name}.tar.gz"


def recorded_in(name: str) -> Path:
    """Return where a sample is recorded, so that its paths say nothing about the machine."""
    return Path("/tmp/kavka-samples", name)


def all_versions(kind: str) -> list[str]:
    """Return the versions that have a sample of a kind, oldest first."""
    names = (each.name.removesuffix(".tar.gz") for each in HERE.glob(f"{kind}-*.tar.gz"))
    found = (name.removeprefix(f"{kind}-") for name in names)
    return sorted(found, key=lambda version: [*map(int, version.split("."))])


def versions(kind: str) -> list:
    """Return a test parameter for each version of a kind. All but the newest two are long."""
    found = all_versions(kind)
    return [*(pytest.param(each, marks=pytest.mark.long) for each in found[:-2]), *found[-2:]]


def unpack(name: str, directory: Path) -> None:
    """Unpack a sample, and point the paths in its settings at ``directory``."""
    with tarfile.open(archive(name)) as tar:
        tar.extractall(directory)
    for path in directory.rglob("*"):
        if path.suffix in _TEXT_FILES or path.name == ".kavka_directories":
            path.write_bytes(relocated(path.read_bytes(), name, directory))


def relocated(content: bytes, name: str, directory: Path) -> bytes:
    return content.replace(bytes(recorded_in(name)), bytes(directory))


def pack(name: str) -> None:
    """Archive what has been recorded, without logs and without facts about this machine."""
    for path in sorted(each for each in recorded_in(name).rglob("*") if each.is_file()):
        if _is_of_a_process(path):
            path.unlink()
        elif path.name == ".kavka_boot":  # or a sample would be opened differently after a reboot
            path.write_text("00000000-0000-0000-0000-000000000000")
        else:
            _require_anonymous(path)
    with tarfile.open(archive(name), "w:gz") as tar:
        for entry in sorted(recorded_in(name).iterdir()):
            tar.add(entry, entry.name, filter=_without_owner)


def _is_of_a_process(path: Path) -> bool:
    is_segment = path.name[0].isdigit()
    is_log = path.suffix == ".log" and not is_segment
    return is_log or path.suffix in (".out", ".pid")


def _require_anonymous(path: Path) -> None:
    content = path.read_bytes()
    private = [str(HERE.parents[1]), sys.prefix, f"{Path.home()}/", os.environ.get("JAVA_HOME")]
    if socket.gethostname() != "localhost":
        private.append(socket.gethostname())
    for text in filter(None, private):
        assert text.encode() not in content, f"{path} names {text}"


def _without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    return entry.replace(uid=0, gid=0, uname="", gname="", deep=False)
