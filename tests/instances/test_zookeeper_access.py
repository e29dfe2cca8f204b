"""Other local users can neither read nor add the logins of an instance that has a user."""

import stat
from contextlib import suppress

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, NoNodeError
from kazoo.security import Permissions

from kavka.management.instances import operations
from kavka.management.instances.security import Login
from kavka.management.instances.states import State
from tests.instances.conftest import finish, free_ports
from tests.instances.samples import PASSWORD
from tests.support.cli import run
from tests.support.tls_broker import values
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]


def writable_by_all(zookeeper, path):
    """Yield the znodes at and below ``path`` in which a client without a login can write."""
    with suppress(NoAuthError, NoNodeError):
        acls, _ = zookeeper.get_acls(path)
        if any(each.id.scheme == "world" and each.perms != Permissions.READ for each in acls):
            yield path
        for child in zookeeper.get_children(path):
            yield from writable_by_all(zookeeper, f"{path}/{child}")


def readable_by_all(directory):
    """Yield the files below ``directory`` that other OS users can read."""
    for path in directory.iterdir():
        mode = path.stat().st_mode
        if path.is_dir() and mode & stat.S_IXOTH:
            yield from readable_by_all(path)
        elif path.is_file() and mode & stat.S_IROTH:
            yield path


@pytest.mark.parametrize("brokers", [1, 2], ids=["extended", "created as a cluster"])
def test_only_the_owner_reaches_the_users_in_zookeeper(home, tmp_path, brokers):
    volume = home.folder("safe").path  # a mount point keeps its mode
    volume.mkdir()
    volume.chmod(0o755)
    login = Login("alice", PASSWORD)
    spec = operations.InstanceSpec(name="safe", brokers=brokers, unit="MB", login=login)
    folder = operations.create(home, spec, "me", port=free_ports(2))
    finish(folder)
    if brokers == 1:
        operations.extend(folder, "me", brokers=2)
        finish(folder)
    assert folder.read().state is State.RUNNING

    stranger = KazooClient(f"127.0.0.1:{folder.read().zookeeper}")
    stranger.start(60)
    try:
        with pytest.raises(NoAuthError):
            stranger.get("/kavka/config/users/alice")
        with pytest.raises(NoAuthError):
            stranger.create("/kavka/config/users/mallory")
        assert set(writable_by_all(stranger, "/kavka")) <= {"/kavka/consumers"}
    finally:
        stranger.stop()
        stranger.close()
    digest = values(volume / "broker-1.properties")["zookeeper.digest"].partition(":")[2]
    secrets = (b"stored_key", digest.encode(), PASSWORD.encode())
    for path in readable_by_all(volume):
        assert not any(each in path.read_bytes() for each in secrets), path

    password = tmp_path / "password"
    password.write_text(PASSWORD)
    first, second = (("--config", str(volume / f"broker-{n}.properties")) for n in (1, 2))
    assert run("users", "set", "bob", *first, "--password-file", str(password)).returncode == 0
    assert run("users", "list", *second).stdout.count("SCRAM-SHA-512") == 2
