"""The atomic file writer, and that every file written whole goes through it."""

import os
import re
import stat
from pathlib import Path

import pytest

from kavka.cli.main import execute
from kavka.runtime.atomic_file import PRIVATE, atomic_file, write_file

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("broker", "config", "kavka", "protocol", "replication", "storage")


@pytest.fixture
def calls(monkeypatch):
    """Record syncs and renames, with the paths that they affect."""
    recorded = []

    def record(name, describe):
        original = getattr(os, name)

        def call(*arguments):
            recorded.append(describe(*arguments))
            return original(*arguments)

        monkeypatch.setattr(os, name, call)

    for name in ("fsync", "fdatasync"):
        record(name, lambda fd: ("sync", Path(f"/proc/self/fd/{fd}").readlink()))
    record("replace", lambda source, target: ("rename", Path(source), Path(target)))
    return recorded


def test_generated_certificates_survive_a_power_loss(tmp_path, calls):
    assert execute(["certs", "generate", "--dir", str(tmp_path), "--host", "localhost"]) == 0
    renamed = {call[2]: index for index, call in enumerate(calls) if call[0] == "rename"}
    assert renamed.keys() == {path for path in tmp_path.rglob("*") if path.is_file()} != set()
    for path, index in renamed.items():
        assert calls[index - 1] == ("sync", calls[index][1])
        assert calls[index + 1] == ("sync", path.parent)


def test_the_mode_is_set_before_the_first_byte(tmp_path):
    path = tmp_path / "key"
    path.write_bytes(b"old")
    path.chmod(0o644)
    with atomic_file(path, PRIVATE) as file:
        assert stat.S_IMODE(os.fstat(file.fileno()).st_mode) == 0o600
        file.write(b"new")
        file.flush()
        assert path.read_bytes() == b"old"
    assert path.read_bytes() == b"new"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_an_interrupted_write_leaves_only_the_old_file(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with pytest.raises(KeyboardInterrupt), atomic_file(path) as file:
        file.write(b"new")
        raise KeyboardInterrupt
    assert {each: each.read_bytes() for each in tmp_path.iterdir()} == {path: b"old"}


def test_concurrent_writers_do_not_mix(tmp_path):
    path = tmp_path / "file"
    with atomic_file(path) as first:
        first.write(b"first")
        write_file(path, b"the second")
    assert {each: each.read_bytes() for each in tmp_path.iterdir()} == {path: b"first"}


def test_there_is_no_other_writer():
    writes = re.compile(r"\.write_(text|bytes)\(|O_EXCL|mkstemp|os\.replace\(|os\.f(data)?sync\(")
    found = {
        str(path.relative_to(ROOT))
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if writes.search(path.read_text())
    }
    assert found == {
        "kavka/runtime/atomic_file.py",
        "storage/fs.py",  # the logs' own files
        "kavka/runtime/platform/files.py",  # the sync calls behind both
        "kavka/runtime/platform/owners.py",  # and their creation of a file
    }
