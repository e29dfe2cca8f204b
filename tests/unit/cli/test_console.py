"""The console client, against a fake server that sends unusual responses."""

import json
import shlex
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from kavka.cli.main import execute
from tests.support.broker_process import free_port
from tests.support.cli import run

TOKEN = "kavka_secret"


class Server(HTTPServer):
    """A server that sends ``responses`` in order and records each request's path and token."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", free_port()), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.responses: list[bytes] = []
        self.requests: list[tuple[str, str]] = []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.requests.append((self.path, self.headers["authorization"]))
        self.wfile.write(self.server.responses.pop(0))

    do_POST = do_GET


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    with Server() as own:
        threading.Thread(target=own.serve_forever, args=(0.005,)).start()
        monkeypatch.setenv("KAVKA_CONSOLE", own.url)
        monkeypatch.setenv("KAVKA_TOKEN", TOKEN)
        yield own
        own.shutdown()


def response(value: object, status: int = 200, header: str = "") -> bytes:
    return f"HTTP/1.0 {status} So\r\n{header}\r\n{json.dumps(value)}".encode()


def task(state: str, **others: object) -> bytes:
    numbers = dict.fromkeys(("created_ms", "updated_ms", "broker"), 1)
    nothing = dict.fromkeys(("result", "error", "download"))
    named = {"id": "t1", "kind": "export", "user": "u", "address": "", "parameters": {}}
    return response(
        {**numbers, **nothing, **named, "state": state, "done": 1, "total": 4, **others}
    )


def test_redirects_and_proxies_never_receive_the_token(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", server.url)  # a proxied request has the full URL as its path
    monkeypatch.setenv("no_proxy", "")
    server.responses = [response("", 307, f"Location: {server.url}/elsewhere\r\n")]
    done = run("capacity", "show")
    assert done.returncode == 1 and "/elsewhere, and redirects are not followed" in done.stderr
    assert server.requests == [("/api/v1/capacity", f"Bearer {TOKEN}")]


@pytest.mark.parametrize(
    ("given", "text"),
    [
        (response("<html>"), "(status 200). Check that --console points to a Kavka console"),
        (response("<html>", 502), "(status 502). Check that --console points to a Kavka console"),
        (b"SSH-2.0\r\n", "Check that a console is running on this port"),
        (response({"error": {"code": "X", "message": "a\x1b[2J\nb"}}, 409), "a\\x1b[2J\\nb"),
    ],
)
def test_an_unexpected_response_prints_one_escaped_line(
    server: Server, given: bytes, text: str
) -> None:
    server.responses = [given]
    done = run("listeners", "list")
    assert (done.returncode, done.stdout) == (1, "")
    assert text in done.stderr and done.stderr[:-1].isprintable()


@pytest.mark.parametrize(
    "form", ["{}", "ftp://{}", "http://me:hunter2@{}", "http://{}/?hunter2", "http://{}x", ""]
)
def test_an_invalid_console_url_is_rejected_without_echoing_it(server: Server, form: str) -> None:
    done = run("tasks", "list", "--console", form.format(server.url.removeprefix("http://")))
    assert done.returncode == 2 and "http://HOST:PORT" in done.stderr
    assert "hunter2" not in done.stderr and not server.requests


def test_an_invalid_token_is_rejected_without_echoing_it(server: Server, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret\nand more")
    done = run("tasks", "list", "--token-file", str(tmp_path / "token"))
    assert done.returncode == 2 and "secret" not in done.stderr and not server.requests


def test_an_interrupted_download_keeps_the_old_file(server: Server, tmp_path: Path) -> None:
    old = tmp_path / "old"
    old.write_text("old")
    server.responses = [task("success"), response("a part", 200, "Content-Length: 100\r\n")]
    done = run("export", "--topic", "t", "--output", str(old), "--overwrite")
    assert done.returncode == 1 and "kavka export --task t1" in done.stderr
    assert (list(tmp_path.iterdir()), old.read_text()) == ([old], "old")


def test_progress_is_shown_on_a_terminal_until_the_connection_fails(
    server: Server, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    server.responses = [task("executing"), task("executing", done=3), b"", b""]
    assert execute(["capacity", "threshold", "90"]) == 1
    text = capsys.readouterr().err
    assert text.startswith("\rTask t1: 25 %\rTask t1: 75 %\r")
    assert text.endswith("kavka tasks wait t1\n")


def test_a_task_is_awaited_across_a_restart_of_the_console(server: Server) -> None:
    server.responses = [task("executing"), b"", task("success")]
    assert run("tasks", "wait", "t1").returncode == 0


def test_ctrl_c_reports_that_the_task_is_still_running(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(seconds: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("kavka.cli.rest.console_tasks.time", type("Time", (), {"sleep": interrupt}))
    server.responses = [task("executing")]
    done = run("tasks", "wait", "t1")
    assert done.returncode == 130 and done.stderr.endswith("kavka tasks wait t1\n")


def test_brokers_missing_from_a_report_are_named(server: Server) -> None:
    brokers = [{"broker": 1, "policy": "time_base"}, {"broker": 2, "error": "it is down"}]
    report = {"brokers": brokers, "full_ms": {1: 1_600_000_000_000}, "deletions": [], "missing": {}}
    server.responses = [response(report)]
    done = run("capacity", "show")
    assert done.stdout.splitlines()[1].endswith(" 2020-09-13")
    assert done.returncode == 1 and "Skipped broker 2" in done.stderr


@pytest.mark.parametrize(
    ("command", "responses", "hint"),
    [
        ("tasks wait t1", [task("executing"), b"", b""], "tasks wait t1"),
        ("tasks wait t1", [response({"error": {"code": "X", "message": "No"}}, 404)], "tasks list"),
        (
            "export --topic t --output out --overwrite",
            [task("success"), response("a part", 200, "Content-Length: 100\r\n")],
            "export --task t1 --output out --overwrite",
        ),
        (
            "export --topic t --output out --keep",
            [task("success", result={"bytes": 5, "missing": 0}), response("all")],
            "tasks delete t1",
        ),
    ],
)
def test_a_suggested_command_reaches_the_same_console(
    server, tmp_path, monkeypatch, command, responses, hint
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("my token").write_text(TOKEN)
    Path("ca.crt").touch()
    server.responses = list(responses)
    options = f"--console {server.url} --token-file 'my token' --ca-file ca.crt"
    done = run(*shlex.split(f"{command} {options}"))
    assert f"run: kavka {hint} {options}\n" in done.stdout + done.stderr
