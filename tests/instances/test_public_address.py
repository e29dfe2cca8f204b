"""A managed instance as clients on other machines use it."""

import shutil
import ssl

import pytest
from msgspec.structs import replace

from kavka.management.instances import client_settings, managed, operations, ports
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.instance import Node
from kavka.management.instances.security import Login, java_client_file
from kavka.management.instances.states import State
from kavka.security.tls.client_trust import TRUST_FILES, add_authorities
from kavka.security.tls.generate import PUBLIC_TRUST_PASSWORD
from kavka.security.tls.stores import read_trusted
from tests.instances import samples
from tests.instances.conftest import finish
from tests.instances.samples import PASSWORD
from tests.support.broker_process import free_port
from tests.support.cli import run
from tests.support.zookeeper import needs_zookeeper

PUBLIC = "127.9.9.9"  # reaches only the ports that are open on all interfaces
NEW_PASSWORD = "Quo\"te's \\1 and $9"


def create(home, **options):
    port = free_port(*(n + step for n in (0, 80, 82, 84) for step in (0, 10, 20)), 282, 382) + 82
    login = Login("alice", PASSWORD)
    spec = operations.InstanceSpec(name="far", profile="managed", login=login, unit="MB", **options)
    folder = operations.create(home, spec, "me", port=port)
    finish(folder)
    return folder


def status_with(file):
    return run("topics", "list", "--context", str(file)).returncode


def certificate_at(folder, port):
    return ssl.get_server_certificate((PUBLIC, port), ca_certs=str(folder.path / "certs/ca.crt"))


def test_copied_files_work_after_a_renewal_and_a_new_password(home, tmp_path):
    folder = create(home, brokers=1, public_address=PUBLIC)
    instance = folder.read()
    assert ports.is_free(instance.nodes[0].clients, PUBLIC)
    public = client_settings.public_directory(folder.path)
    copied = shutil.copytree(public, tmp_path / "laptop") / "java-client.properties"
    assert str(folder.path) not in copied.read_text()
    assert "127.0.0.1" not in copied.read_text()
    assert status_with(copied) == 0

    own = java_client_file(folder.path, instance)
    assert f"console.url={instance.consoles[0]}" in own.read_text()
    own.write_text(own.read_text() + "client.id=edited\n")
    of_bob = next(own.parent.glob("kafkajs-*"))
    of_bob.write_text(of_bob.read_text().replace("alice", "bob"))
    before = {path: path.read_text() for path in own.parent.iterdir()}
    renew = ("certs", "generate", "--dir", str(folder.path / "certs"), "--overwrite", "--keep-ca")
    assert run(*renew).returncode == 0
    assert {path: path.read_text() for path in own.parent.iterdir()} == before
    assert run(*renew, "--config", str(folder.path / "broker-1.properties")).returncode == 0
    assert {path: path.read_text() for path in before} == before

    (tmp_path / "password").write_text(NEW_PASSWORD)
    options = ("--home", str(home.path), "--password-file", str(tmp_path / "password"))
    assert run("instance", "password", "far", *options).returncode == 0
    assert [status_with(each) for each in (own, public / copied.name, copied)] == [0, 0, 1]
    stale = [e for e in (*before, *public.iterdir()) if PASSWORD.encode() in e.read_bytes()]
    assert stale == [of_bob]
    assert "client.id=edited" in own.read_text()


def test_the_public_files_trust_only_the_served_cas_and_those_of_certs(home, tmp_path):
    folder = create(home, brokers=1, public_address=PUBLIC)
    certs = folder.path / "certs"
    public = client_settings.public_directory(folder.path)

    def trusted(path):
        return set(read_trusted(path.read_bytes(), PUBLIC_TRUST_PASSWORD))

    for name in ("retired", "next"):
        assert run("certs", "generate", "--dir", str(tmp_path / name)).returncode == 0
    current = trusted(certs / "ca.crt")
    upcoming = trusted(tmp_path / "next/ca.crt")
    for name in TRUST_FILES:
        add_authorities(public / name, trusted(tmp_path / "retired/ca.crt"))
        add_authorities(certs / name, upcoming)
    operations.edit(folder, operations.InstanceUpdate(public_address=PUBLIC), "me")
    finish(folder)
    assert [trusted(public / name) for name in TRUST_FILES] == [current | upcoming] * 4
    assert status_with(public / "java-client.properties") == 0


@pytest.mark.long
def test_a_forwarded_console_stays_in_the_public_file(home):
    folder = create(home, brokers=1, public_address=PUBLIC)
    file = client_settings.public_directory(folder.path) / "java-client.properties"
    line = f"console.url={folder.read().consoles[0]}\n"
    file.write_text(file.read_text() + line)
    # A file without the password, as earlier releases wrote them, keeps the instance's own host.
    own = next((folder.path / "certs/clients").glob("librdkafka-*"))
    own.write_text(own.read_text().replace(PASSWORD, "**********"))
    before = own.read_text()

    operations.edit(folder, operations.InstanceUpdate(public_address="127.9.9.8"), "me")
    finish(folder)
    assert "bootstrap.servers=127.9.9.8:" in file.read_text()
    assert line in file.read_text()
    assert run("listeners", "list", "--context", str(file)).returncode == 0
    assert own.read_text() == before


@pytest.mark.parametrize(
    ("profile", "host", "message"),
    [
        ("default", PUBLIC, "requires the managed profile"),
        ("managed", "0.0.0.0", "that clients connect to"),
        ("managed", "127.0.0.256", "Invalid address"),
    ],
)
def test_an_unusable_address_is_rejected(home, profile, host, message):
    login = Login("alice", PASSWORD)
    spec = operations.InstanceSpec(name="far", profile=profile, login=login, public_address=host)
    with pytest.raises(InstanceError, match=message):
        operations.create(home, spec, "me")


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_an_existing_instance_gets_a_public_address_and_grows(home):
    folder = create(home, brokers=2, public=True)
    first = folder.read().nodes[0].clients + 2
    context = ("--context", str(java_client_file(folder.path, folder.read())))
    addresses = ("--address", f"1={PUBLIC}:{first}", "--address", f"2={PUBLIC}:{first + 10}")
    warnings = run("listeners", "public", *addresses, *context).stderr
    assert "binds a loopback address" in warnings
    assert f"does not cover {PUBLIC}" in warnings
    assert ports.is_free(first, PUBLIC)

    operations.edit(folder, operations.InstanceUpdate(public_address=PUBLIC), "me")
    finish(folder)
    assert folder.read().public_ports == [first, first + 10]
    assert run("listeners", "public", *addresses, *context).stderr == ""
    operations.extend(folder, "me", brokers=3)
    finish(folder)
    assert len({certificate_at(folder, first + step) for step in (0, 10, 20)}) == 1
    file = client_settings.public_directory(folder.path) / "java-client.properties"
    assert status_with(file) == 0


@pytest.mark.long
def test_a_public_address_admits_no_barred_user(home, tmp_path):
    folder = create(home, brokers=1)
    context = ("--context", str(java_client_file(folder.path, folder.read())))
    public = client_settings.public_directory(folder.path) / "java-client.properties"

    def listeners(*arguments):
        assert run("listeners", *arguments, *context).returncode == 0

    def open_and_list_topics_as_bob():
        operations.edit(folder, operations.InstanceUpdate(public_address=PUBLIC), "me")
        finish(folder)
        assert "orders" in run("topics", "list", "--context", str(public)).stdout
        of_bob = public.with_name("bob.properties")
        of_bob.write_text(public.read_text().replace("alice", "bob"))
        listed = run("topics", "list", "--context", str(of_bob)).stdout
        of_bob.unlink()
        return listed

    password = tmp_path / "password"
    password.write_text(PASSWORD)
    for command in (
        "topics create orders",
        f"users set bob --password-file {password}",
        "acls --add --allow-principal User:bob --operation Describe --topic orders",
    ):
        assert run(*command.split(), *context).returncode == 0
    listeners("users", "INTERNAL_SASL_SSL", "alice")
    assert "orders" not in open_and_list_topics_as_bob()

    listeners("users", "PUBLIC_SASL_SSL", "alice", "bob")
    listeners("public", "--off")
    assert "orders" in open_and_list_topics_as_bob()


def test_a_new_brokers_public_port_avoids_other_instances():
    port = free_port(*(n + step for n in (0, 80, 82, 84) for step in (0, 10, 20))) + 82
    other = replace(
        samples.instance(State.RUNNING),
        profile="managed",
        host="127.0.1.1",
        nodes=[Node(1, port, port - 2, port + 200)],
        failed=None,
    )
    own = replace(other, host="127.0.0.1", public_host=PUBLIC, public_ports=[port + 12])
    (added,) = managed.more_nodes(own, [2], [other])
    assert added.managed_port("PUBLIC_SASL_SSL") not in (port + 2, port + 12)
