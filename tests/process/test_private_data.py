"""Other local users cannot read a broker's new data."""

import os
import stat

import pytest

from kavka.storage.directories.meta import make_log_directory
from kavka.storage.fs import FileSystem
from tests.support.broker_process import running_broker
from tests.support.cli import run


@pytest.fixture(autouse=True)
def usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def list_users(data):
    assert run("users", "list", "--set", f"log.dirs={data}").returncode == 0


def test_a_broker_creates_private_data(tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    with running_broker(first, {"log.dirs": f"{first},{second}"}):
        assert [mode(first), mode(second)] == [0o700, 0o700]
        modes = {each.name: mode(each) for each in first.glob("metadata.db*")}
        assert modes == {"metadata.db": 0o600, "metadata.db-wal": 0o600}


def test_a_command_creates_private_data_in_ordinary_parents(tmp_path):
    data = tmp_path / "parent/data"
    list_users(data)
    assert [mode(data.parent), mode(data), mode(data / "metadata.db")] == [0o755, 0o700, 0o600]


def test_a_further_broker_creates_the_first_brokers_directory_as_that_would(tmp_path):
    make_log_directory(FileSystem(), str(tmp_path / "data/.brokers/2"))
    assert mode(tmp_path / "data") == 0o700


def test_existing_data_keeps_its_modes(tmp_path):
    data = tmp_path / "data"
    data.mkdir()
    list_users(data)
    assert mode(data / "metadata.db") == 0o600
    (data / "metadata.db").chmod(0o644)
    with running_broker(data):
        assert [mode(data), mode(data / "metadata.db")] == [0o755, 0o644]


@pytest.mark.parametrize(
    ("umask", "expected"), [(0o022, [0o750, 0o640]), (0o002, [0o770, 0o660])], ids=["022", "002"]
)
def test_a_group_that_shares_the_volume_keeps_its_access(tmp_path, umask, expected):
    os.umask(umask)
    tmp_path.chmod(0o2775)  # as Kubernetes does for fsGroup
    data = tmp_path / "data"
    list_users(data)
    assert [mode(data) & 0o777, mode(data / "metadata.db")] == expected


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_gives_the_data_to_the_owner_of_a_directory_in_tmp(tmp_path):
    tmp_path.chmod(0o1777)
    home = tmp_path / "kafka"
    home.mkdir()
    os.chown(home, 65534, 65534)
    list_users(home / "data")
    assert {each.stat().st_uid for each in home.rglob("*")} == {65534}
