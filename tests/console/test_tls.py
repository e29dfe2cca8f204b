"""The console over HTTPS, with the broker's certificate."""

import ssl
from collections.abc import Iterator
from http.cookies import SimpleCookie
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.tls_broker import TlsBroker, generate, tls_broker, values


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsBroker]:
    """A broker with SASL and ACLs, so that the console requires a login."""
    settings = {
        **ANYWHERE,
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()},SASL_SSL://127.0.0.1:{free_port()}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": secured.jaas(["alice"]),
        "authorizer.class.name": secured.AUTHORIZER,
    }
    with tls_broker(tmp_path_factory.mktemp("https"), settings) as process:
        yield process


def test_the_session_cookie_is_marked_secure(broker: TlsBroker) -> None:
    browser = Browser(broker.process.console, broker.context())
    assert browser.url.scheme == "https"
    given = {"name": "alice", "password": secured.secret("alice")}
    response = browser.send("POST", "/api/v1/session", given)
    assert response.status == 204, response.text
    [cookie] = SimpleCookie(response.headers["set-cookie"]).values()
    assert cookie["secure"]
    assert browser.get("/").status == 200


def test_a_replaced_certificate_is_reloaded(broker: TlsBroker, tmp_path: Path) -> None:
    def shown() -> str:
        url = urlsplit(broker.process.console)
        return ssl.get_server_certificate((str(url.hostname), url.port or 0))

    first = shown()
    secret = tmp_path / "secret"
    secret.write_text(values(broker.certs / "server.tls.properties")["ssl.keystore.password"])
    generate(broker.certs, "--keep-ca", "--overwrite", "--password-file", str(secret))
    wait_for("the new certificate", lambda: shown() != first)
    assert Browser(broker.process.console, broker.context()).get("/livez").status == 200
