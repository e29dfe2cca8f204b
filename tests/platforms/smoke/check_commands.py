"""The installed ``kavka`` command: a broker and the client commands."""

import json
import re
import shutil
import socket
import subprocess
import sys
import sysconfig
import time
from contextlib import contextmanager
from urllib.request import ProxyHandler, Request, build_opener

import psutil
import pytest

KAVKA = shutil.which("kavka", path=sysconfig.get_path("scripts"))
WINDOWS = sys.platform == "win32"
PIPES = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


@pytest.fixture(autouse=True)
def empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def assert_no_python_errors(stderr):
    assert not re.search(r"Traceback|\w+Warning:", stderr), stderr


def run(*arguments, stdin=b"", status=0):
    """Return a command's output as bytes, or its error output if it is expected to fail."""
    done = subprocess.run([KAVKA, *arguments], input=stdin, timeout=100, **PIPES)
    stderr = done.stderr.decode(errors="replace")
    assert_no_python_errors(stderr)
    assert done.returncode == status, stderr
    return done.stderr if status else done.stdout


@contextmanager
def serve(*arguments):
    """Run a broker, and yield the line that it prints when it is ready."""
    with open("broker.log", "w+", errors="replace") as log:
        command = [KAVKA, "serve", *arguments]
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log
        ) as process:
            try:
                yield process.stdout.readline().decode()
            finally:
                process.terminate()
                process.wait(60)
                log.seek(0)
                print(stderr := log.read())
    assert_no_python_errors(stderr)
    assert WINDOWS or process.returncode == 0  # on Windows, terminate() kills


def get(url):
    with build_opener(ProxyHandler({})).open(url, timeout=60) as response:
        return response.read().decode()


def free_port(first=None):
    """Return a port below the range that systems give to outgoing connections."""
    own = 30_000 + psutil.Process().pid % 1_300 * 2  # other tests use the ports below
    for port in range(first or own, 32_768):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise AssertionError("no free port")


def test_client_commands_on_an_ephemeral_broker():
    # Windows changes line ends and stops at Ctrl-Z in files that are open in text mode.
    lines = ["plain", "Příliš 中文", "before\x1aafter"]
    with serve("--ephemeral") as ready:
        server = ("--bootstrap-server", json.loads(ready)["bootstrap_servers"])
        topic = (*server, "--topic", "lines")
        run("produce", *topic, stdin="\r\n".join(lines).encode())
        read = run("consume", *topic, "--group", "g", "--from-beginning", "--max-messages", "3")
        assert read.decode().splitlines() == lines
        assert re.search(
            rb"g +lines +0 +3 +3 +0", run("groups", *server, "--describe", "--group=g")
        )


@pytest.mark.extra
def test_other_client_commands(kavka):
    kavka.seed({"orders": ["Příliš 中文"]})
    server = ("--bootstrap-server", kavka.bootstrap_servers)
    topic = (*server, "--topic", "orders")
    run("topics", *server, "--create", "--topic", "new")
    assert kavka.records("new") == []
    run("configs", *topic, "--alter", "--add-config", "retention.ms=1234567")
    assert b"retention.ms=1234567" in run("topics", *topic, "--describe")
    assert b"topics" in run("--help")  # loads every command


@pytest.mark.extra
def test_an_ephemeral_broker_ends_with_its_parent():
    script = "import subprocess, sys; subprocess.run([sys.argv[1], 'serve', '--ephemeral'])"
    # A virtual environment's python.exe is a launcher that would take all descendants with it.
    command = [sys._base_executable, "-c", script, KAVKA]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as parent:
        host, port = json.loads(parent.stdout.readline())["bootstrap_servers"].split(":")
        time.sleep(1)  # a broker that mistakes its parent for dead ends within this time
        socket.create_connection((host, port)).close()
        parent.kill()
        assert parent.stdout.read() == b""  # returns when the broker has closed its end


@pytest.mark.skipif(WINDOWS, reason="data on disk needs Linux or macOS")
def test_broker_on_disk_with_its_console(round_trip):
    port = free_port()
    registry_port = free_port(port + 1)
    settings = (
        "--set=listeners=PLAINTEXT://127.0.0.1:0",
        f"--set=management.listener=127.0.0.1:{port}",
        f"--set=schema.registry.listener=127.0.0.1:{registry_port}",
    )
    settings += ("--set=group.initial.rebalance.delay.ms=0",)

    def client_config(ready):
        return {"bootstrap.servers": re.search(r"127\.0\.0\.1:\d+", ready)[0]}

    with serve(*settings) as ready:
        round_trip(client_config(ready), "large")
    with serve(*settings) as ready:
        round_trip.consume(client_config(ready), "large")
        assert "large" in get(f"http://127.0.0.1:{port}/topics")
        assert "large" in get(f"http://127.0.0.1:{port}/api/v1/topics")
        assert "kavka_" in get(f"http://127.0.0.1:{port}/metrics")
        assert "/topics" in get(f"http://127.0.0.1:{port}/openapi.json")
        subjects = f"http://127.0.0.1:{registry_port}/subjects"
        get(Request(f"{subjects}/large-value/versions", json.dumps({"schema": '"int"'}).encode()))
        assert json.loads(get(subjects)) == ["large-value"]


@pytest.mark.skipif(not WINDOWS, reason="other systems can keep data on disk")
@pytest.mark.parametrize("command", ["serve", "instance create one", "check ."])
def test_data_on_disk_is_rejected_clearly(command):
    done = subprocess.run([KAVKA, *command.split()], input=b"", timeout=100, **PIPES)
    assert done.returncode != 0
    assert b"Linux or macOS" in done.stderr
    assert b"Traceback" not in done.stderr
