"""An unreadable path does not pass for a missing one."""

import builtins
import errno
import os
import re
from contextlib import suppress
from pathlib import Path

import pytest

from kavka.client.copy import backup
from kavka.client.copy.lineage import Lineage
from kavka.management.instances import zookeeper
from kavka.management.instances.home import Home
from kavka.runtime import paths
from kavka.runtime.failed_sync import note_failed_sync, redo_failed_sync
from kavka.storage.external_files import sync_external, sync_key_file
from kavka.storage.fs import FileSystem
from tests.support.cli import run
from tests.support.unreadable import make_unreadable

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("broker", "config", "kavka", "protocol", "replication", "storage")
TESTS = (paths.exists, paths.is_dir, paths.is_file, paths.is_symlink)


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
    assert paths.lexists(tmp_path / "loop")
    assert not paths.lexists(tmp_path / "missing")
    assert paths.matching(tmp_path, "f*") == [tmp_path / "file"]
    assert paths.matching(tmp_path / "missing", "*") == []


@pytest.mark.parametrize("test", [*TESTS, paths.lexists, lambda path: paths.matching(path, "*")])
def test_an_error_is_no_answer(test, tmp_path, monkeypatch):
    make_unreadable(tmp_path / "unreadable", monkeypatch)
    with pytest.raises(OSError, match="Input/output error"):
        test(tmp_path / "unreadable")


def test_an_unreadable_backup_is_not_taken_for_a_new_one(tmp_path, monkeypatch):
    directory = tmp_path / "backup"
    with backup.write_backup(directory, Lineage("cluster"), dry_run=False):
        pass
    make_unreadable(directory, monkeypatch)
    with (
        pytest.raises(OSError, match="Input/output error"),
        backup.write_backup(directory, Lineage("another cluster"), dry_run=True),
    ):
        pass


def test_an_unreadable_instance_is_not_left_out(tmp_path, monkeypatch):
    (tmp_path / "orders").mkdir()
    make_unreadable(tmp_path / "orders", monkeypatch)
    with pytest.raises(OSError, match="Input/output error"):
        Home(tmp_path).all()


def test_a_removal_does_not_follow_a_link_after_a_passing_error(tmp_path, monkeypatch):
    def fail_once(path, **options):
        monkeypatch.undo()
        raise OSError(errno.EIO, "Input/output error")

    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/notes").touch()
    (tmp_path / "link").symlink_to("mine")
    for name in "stat", "lstat":
        monkeypatch.setattr(os, name, fail_once)
    with suppress(OSError):
        FileSystem().remove_tree(str(tmp_path / "link"))
    assert (tmp_path / "mine/notes").exists()


def test_an_unreadable_note_does_not_pass_for_a_good_sync(tmp_path, monkeypatch):
    path = str(tmp_path / "file")
    note_failed_sync(path)
    make_unreadable(f"{path}.", monkeypatch)
    with pytest.raises(OSError, match="Input/output error"):
        redo_failed_sync(path)


def test_an_unreadable_key_file_does_not_pass_for_a_synced_one(tmp_path, monkeypatch):
    keys = tmp_path / "keys"
    keys.touch()
    make_unreadable(keys, monkeypatch)
    assert not sync_external(FileSystem(), str(keys))
    assert not sync_key_file(FileSystem(), str(keys), [], has_new_key=True)


def test_an_unreadable_authority_is_not_replaced(tmp_path, monkeypatch):
    (tmp_path / "ca-key").write_text("mine")
    make_unreadable(tmp_path / "ca-key", monkeypatch)
    result = run("certs", "generate", "--dir", str(tmp_path))
    assert (tmp_path / "ca-key").read_text() == "mine"
    assert result.returncode == 1
    assert "Input/output error" in result.stderr


@pytest.mark.parametrize("name", ["ca.crt", "clients/java-9093.properties"])
def test_an_unreadable_file_with_the_users_edits_is_not_replaced(tmp_path, monkeypatch, name):
    def failing(function):
        def call(path, *arguments, **options):
            if path == tmp_path / name:
                raise OSError(errno.EIO, "Input/output error")  # a failed read names no file
            return function(path, *arguments, **options)

        return call

    generate = "certs", "generate", "--dir", str(tmp_path)
    assert run(*generate).returncode == 0
    before = (tmp_path / name).stat().st_ino
    monkeypatch.setattr(builtins, "open", failing(open))
    monkeypatch.setattr(Path, "read_bytes", failing(Path.read_bytes))
    result = run(*generate, "--keep-ca", "--overwrite", "--user", "alice")
    assert (tmp_path / name).stat().st_ino == before
    assert f"Cannot read {tmp_path / name}: Input/output error" in result.stderr


def test_unreadable_data_of_a_zookeeper_does_not_pass_for_none(tmp_path, monkeypatch):
    (tmp_path / "data/version-2").mkdir(parents=True)
    make_unreadable(tmp_path / "data", monkeypatch)
    with pytest.raises(OSError, match="Input/output error"):
        zookeeper.foreign_file(tmp_path)


def test_the_source_does_not_use_the_tests_of_pathlib():
    call = re.compile(r"\.(exists|is_dir|is_file|is_symlink)\(\)")
    sources = [file for package in PACKAGES for file in (ROOT / package).rglob("*.py")]
    assert [file for file in sources if call.search(file.read_text())] == []
