"""An unreadable path does not pass for a missing one."""

import errno
import os
import re
from pathlib import Path

import pytest

from kavka.client.copy import backup
from kavka.management.instances.home import Home
from kavka.runtime import paths

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("broker", "config", "kavka", "protocol", "replication", "storage")
TESTS = (paths.exists, paths.is_dir, paths.is_file, paths.is_symlink)


def make_unreadable(directory, monkeypatch):
    def failing(function):
        def call(path, *arguments, **options):
            if str(path).startswith(str(directory)):
                raise OSError(errno.EIO, "Input/output error")
            return function(path, *arguments, **options)

        return call

    for name in "stat", "lstat", "scandir", "listdir":
        monkeypatch.setattr(os, name, failing(getattr(os, name)))


def test_each_kind_of_path_is_recognized(tmp_path):
    def answers(name):
        return [test.__name__ for test in TESTS if test(tmp_path / name)]

    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to(".")
    (tmp_path / "loop").symlink_to("loop")
    assert answers("file") == ["exists", "is_file"]
    assert answers("link") == ["exists", "is_dir", "is_symlink"]
    assert answers("loop") == ["is_symlink"]
    assert answers("missing") == answers("file/below") == answers("\0") == []
    assert paths.matching(tmp_path, "f*") == [tmp_path / "file"]
    assert paths.matching(tmp_path / "missing", "*") == []


@pytest.mark.parametrize("test", [*TESTS, lambda path: paths.matching(path, "*")])
def test_an_error_is_no_answer(test, tmp_path, monkeypatch):
    make_unreadable(tmp_path / "unreadable", monkeypatch)
    with pytest.raises(OSError, match="Input/output error"):
        test(tmp_path / "unreadable")


def test_an_unreadable_backup_is_not_taken_for_a_new_one(tmp_path, monkeypatch):
    directory = tmp_path / "backup"
    with backup.write_backup(directory, "cluster", dry_run=False):
        pass
    make_unreadable(directory, monkeypatch)
    with (
        pytest.raises(OSError, match="Input/output error"),
        backup.write_backup(directory, "another cluster", dry_run=True),
    ):
        pass


def test_an_unreadable_instance_is_not_left_out(tmp_path, monkeypatch):
    (tmp_path / "orders").mkdir()
    make_unreadable(tmp_path / "orders", monkeypatch)
    with pytest.raises(OSError, match="Input/output error"):
        Home(tmp_path).all()


def test_the_source_does_not_use_the_tests_of_pathlib():
    call = re.compile(r"\.(exists|is_dir|is_file|is_symlink)\(\)")
    sources = [file for package in PACKAGES for file in (ROOT / package).rglob("*.py")]
    assert [file for file in sources if call.search(file.read_text())] == []
