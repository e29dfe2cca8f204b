"""Fixtures for the container tests."""

import os
from datetime import UTC, datetime

import pytest

from kavka.security.tls.generate import (
    CertificateGenerator,
    CertificateSubject,
    certificate_pem,
    key_pem,
    key_pkcs12,
)
from tests.containers import podman
from tests.drills import network
from tests.support.prerequisites import require_programs
from tests.support.zookeeper import ZooKeeper

STORE_PASSWORD = "store-secret"


@pytest.fixture(scope="session")
def machine():
    """Check that this machine can run the tests, before anything is downloaded for them."""
    require_programs("podman", "runc", "debootstrap", "dpkg-scanpackages", "ip", "nft")
    if not network.is_available():
        pytest.skip("only root can create network namespaces")


@pytest.fixture(scope="session")
def compose_program(machine):
    """The scope makes pytest download it before the engine's fixture takes the network away."""
    return podman.from_conda("docker-compose", "docker-compose")


@pytest.fixture(scope="module")
def running_engine(machine):
    with podman.engine():
        yield


@pytest.fixture
def engine(running_engine):
    """Podman with the image, and without the containers of earlier tests."""
    podman.remove_containers()


@pytest.fixture(scope="module")
def zookeeper(running_engine, tmp_path_factory):
    """A ZooKeeper on the containers' host."""
    server = ZooKeeper(tmp_path_factory.mktemp("zookeeper"), "clientPortAddress=0.0.0.0\n").start()
    yield server
    server.stop()


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    """A directory with the stores, passwords and certificates of a broker and a client."""
    directory = tmp_path_factory.mktemp("secrets")
    directory.chmod(0o755)
    maker = CertificateGenerator(datetime.now(UTC), 1, os.urandom)
    authority = maker.authority("Test CA", elliptic=True)
    issued = maker.issue(authority, CertificateSubject("localhost", ("127.0.0.1",)), elliptic=True)
    files = {
        "broker.jks": maker.key_jks([("broker", issued)], authority, STORE_PASSWORD),
        "broker.p12": key_pkcs12("broker", issued, authority, STORE_PASSWORD),
        "trusted.jks": maker.trust_jks([authority.certificate], STORE_PASSWORD),
        "password": f"{STORE_PASSWORD}\n".encode(),
        "ca.pem": certificate_pem(authority.certificate),
        "client.pem": certificate_pem(issued.certificate),
        "client.key": key_pem(issued.key),
    }
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return directory
