"""The deletion of an instance's files, beside the user's and its supervisor's."""

import errno
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from kavka.management.instances import operations, own_files, supervisor_status
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import JOURNAL, Home
from kavka.management.instances.security import java_client_file
from kavka.management.instances.states import Operation, State
from kavka.runtime import platform
from kavka.runtime.atomic_file import atomic_file
from kavka.storage import names
from kavka.storage.directories.handover import MOVED
from kavka.storage.fs import TEMPORARY_SUFFIX
from kavka.storage.log import notes, truncated_files
from kavka.storage.log import own_files as partition_files
from kavka.storage.log.truncated_files import Tail
from tests.instances.conftest import end_all, free_ports
from tests.instances.samples import PASSWORD, instance
from tests.support import cli
from tests.support.broker_process import wait_for
from tests.upgrade import archives

SEGMENT = "00000000000000000000.log"
SAMPLES = sorted(
    each.name.removesuffix(".tar.gz")
    for kind in ("instance", "managed")
    for each in Path(archives.__file__).parent.glob(f"{kind}-*.tar.gz")
)
USERS_FILES = [
    "backup/payments-0/" + SEGMENT,
    "broker-1.properties.bak",
    "broker-1/.kavka_rules.bak",
    "broker-1/backup-1/notes.txt",
    "broker-1/metadata.db.bak",
    "broker-1/payments-0/notes.txt",
    "broker-9/meta.properties",
    "certs/clients/billing.properties",
    "certs/company.key",
    "company.key",
    "zookeeper/data/notes.txt",
]


def put(directory, *names):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("mine")


def files_in(directory):
    return sorted(str(e.relative_to(directory)) for e in directory.rglob("*") if not e.is_dir())


def delete(folder):
    return cli.run("instance", "delete", "orders", "--confirm=orders", f"--home={folder.home.path}")


@pytest.fixture
def folder(tmp_path):
    found = Home(tmp_path / "home").folder("orders")
    found.write(instance(State.FROZEN))
    return found


def erase(folder):
    own_files.erase_instance(folder.path, folder.read())


def test_a_write_of_the_supervisor_outlasts_the_deletion_of_the_data(folder):
    (folder.path / "broker-1").mkdir()
    with atomic_file(folder.path / "supervisor.problems") as file:
        file.write(b"{}")
        erase(folder)
    assert {each.name for each in folder.path.iterdir()} == {"instance.json", "supervisor.problems"}


def test_an_interrupted_write_does_not_keep_the_directory(folder):
    put(folder.path, ".kavka-0123456789ab.part", "broker-1/.kavka-0123456789ab.part")
    erase(folder)
    folder.delete_record()
    assert not folder.path.exists()


def test_a_directory_with_a_temporary_files_name_is_the_users(folder):
    put(folder.path, ".kavka-0123456789ab.part/notes.txt")
    erase(folder)
    folder.delete_record()
    assert files_in(folder.path) == [".kavka-0123456789ab.part/notes.txt"]


def test_certificates_beside_an_instance_without_a_user_are_the_users(folder):
    put(folder.path, "certs/ca-key")
    erase(folder)
    assert files_in(folder.path) == ["certs/ca-key", "instance.json"]


def test_a_partitions_files_are_those_that_a_broker_knows(folder):
    stages = ("", names.DELETED_SUFFIX, names.CLEANED_SUFFIX, names.SWAP_SUFFIX, TEMPORARY_SUFFIX)
    tail = Tail(1, False, 0, 5, 0).name
    put(
        folder.path / "broker-1/a-0",
        *(names.segment_file(7, kind + e) for kind in names._SEGMENT_SUFFIXES for e in stages),
        *(name + e for name in partition_files._FIXED_NAMES for e in ("", TEMPORARY_SUFFIX)),
        *(notes.note_name(kind, 7) for kind in (notes.FIRST_SEGMENT, notes.UNCLEANED_FROM)),
        MOVED,
        f"{tail}/{SEGMENT}{truncated_files._DAMAGED}",
        f"{tail}{truncated_files._PARTIAL}/{SEGMENT}",
    )
    erase(folder)
    assert not (folder.path / "broker-1").exists()


def test_a_users_copies_of_a_partitions_files_are_kept(folder):
    copies = [
        ".kavka_moved.bak",
        f"{SEGMENT}.bak",
        f"{SEGMENT}.old/{SEGMENT}",
        "00000000000000000000.txt",
        "first-segment-0.txt",
        "leader-epoch-checkpoint~",
        "partition.metadata.orig",
        f"truncated-1-committed-0-5.copy/{SEGMENT}",
        "truncated-1-committed-0-5.tar",
        f"truncated-1-committed-0-5/{SEGMENT}.bak",
    ]
    put(folder.path / "broker-1/a-0", SEGMENT, *copies)
    erase(folder)
    assert files_in(folder.path / "broker-1/a-0") == copies


@pytest.mark.parametrize("error", [errno.ENOENT, errno.EACCES])
def test_the_check_passes_a_vanished_directory_and_names_an_unreadable_one(
    error, folder, monkeypatch
):
    put(folder.path, f"broker-1/a-0/{SEGMENT}")
    partition, scandir = folder.path / "broker-1/a-0", os.scandir

    def failing(path):
        if str(path) == str(partition):
            raise OSError(error, os.strerror(error), str(path))
        return scandir(path)

    monkeypatch.setattr(os, "scandir", failing)
    refusal = pytest.raises(InstanceError, match=f"Nothing was deleted.*denied: '{partition}'")
    with refusal if error == errno.EACCES else nullcontext():
        own_files.require_erasable(folder.path, folder.read())


def test_a_brokers_rarer_files_are_erased(folder):
    put(
        folder.path / "broker-2",
        f".brokers/1002/a-0/{SEGMENT}",
        f"a-0.{'0' * 32}-stray/{SEGMENT}",
        f"a-0/truncated-1-committed-0-5/{SEGMENT}",
        "audit.log.1",
        "export-0123456789ab.csv",
        "metadata.db-wal.sync-failed",
        "metadata.db.moved",
        "tls-0123456789abcdef.keystore.pem",
    )
    put(folder.path, "broker-1/meta.properties")
    own_files.erase_broker(folder.path, folder.read().nodes[1])
    assert files_in(folder.path) == ["broker-1/meta.properties", "instance.json"]


@pytest.mark.parametrize("sample", SAMPLES)
def test_a_released_instance_loses_all_its_files_and_none_of_the_users(sample, tmp_path):
    archives.unpack(sample, tmp_path)
    folder = Home(tmp_path).folder("orders")
    put(folder.path, *USERS_FILES)
    erase(folder)
    folder.delete_record()
    assert files_in(folder.path) == USERS_FILES


def test_delete_leaves_only_the_users_file_of_a_used_instance_and_names_it(tmp_path, monkeypatch):
    home = Home(tmp_path / "home")
    folder = home.folder("orders")
    monkeypatch.setenv("KAVKA_INSTANCES", str(home.path))
    (tmp_path / "password").write_text(PASSWORD)

    def must(line):
        done = cli.run(*line.split())
        assert done.returncode == 0, done.stderr

    try:
        login = f"--user admin --password-file {tmp_path / 'password'}"
        must(f"instance create orders --brokers 1 --port {free_ports()} {login}")
        client = java_client_file(folder.path, folder.read())
        client.write_text(client.read_text().replace("*" * 10, PASSWORD))
        must("topics create payments --context orders")
        monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(client))  # it names the console
        must(f"export --topic payments --output {folder.path / 'payments.jsonl'}")
        done = delete(folder)
        assert done.returncode == 0
        assert done.stderr == f"Kept {folder.path / 'payments.jsonl'}, which Kavka did not create\n"
        assert [each.name for each in folder.path.iterdir()] == ["payments.jsonl"]
        (folder.path / "payments.jsonl").unlink()
        folder.path.rmdir()
    finally:
        end_all(home)


@pytest.mark.parametrize("link", ["broker-1", "broker-1/a-0", "zookeeper/data/version-2"])
def test_delete_refuses_to_leave_data_behind_a_link(link, folder, tmp_path):
    put(tmp_path / "disk", "meta.properties", SEGMENT, "log.1")
    (folder.path / link).parent.mkdir(parents=True, exist_ok=True)
    (folder.path / link).symlink_to(tmp_path / "disk")
    done = delete(folder)
    assert done.returncode == 1
    assert f"would remain in {tmp_path / 'disk'}." in done.stderr
    assert "Kept" not in done.stderr
    assert folder.read() == instance(State.FROZEN)


def test_links_are_kept_and_not_followed(folder, tmp_path):
    put(tmp_path / "disk", "meta.properties")
    put(tmp_path / "other", "notes.txt")
    links = {"broker-1.log": "disk/meta.properties", "broker-2": "other", "data": "disk"}
    for name, target in links.items():
        (folder.path / name).symlink_to(tmp_path / target)
    own_files.require_erasable(folder.path, folder.read())
    (folder.path / "broker-3").symlink_to(tmp_path / "disk")
    erase(folder)
    kept = own_files.users_files(folder.path, folder.read())
    assert [each.name for each in kept] == sorted([*links, "broker-3"])
    assert files_in(tmp_path / "disk") == ["meta.properties"]


def test_a_deletion_is_refused_while_another_log_directory_has_data(folder, tmp_path):
    put(folder.path, "broker-1/meta.properties")
    directories = f"{folder.path / 'broker-1'}, {tmp_path / 'disk'}"
    (folder.path / "broker-1.properties").write_text(f"log.dirs={directories}\n")
    operations.submit(folder, Operation.DELETE, "me", dry_run=True)
    put(tmp_path / "disk", "meta.properties")
    with pytest.raises(InstanceError, match=f"would remain in {tmp_path / 'disk'}[.]"):
        operations.submit(folder, Operation.DELETE, "me", dry_run=True)


@pytest.mark.parametrize("has_erased_the_data", [False, True])
def test_a_repeated_delete_resumes_an_interrupted_one(has_erased_the_data, folder):
    deleting = operations.submit(folder, Operation.DELETE, "me", notify=lambda folder: None)
    if has_erased_the_data:
        folder.write(replace(deleting, work=None))
    else:
        put(folder.path, f"broker-1/a-0/{SEGMENT}")
    done = delete(folder)
    assert (done.returncode, done.stderr) == (0, "")
    assert files_in(folder.home.path) == [".lock", JOURNAL]


def test_a_deletion_is_done_only_when_the_supervisor_has_removed_the_directory(folder, monkeypatch):
    deleting = operations.submit(folder, Operation.DELETE, "me", notify=lambda folder: None)
    with ThreadPoolExecutor() as threads, folder.home.locked():
        (folder.path / "instance.json").unlink()
        monkeypatch.setattr(platform, "lock_file", lock := Mock(wraps=platform.lock_file))
        following = threads.submit(list, supervisor_status.progress(folder, deleting))
        wait_for("a wait for the lock", lambda: lock.called or following.done())
        assert not following.done()
    assert following.result() == []


ERASING_SUPERVISOR = """
import fcntl, os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, signals := {signal.SIGHUP, signal.SIGUSR1})
with open("supervisor.pid", "w") as file:
    fcntl.flock(file, fcntl.LOCK_EX)
    print(os.getpid(), file=file, flush=True)
    print(flush=True)
    if signal.sigwait(signals) == signal.SIGHUP:
        os.unlink("company.key")
"""


def test_a_supervisor_that_would_erase_everything_gets_no_deletion(folder):
    """That of 1.0.0 does, and keeps running after an upgrade of the package."""
    put(folder.path, "company.key")
    command = [sys.executable, "-c", ERASING_SUPERVISOR]
    with subprocess.Popen(command, cwd=folder.path, stdout=subprocess.PIPE) as earlier:
        earlier.stdout.readline()
        try:
            assert delete(folder).returncode == 0
        finally:
            earlier.kill()
    assert files_in(folder.path) == ["company.key"]
