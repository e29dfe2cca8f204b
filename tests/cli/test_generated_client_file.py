"""A generated client file reaches the console, and gives no other program its password."""

import json
import os
import ssl
import threading
import urllib.error
import urllib.request
from contextlib import contextmanager
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from kavka.client.settings import read_file
from kavka.security.tls.generate import (
    CertificateGenerator,
    CertificateSubject,
    certificate_pem,
    key_pem,
)
from tests.support import cli, secured
from tests.support.broker_process import free_port, running_broker, wait_for


def must(line: str) -> str:
    done = cli.run(*line.split())
    assert done.returncode == 0, done.stderr
    return done.stdout


def generate(directory, *settings: str):
    directory.mkdir(exist_ok=True)
    (directory / "server.properties").write_text("\n".join(settings))
    options = f"--dir {directory} --config {directory / 'server.properties'} --user admin"
    must(f"certs generate --host kafka.example.org {options}")


@pytest.mark.parametrize(
    ("setting", "url"),
    [
        ("", "https://127.0.0.1:9999"),
        ("management.listener=[::1]:8080", "https://[::1]:8080"),
        ("management.listener=:8080", "https://kafka.example.org:8080"),
        ("management.listener=0.0.0.0:8080", "https://kafka.example.org:8080"),
        ("management.listener=10.1.2.3:8080", "https://kafka.example.org:8080"),
        ("management.listener=", None),
    ],
)
def test_only_a_java_file_with_a_trust_store_names_the_console(setting, url, tmp_path):
    listeners = "PLAINTEXT://kafka.example.org:9092,SASL_SSL://kafka.example.org:9093"
    generate(tmp_path, f"listeners={listeners}", setting)
    assert read_file(str(tmp_path / "clients/java-9093.properties")).get("console.url") == url
    naming = [each.name for each in tmp_path.glob("clients/*") if "console.url" in each.read_text()]
    assert naming == ["java-9093.properties"] * bool(url)


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    """The completed client file of a running broker."""
    certs, port = tmp_path_factory.mktemp("certs"), free_port()
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()},SASL_SSL://127.0.0.1:{port}",
        "management.listener": f"127.0.0.1:{free_port()}",
    }
    generate(certs, *(f"{name}={value}" for name, value in settings.items()))
    settings |= read_file(str(certs / "server.tls.properties")) | {
        "listener.name.sasl_ssl.plain.sasl.jaas.config": secured.jaas(["admin", "prometheus"]),
        "authorizer.class.name": secured.AUTHORIZER,
        "super.users": "User:ANONYMOUS;User:admin",
    }
    file = certs / "admin.properties"
    generated = (certs / f"clients/java-{port}.properties").read_text()
    file.write_text(generated.replace("*" * 10, secured.secret("admin")))
    (certs / "password").write_text(secured.secret("prometheus"))
    with running_broker(tmp_path_factory.mktemp("data"), settings):
        yield file


@pytest.mark.parametrize("command", ["capacity show", "audit list", "tokens list"])
def test_console_commands_work_with_the_file(command, admin, monkeypatch):
    must(f"{command} --context {admin}")
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(admin))
    must(command)


@pytest.mark.parametrize("variable", ["KAVKA_CONSOLE", "KAVKA_BOOTSTRAP_SERVER"])
def test_other_variables_come_before_the_file(variable, admin, monkeypatch):
    nowhere = f"http://127.0.0.1:{free_port()}"
    monkeypatch.setattr("kavka.cli.rest.console_client._DEFAULT_URL", nowhere)
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(admin))
    value = nowhere.removeprefix("http://") if variable == "KAVKA_BOOTSTRAP_SERVER" else nowhere
    monkeypatch.setenv(variable, value)
    assert f"Cannot reach the console at {nowhere}" in cli.run("tasks", "list").stderr


def test_a_token_in_the_variable_is_the_login_at_the_files_console(admin, monkeypatch):
    nowhere = f"http://127.0.0.1:{free_port()}"
    monkeypatch.setattr("kavka.cli.rest.console_client._DEFAULT_URL", nowhere)
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(admin))
    login = f"--user prometheus --password-file {admin.parent / 'password'}"
    monkeypatch.setenv("KAVKA_TOKEN", must(f"tokens create {login}").strip())
    [listed] = json.loads(must("tokens list --json"))
    assert listed["user"] == "prometheus"
    assert json.loads(must(f"tokens list --json --context {admin}")) == []
    must(f"tokens revoke {listed['id']} --context {admin}")


def scrape(admin, token: str, query: str = "") -> str:
    url = read_file(str(admin))["console.url"]
    tls = ssl.create_default_context(cafile=admin.parent / "ca.crt")
    handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    request = urllib.request.Request(
        f"{url}/metrics{query}", headers={"Authorization": f"Bearer {token}"}
    )
    try:
        with urllib.request.build_opener(*handlers).open(request) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return str(error.code)


def test_a_token_says_that_it_gets_no_lag_until_it_has_its_acls(admin, monkeypatch):
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(admin))
    must("topics create orders")
    must("groups reset-offsets billing -t orders --to-earliest --execute")
    login = f"--user prometheus --password-file {admin.parent / 'password'}"
    token = must(f"tokens create scraper --days 2 {login}").strip()
    wait_for("the sign", lambda: "\nkavka_lag_hidden 1" in scrape(admin, token))
    assert "billing" not in scrape(admin, token)
    for guess in ("groups=b*", "groups=x*", "exclude_groups=b*"):  # would reveal the group's name
        assert "\nkavka_lag_hidden 1" in scrape(admin, token, f"?{guess}")

    must("acls add --allow-principal User:prometheus --operation Describe --topic * --group *")
    wait_for("the lag", lambda: 'lag_sum{consumergroup="billing"' in scrape(admin, token))
    assert "\nkavka_lag_hidden 0" in scrape(admin, token)

    assert json.loads(must("tokens list --json")) == []
    [listed] = json.loads(must("tokens list --all --json"))
    assert (listed["user"], listed["label"]) == ("prometheus", "scraper")
    assert listed["expires_ms"] - listed["created_ms"] == 2 * 86_400_000
    refused = cli.run("tokens", "revoke", token)
    assert refused.returncode == 2 and token not in refused.stderr
    must(f"tokens revoke {listed['id']}")
    wait_for("the token's end", lambda: scrape(admin, token) == "401")
    assert cli.run("tokens", "revoke", listed["id"]).returncode == 1


@contextmanager
def other_console(certs):
    """Serve with another CA's certificate, or without TLS. Yield the URL and what has arrived."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            received.append(f"{self.headers}{body}")
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n{}")

        do_GET = do_POST

    with HTTPServer(("127.0.0.1", free_port()), Handler) as server:
        if certs is not None:
            maker = CertificateGenerator(datetime.now(UTC), 1, os.urandom)
            subject = CertificateSubject("other", ("127.0.0.1",))
            issued = maker.issue(maker.authority("other", elliptic=True), subject, elliptic=True)
            pem = certs / "other.pem"
            pem.write_bytes(key_pem(issued.key) + certificate_pem(issued.certificate))
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(pem)
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http{'s' * bool(certs)}://127.0.0.1:{server.server_port}", received
        server.shutdown()


@pytest.mark.parametrize("has_tls", [True, False])
def test_another_program_at_the_consoles_address_gets_no_password(
    has_tls, admin, tmp_path, monkeypatch
):
    with other_console(tmp_path if has_tls else None) as (url, received):
        copy = tmp_path / "copy.properties"
        copy.write_text(f"{admin.read_text()}console.url={url}\n")
        monkeypatch.setenv("KAVKA_COMMAND_CONFIG", str(copy))
        login = f"--user prometheus --password-file {admin.parent / 'password'}"
        for line in ("tokens create", f"tokens create {login}"):
            done = cli.run(*line.split())
            assert done.returncode == 1 and url in done.stderr
    assert bool(received) != has_tls
    assert "secret" not in "".join(received)
