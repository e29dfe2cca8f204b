"""The console behind a reverse proxy: logins, path prefixes and TLS termination."""

import asyncio
import os
import re
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from html.parser import HTMLParser
from http.cookies import SimpleCookie
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from starlette.requests import Request
from starlette.responses import Response

from kavka.config.broker import BrokerConfig
from kavka.management.http import local_access
from kavka.management.server import Server
from tests.console.all_pages import MISSING, create_samples, page_paths
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.browser import Browser, HttpResponse
from tests.support.cli import run
from tests.support.prerequisites import needs_programs, require_programs

PASSWORD = "Nests-in-9-chimneys"
PREFIX = "/kafka"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A broker without access control, with a schema registry and a user alice."""
    settings = {
        **ANYWHERE,
        "management.path.prefix": PREFIX,
        "schema.registry.listener": f"127.0.0.1:{free_port()}",
    }
    with running_broker(tmp_path_factory.mktemp("guarded") / "data", settings) as broker:
        user = ("-X", "PUT", "-H", "Content-Type: application/json")
        body = f'{{"password": "{PASSWORD}"}}'
        assert curl(f"{broker.console}/api/v1/users/alice", *user, "-d", body) in (200, 204)
        yield broker


def curl(url: str, *options: str) -> int:
    """Return the status of a request from a separate process."""
    command = ["curl", "-s", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}"]
    return int(subprocess.run([*command, *options, url], capture_output=True).stdout)


@contextmanager
def running(*command: object) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def socat(address: str) -> Iterator[str]:
    """Run a relay that changes no byte, as the broker's OS user, and yield its URL."""
    require_programs("socat")
    port = free_port()
    with running("socat", f"TCP-LISTEN:{port},bind=127.0.0.1,fork,reuseaddr", f"TCP:{address}"):
        wait_for("socat", lambda: curl(f"http://127.0.0.1:{port}"))
        yield f"http://127.0.0.1:{port}"


@pytest.fixture(scope="module")
def forwarded(guarded: BrokerProcess) -> Iterator[str]:
    """The URL of a relay to the console."""
    with socat(urlsplit(guarded.console).netloc) as url:
        yield url


def log_in(browser: Browser, prefix: str, **headers: str) -> HttpResponse:
    page = browser.get(f"{prefix}/login?next=/topics")
    fields = dict(re.findall(r'name="(\w+)" value="([^"]*)"', page.text))
    fields |= {"name": "alice", "password": PASSWORD}
    return browser.form(f"{prefix}/login", fields, **headers)


def test_a_forwarder_needs_a_login_whatever_host_it_sends(
    guarded: BrokerProcess, forwarded: str
) -> None:
    own = urlsplit(guarded.console).netloc
    for host in (own, own.replace("127.0.0.1", "localhost"), urlsplit(forwarded).netloc):
        header = ("-H", f"Host: {host}")
        assert curl(f"{forwarded}/api/v1/topics", *header) == 401
        assert curl(f"{forwarded}/api/v1/topics/orders", "-X", "DELETE", *header) == 401
        assert curl(f"{forwarded}/topics", *header) == 303
        assert curl(f"{guarded.console}/api/v1/topics", *header) == 200


def test_both_ports_admit_a_local_server_but_no_relay(guarded: BrokerProcess) -> None:
    for address, path in (
        (guarded.settings["schema.registry.listener"], "/subjects"),
        (urlsplit(guarded.console).netloc, "/api/v1/topics"),
        (urlsplit(guarded.console).netloc, "/metrics"),
    ):
        with (
            socat(address) as relay,
            socket.create_server(("127.0.0.1", 0)) as own,
            socket.create_connection(own.getsockname()),
            own.accept()[0],
        ):
            denied = Browser(relay).get(path)
            assert denied.status == 401
            assert path == "/metrics" or "management.local.access" in denied.text
            assert Browser(f"http://{address}").get(path).status == 200
        assert curl(f"http://{address}{path}", "--http1.0") == 401
        assert curl(f"http://{address}{path}", "-H", "X-Forwarded-Host: example.com") == 401


def test_the_program_is_looked_up_once_per_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    lookups = []
    monkeypatch.setattr(local_access, "is_from_relay", lookups.append)

    async def application(scope, receive, send) -> None:
        await local_access.is_local_user(BrokerConfig(), Request(scope))
        await Response(status_code=204)(scope, receive, send)

    async def scenario(listener: socket.socket) -> None:
        server = Server(application, None, None)
        server.start([listener])
        for _ in range(2):
            reader, writer = await asyncio.open_connection(*listener.getsockname())
            for _ in range(3):
                writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
                assert b" 204 " in await reader.readuntil(b"\r\n\r\n")
            writer.close()
        server.abort()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.run(scenario(listener))
    assert len(lookups) == 2


def test_a_user_logs_in_through_a_proxy_that_replaces_the_host(
    forwarded: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    browser = Browser(forwarded)
    assert browser.get(PREFIX).headers["location"] == f"{PREFIX}/login?next=%2F"
    assert log_in(browser, PREFIX, origin="https://other.example").status == 403
    response = log_in(browser, PREFIX, origin="https://ops.example", sec_fetch_site="same-origin")
    assert response.headers["location"] == f"{PREFIX}/topics"
    [cookie] = SimpleCookie(response.headers["set-cookie"]).values()
    assert (cookie["path"], cookie["secure"]) == (PREFIX, True)
    me = browser.get(f"{PREFIX}/api/v1/me").json
    assert (me["name"], me["needs_login"]) == ("alice", True)
    token = browser.send("POST", f"{PREFIX}/api/v1/tokens", {"label": "cli"}).json["token"]
    monkeypatch.setenv("KAVKA_TOKEN", token)
    done = run("tasks", "list", "--console", forwarded + PREFIX)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("headers", "secure"),
    [
        ({}, False),
        ({"x_forwarded_proto": "http"}, False),
        ({"x_forwarded_proto": "https"}, True),
        ({"forwarded": "for=192.0.2.1;proto=https"}, True),
    ],
)
def test_cookies_are_secure_behind_a_tls_proxy(
    forwarded: str, headers: dict[str, str], secure: bool
) -> None:
    [cookie] = SimpleCookie(
        log_in(Browser(forwarded), "", **headers).headers["set-cookie"]
    ).values()
    assert (cookie["path"], bool(cookie["secure"])) == ("/", secure)


class Paths(HTMLParser):
    """Collector of all attribute values that look like absolute paths."""

    TEXT_ATTRIBUTES = ("value", "placeholder", "title", "data-copy", "aria-keyshortcuts")

    def __init__(self, html: str) -> None:
        super().__init__()
        self.found: set[str] = set()
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = (value or "" for name, value in attrs if name not in self.TEXT_ATTRIBUTES)
        self.found.update(value for value in values if value.startswith("/"))


def test_every_page_keeps_its_urls_under_the_prefix(browser: Browser) -> None:
    create_samples(browser)
    token = browser.send("POST", "/api/v1/tokens", {}).json["token"]
    proxied = {"authorization": f"Bearer {token}", "x_forwarded_prefix": f"{PREFIX}/"}
    urls = set()
    for path in page_paths():
        response = browser.get(path, **proxied)
        assert response.status < 500 and (response.status != 404 or MISSING in path), path
        found = Paths(response.text).found | set(response.headers.get_all("location") or ())
        assert all(re.match(f"{PREFIX}(?!{PREFIX})(/|$)", each) for each in found), (path, found)
        urls |= {each.removeprefix(PREFIX) for each in found}
    assert {"/", "/topics"} < urls
    for asset in (each for each in urls if each.startswith("/static/")):
        response = browser.get(asset)
        assert response.status == 200
        absolute = (
            r"""(fetch|EventSource|(?<!kavka\.)url|assign|href =|from|import)[ (]+["'`]?/\w"""
        )
        assert not re.search(absolute, response.text), asset
    document = browser.get("/openapi.json", **proxied).json
    assert document["servers"] == [{"url": PREFIX}]


@pytest.mark.parametrize("prefix", ["//example.com", "https://example.com", '/a"b', "/a/../b", "a"])
def test_an_invalid_prefix_is_rejected(browser: Browser, prefix: str) -> None:
    assert browser.get("/login", x_forwarded_prefix=prefix).status == 400


def test_without_local_access_or_users_a_printed_link_logs_in(tmp_path: Path) -> None:
    registry = f"127.0.0.1:{free_port()}"
    settings = {**ANYWHERE, "management.local.access": "none", "schema.registry.listener": registry}
    with running_broker(tmp_path / "d", settings) as broker:
        statuses = [curl(broker.console + path) for path in ("/api/v1/me", "/metrics", "/livez")]
        assert statuses == [401, 401, 200]
        [token] = re.findall(rf" login={broker.console}/login\?token=(\S+)", broker.ready_line)
        browser = Browser(broker.console)
        assert "open the login link" in browser.get("/login").text
        for wrong in ("", token[:-1], "%C3%BC"):
            assert browser.get(f"/login?token={wrong}").status == 401
        assert browser.get(f"/login?token={token}").headers["location"] == "/"
        assert browser.send("PUT", "/api/v1/users/alice", {"password": PASSWORD}).status < 300
        assert curl(f"http://{registry}/subjects") == 401
        bearer = ("-H", f"Authorization: Bearer {token}")
        assert curl(f"http://{registry}/subjects", *bearer) == 200
        assert curl(f"{broker.console}/api/v1/topics", *bearer) == 200
        assert token not in broker.log()

        broker.stop()
        broker.start()
        assert "login=" not in broker.ready_line
        assert curl(f"{broker.console}/api/v1/topics", *bearer) == 401


def test_no_link_is_printed_by_default(guarded: BrokerProcess) -> None:
    assert "login=" not in guarded.ready_line


NGINX = """
daemon off;
pid {folder}/pid;
events {{}}
http {{
    access_log off;
    {temporary_paths}
    server {{
        listen 127.0.0.1:{port};
        location /bare/ {{ proxy_pass {console}/; }}
        location /modern/ {{
            proxy_pass {console}/;
            proxy_http_version 1.1;
            proxy_set_header Host localhost;
        }}
    }}
    server {{
        listen 127.0.0.1:{tls_port} ssl;
        ssl_certificate {folder}/cert.pem;
        ssl_certificate_key {folder}/key.pem;
        location /ops/ {{
            proxy_pass {console}/;
            proxy_set_header Host $http_host;
            proxy_set_header X-Forwarded-Proto $scheme;
            proxy_set_header X-Forwarded-Prefix /ops;
        }}
    }}
}}
"""


@pytest.mark.long
@needs_programs("nginx", "openssl")
def test_nginx_needs_a_login_and_serves_a_prefix_over_tls(
    guarded: BrokerProcess, tmp_path: Path
) -> None:
    port, tls_port = free_port(), free_port()
    certificate = "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=test"
    names = ("-addext", "subjectAltName=IP:127.0.0.1")
    subprocess.run(["openssl", *certificate.split(), *names], cwd=tmp_path, check=True)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    config = NGINX.format(
        folder=tmp_path,
        temporary_paths=" ".join(f"{kind}_temp_path {tmp_path};" for kind in kinds),
        port=port,
        tls_port=tls_port,
        console=guarded.console,
    )
    (tmp_path / "nginx.conf").write_text(config)
    with running("nginx", "-e", "stderr", "-c", tmp_path / "nginx.conf"):
        wait_for("nginx", lambda: curl(f"http://127.0.0.1:{port}/bare/livez") == 200)
        for location in ("bare", "modern"):
            url = f"http://127.0.0.1:{port}/{location}/api/v1/topics"
            assert (curl(url), curl(f"{url}/orders", "-X", "DELETE")) == (401, 401)
        assert curl(f"http://127.0.0.1:{port}/bare/metrics") == 401
        assert curl(f"{guarded.console}/api/v1/topics") == 200

        origin = f"https://127.0.0.1:{tls_port}"
        browser = Browser(origin, ssl.create_default_context(cafile=tmp_path / "cert.pem"))
        assert browser.get("/ops/topics").headers["location"] == "/ops/login?next=%2Ftopics"
        response = log_in(browser, "/ops", origin=origin)
        [cookie] = SimpleCookie(response.headers["set-cookie"]).values()
        assert (cookie["path"], cookie["secure"]) == ("/ops", True)
        page = browser.get(response.headers["location"])
        assert page.status == 200 and 'action="/ops/logout"' in page.text
