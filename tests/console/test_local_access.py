"""Which real programs get in without a login, for a broker of root and of an ordinary user.

The cases with two OS users need root, and a Python that the user ``nobody`` may run.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.broker_process import free_port, wait_for
from tests.support.prerequisites import require_module, unavailable

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="uses Linux's users and programs"),
]

ROOT, ORDINARY, OTHER = 0, 65534, 65533
NGINX = """
daemon off; pid pid; events {{}}
http {{
    access_log off;
    client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t;
    scgi_temp_path t;
    server {{
        listen 127.0.0.1:{port};
        location / {{ proxy_pass http://{target}; proxy_http_version %s; }}
    }}
}}
"""
HAPROXY = """
listen relay
    mode %s
    timeout connect 60s
    timeout client 60s
    timeout server 60s
    bind 127.0.0.1:{port}
    server kavka {target}
"""
# Without its default headers, only the program gives Caddy away.
CADDY = """
{{
    admin off
}}
http://127.0.0.1:{port} {{
    bind 127.0.0.1
    reverse_proxy {target} {{
        header_up -X-Forwarded-*
        header_up -Via
    }}
}}
"""
RELAYS = {
    "nginx 1.0": ("nginx -e stderr -p . -c config", NGINX % "1.0"),
    "nginx 1.1": ("nginx -e stderr -p . -c config", NGINX % "1.1"),
    "socat": ("socat TCP-LISTEN:{port},bind=127.0.0.1,fork,reuseaddr TCP:{target}", ""),
    "HAProxy http": ("haproxy -db -f config", HAPROXY % "http"),
    "HAProxy tcp": ("haproxy -db -f config", HAPROXY % "tcp"),
    "Caddy": ("caddy run --adapter caddyfile --config config", CADDY),
}
STATUS = """
import http.client, sys
def status(url):
    address, _, path = url.removeprefix("http://").partition("/")
    connection = http.client.HTTPConnection(address)
    connection.request("GET", "/" + path)
    return str(connection.getresponse().status)
"""
# Each program prints the status of a request that it sends while it serves a connection.
SERVERS = {
    "mock server": """
import socket
server = socket.create_server(("127.0.0.1", 0))
with socket.create_connection(server.getsockname()), server.accept()[0]:
    print(*map(status, sys.argv[1:]))
""",
    "flask": """
import flask, threading, werkzeug.serving
app = flask.Flask("app")
app.add_url_rule("/", "view", lambda: " ".join(map(status, sys.argv[1:])))
server = werkzeug.serving.make_server("127.0.0.1", 0, app)
threading.Thread(target=server.serve_forever, daemon=True).start()
connection = http.client.HTTPConnection("127.0.0.1", server.port)
connection.request("GET", "/")
print(connection.getresponse().read().decode())
""",
    "ipykernel": f"""
from jupyter_client.manager import run_kernel
with run_kernel() as kernel:
    kernel.execute_interactive({STATUS!r} + f"print(*map(status, {{sys.argv[1:]}}))", timeout=120)
""",
}


@contextmanager
def started(user: int, command: list[str], config: str = "") -> Iterator[subprocess.Popen]:
    """Run a program as an OS user, in a directory of its own that has the file ``config``."""
    if os.geteuid() not in (ROOT, user):
        pytest.skip("only root can run programs as another user")
    # Not under tmp_path, which only its owner may enter.
    with tempfile.TemporaryDirectory() as home:
        Path(home, "config").write_text(config)
        os.chown(home, user, -1)
        switch = {} if user == os.geteuid() else {"user": user, "group": user, "extra_groups": []}
        environment = {"PATH": os.environ["PATH"], "HOME": home}
        try:
            process = subprocess.Popen(
                command, cwd=home, env=environment, stdout=subprocess.PIPE, text=True, **switch
            )
        except FileNotFoundError:
            unavailable(f"needs {command[0]}")
        except PermissionError as error:
            pytest.skip(f"user {user} cannot run {command[0]}: {error}")
        with process:
            try:
                yield process
            finally:
                process.terminate()


def output(user: int, *command: str) -> list[str]:
    with started(user, list(command)) as process:
        return process.stdout.read().split()


def curl(user: int, *urls: str) -> list[str]:
    options = ("-s", "-o", os.devnull, "-w", "%{http_code}")
    return [output(user, "curl", *options, url)[0] for url in urls]


@pytest.fixture(scope="module", params=[ROOT, ORDINARY], ids="broker of {}".format)
def owner(request: pytest.FixtureRequest) -> int:
    """The OS user who runs the broker."""
    return ROOT if request.param == ROOT else (os.geteuid() or ORDINARY)


@pytest.fixture(scope="module")
def urls(owner: int) -> Iterator[list[str]]:
    """A URL of the console and one of the registry, of a broker with the default rule."""
    ports = ("management.listener", "schema.registry.listener")
    settings = [f"port={free_port()}", *(f"{name}=127.0.0.1:{free_port()}" for name in ports)]
    command = [sys.executable, "-m", "kavka", "serve", *(f"--set={each}" for each in settings)]
    with started(owner, command) as broker:
        console, registry = re.findall(r"http://\S+", broker.stdout.readline())
        yield [f"{console}/api/v1/topics", f"{registry}/subjects"]


@contextmanager
def relayed(name: str, user: int, urls: list[str]) -> Iterator[list[str]]:
    """Put a relay in front of each URL, and yield the relays' URLs."""
    command, config = RELAYS[name]
    fronts = []
    with ExitStack() as stack:
        for url in map(urlsplit, urls):
            fields = {"port": free_port(), "target": url.netloc}
            program, *arguments = command.format(**fields).split()
            program = shutil.which(program) or f"/usr/sbin/{program}"
            stack.enter_context(started(user, [program, *arguments], config.format(**fields)))
            fronts.append(f"http://127.0.0.1:{fields['port']}{url.path}")
        wait_for(name, lambda: "000" not in curl(os.geteuid(), *fronts))
        yield fronts


@pytest.mark.parametrize("runner", ["owner", "root", "other"])
@pytest.mark.parametrize("name", RELAYS)
def test_a_relay_must_log_in(owner: int, urls: list[str], name: str, runner: str) -> None:
    user = {"owner": owner, "root": ROOT, "other": OTHER}[runner]
    with relayed(name, user, urls) as fronts:
        assert curl(os.geteuid(), *fronts) == ["401", "401"]
        assert curl(owner, *urls) == ["200", "200"]


@pytest.mark.parametrize("name", SERVERS)
def test_a_program_that_is_a_server_needs_no_login(owner: int, urls: list[str], name: str) -> None:
    if name != "mock server":
        require_module(name)
    with relayed("socat", owner, urls):
        script = STATUS + SERVERS[name]
        assert output(owner, sys.executable, "-c", script, *urls) == ["200", "200"]


# The master process of nginx runs as root, but opens no connections.
@pytest.mark.parametrize(("name", "user"), [("nginx 1.1", ROOT), ("socat", OTHER)])
def test_another_user_needs_no_login_beside_an_idle_relay(
    urls: list[str], name: str, user: int
) -> None:
    # Any other server of root has accepted connections.
    with (
        relayed(name, user, urls),
        socket.create_server(("127.0.0.1", free_port())) as server,
        socket.create_connection(server.getsockname()),
        server.accept()[0],
    ):
        # A relay of another test may run as the same user for a while.
        wait_for("access", lambda: curl(user, *urls) == ["200", "200"])
