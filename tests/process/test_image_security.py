"""A real broker with the image's variables and a mounted file admits only whom they allow."""

import os
import socket
import ssl
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.support.broker_process import free_port, wait_for
from tests.support.certificates import PASSWORD, Certificates
from tests.support.image import Container

# The broker looks for the base file where the test has put it.
_SERVE = """
import sys
from kavka.cli.main import execute
from kavka.config import image_files
image_files.BASE_FILE = sys.argv[1]
sys.exit(execute(["serve"]))
"""


@pytest.fixture
def container(tmp_path, monkeypatch):
    return Container(tmp_path, monkeypatch)


@contextmanager
def started(container, **variables):
    """Run a broker. Yield its log, and whether it serves."""
    ready, log = container.root / "ready", container.root / "log"
    own = {"KAVKA_READY_FILE": str(ready), "KAVKA_DEFAULT_MANAGEMENT_LISTENER": ""}
    with log.open("w") as output:
        process = subprocess.Popen(
            [sys.executable, "-c", _SERVE, container.base],
            env={**os.environ, **container.environment(), **own, **variables},
            stdout=output,
            stderr=output,
        )
    try:
        wait_for("the start", lambda: ready.exists() or process.poll() is not None, 120)
        yield log.read_text(), process.poll() is None
    finally:
        process.terminate()
        process.wait()


def test_a_protection_that_fails_stops_a_container_with_data(container):
    with started(container) as (log, serves):
        assert serves, log
    for lines, cause in (
        ("listeners=SASL_SSL://127.0.0.1:0\nssl.keystore.location=/mistyped.jks", "/mistyped.jks"),
        ("log.encryption.enable=true", "log.encryption.key.location"),
    ):
        container.base.write_text(lines)
        with started(container) as (log, serves):
            assert not serves and cause in log


def test_bitnamis_variable_makes_a_sasl_listener_require_certificates(container):
    certificates = Certificates(container.root)
    port = free_port()
    variables = {
        "KAFKA_CFG_LISTENERS": f"SASL_SSL://127.0.0.1:{port}",
        "KAFKA_CFG_SSL_KEYSTORE_LOCATION": certificates.path("server.keystore.jks"),
        "KAFKA_CFG_SSL_KEYSTORE_PASSWORD": PASSWORD,
        "KAFKA_CFG_SSL_TRUSTSTORE_LOCATION": certificates.path("ca.crt"),
        "KAFKA_TLS_SASL_SSL_CLIENT_AUTH": "required",
    }

    def shake_hands(known):
        context = certificates.client_context("TLSv1.2", known=known)
        context.wrap_socket(socket.create_connection(("127.0.0.1", port), 60)).close()

    with started(container, **variables) as (log, serves):
        assert serves, log
        shake_hands(known=True)
        with pytest.raises((ssl.SSLError, ConnectionError)):
            shake_hands(known=False)
