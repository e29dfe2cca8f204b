"""The frozen instances of released versions start again, and open whole."""

import pytest

from kavka.management.instances.home import Home
from tests.instances.conftest import end_all
from tests.support import cli
from tests.support.zookeeper import needs_zookeeper
from tests.upgrade import archives, checks, instance
from tests.upgrade.instance import NAME
from tests.upgrade.release import format_of


@pytest.fixture
def home(tmp_path):
    yield tmp_path
    end_all(Home(tmp_path))


def must(line: str) -> str:
    done = cli.run(*line.split())
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def require_whole(kind: str, version: str, brokers: int, home) -> None:
    archives.unpack(f"{kind}-{version}", home)
    must(f"instance unfreeze {NAME} --home {home}")
    owner = instance.owner(home)
    checks.await_replicas(owner, brokers)
    checks.require_whole(owner, format_of(version))
    checks.require_user(owner)


@pytest.mark.parametrize("version", archives.versions("instance"))
def test_an_instance_with_one_broker_opens_whole(version, home):
    require_whole("instance", version, 1, home)


@pytest.mark.cluster
@needs_zookeeper
@pytest.mark.parametrize("version", archives.versions("managed"))
def test_a_managed_instance_opens_whole(version, home, monkeypatch):
    require_whole("managed", version, 3, home)
    monkeypatch.setenv("KAVKA_INSTANCES", str(home))
    assert "payments" in must(f"topics list --context {NAME}")  # with the stored client files
