"""The commands' verification of a console whose certificate does not name its host."""

import os
import ssl
import threading
from contextlib import closing
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from kavka.cli.rest.console_client import ConsoleClient, ConsoleUnavailable
from kavka.security.tls.generate import (
    CertificateGenerator,
    CertificateSubject,
    certificate_pem,
    key_pem,
)

NO_NAME_CHECK = "ssl.endpoint.identification.algorithm= \r\n"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\n7")


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certs")
    maker = CertificateGenerator(datetime.now(UTC), 1, os.urandom)
    authorities = {name: maker.authority(name, elliptic=True) for name in ("own", "other")}
    for name, authority in authorities.items():
        (directory / f"{name}.crt").write_bytes(certificate_pem(authority.certificate))
    subject = CertificateSubject("Billing", ("elsewhere.example",))
    issued = maker.issue(authorities["own"], subject, elliptic=True)
    pem = key_pem(issued.key) + certificate_pem(issued.certificate)
    (directory / "server.pem").write_bytes(pem)
    return directory


@pytest.fixture(scope="module")
def url(certs):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certs / "server.pem")
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"https://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def get(url, certs, tmp_path, monkeypatch):
    file = tmp_path / "client.properties"
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(file))
    monkeypatch.setenv("SSL_CERT_FILE", str(certs / "own.crt"))  # the system trusts it too

    def request(settings, ca):
        if settings is not None:
            file.write_text(settings)
        with closing(ConsoleClient(url, None, ca and certs / ca)) as console:
            return console.get("/", int)

    return request


def test_the_name_check_can_be_turned_off_with_an_explicit_ca(get):
    assert get(NO_NAME_CHECK, "own.crt") == 7


@pytest.mark.parametrize(
    ("settings", "ca"),
    [(NO_NAME_CHECK, None), (NO_NAME_CHECK, "other.crt"), ("", "own.crt"), (None, "own.crt")],
)
def test_the_console_is_otherwise_refused(get, settings, ca):
    with pytest.raises(ConsoleUnavailable, match="Specify its CA"):
        get(settings, ca)
