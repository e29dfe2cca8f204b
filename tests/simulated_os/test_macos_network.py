"""Ports and local clients on simulated macOS."""

import contextlib
import socket
import subprocess
import sys

import pytest

from tests.simulated_os import environment
from tests.support.broker_process import free_port

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="the simulations need Linux"),
    pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6"),
]

MACOS = {**environment("macos"), "KAVKA_SIMULATED_ALIASES": "127.0.0.2"}


def python(code):
    command = [sys.executable, "-c", code]
    done = subprocess.run(command, env=MACOS, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def other_server(host, port):
    """Listen as Docker or Kafka would. SO_REUSEPORT lets the simulation share the port."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server(
        (host, port), family=family, reuse_port=True, dualstack_ipv6=host == "::"
    )


@contextlib.contextmanager
def serve(directory, **settings):
    """Run ``kavka serve``, and yield its ready line, or else its errors."""
    settings = {"log.dirs": directory, "management.listener": "", **settings}
    options = [f"--set={name}={value}" for name, value in settings.items()]
    command = [sys.executable, "-m", "kavka", "serve", *options]
    with subprocess.Popen(
        command, env=MACOS, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process.stdout.readline() or process.stderr.read()
        finally:
            process.kill()


def test_the_simulation_refuses_only_the_very_same_address():
    port = free_port()
    code = f"""
import socket
for host in ("127.0.0.1", "0.0.0.0"):
    try:
        print(socket.create_server((host, {port})).getsockname()[0])
    except OSError:
        print("refused")
"""
    with other_server("::", port):
        assert python(code).split() == ["127.0.0.1", "refused"]


@pytest.mark.parametrize(
    ("other", "own"),
    [
        ("::", "127.0.0.1"),
        ("::", "[::1]"),
        ("0.0.0.0", "127.0.0.1"),
        ("0.0.0.0", ""),
        ("127.0.0.1", ""),
        ("127.0.0.1", "0.0.0.0"),
    ],
)
def test_a_broker_does_not_share_a_port(tmp_path, other, own):
    port = free_port()
    with other_server(other, port), serve(tmp_path, listeners=f"PLAINTEXT://{own}:{port}") as said:
        assert f"Port {port} of PLAINTEXT://{own}:{port} is taken by another process" in said


def test_the_console_does_not_share_a_port(tmp_path):
    port = free_port()
    settings = {"listeners": "PLAINTEXT://127.0.0.1:0", "management.listener": f"127.0.0.1:{port}"}
    with other_server("::", port), serve(tmp_path, **settings) as said:
        assert f"127.0.0.1:{port} of the console is taken by another process" in said


def test_instances_machines_and_the_fixtures_registry_see_a_shared_port():
    port = free_port()
    code = f"""
import pytest
from kavka.cli.machine.machine_plan import _require_free_ports
from kavka.config.broker import BrokerConfig
from kavka.management.instances.ports import is_free
from kavka.testing import Kavka

assert not is_free({port}, "127.0.0.1")
with pytest.raises(Exception, match="Broker 1 cannot listen .* in use"):
    _require_free_ports(1, BrokerConfig({{"listeners": "PLAINTEXT://127.0.0.1:{port}"}}))
with pytest.raises(Exception, match="registry cannot listen: Address already in use"):
    with Kavka({{"schema.registry.listener": "127.0.0.1:{port}"}}):
        pass
"""
    with other_server("::", port):
        python(code)


def test_brokers_on_different_addresses_have_one_port_and_restart_at_once(tmp_path):
    port = free_port()

    def on(host):
        return serve(tmp_path / host, listeners=f"PLAINTEXT://{host}:{port}")

    with on("127.0.0.1") as first, socket.socket() as client:
        assert "kavka is ready" in first
        with on("127.0.0.2") as second:
            assert "kavka is ready" in second
            client.connect(("127.0.0.2", port))
            client.sendall(bytes.fromhex("0000000a 0012 0000 00000001 0000"))  # ApiVersions
            assert client.recv(4096)
        with on("127.0.0.2") as restarted:  # while the old connection still has the address
            assert "kavka is ready" in restarted


def test_the_brief_probe_of_another_broker_is_no_conflict():
    port = free_port()
    code = f"""
import socket, time
from kavka.runtime import platform

probe = socket.create_server(("0.0.0.0", {port}))
time.sleep = lambda seconds: probe.close()
platform.require_unshared_port(socket.AF_INET, "127.0.0.2", {port})
print(probe.fileno())
"""
    assert python(code) == "-1"


def test_a_client_with_an_ipv6_socket_like_javas_is_identified():
    code = """
import os, socket, psutil
from kavka.management.http.peer import user_of

with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(socket.AF_INET6) as client:
    client.connect(("::ffff:127.0.0.1", server.getsockname()[1]))
    accepted, address = server.accept()
    print(psutil.Process().net_connections("tcp6")[0].laddr.ip)
    print(user_of({"client": address, "server": accepted.getsockname()}) == os.geteuid())
"""
    assert python(code).split() == ["::127.0.0.1", "True"]
