"""Servers on loopback that Kavka sends to: a webhook, a mail server and a forward proxy."""

import json
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

from aiosmtpd.controller import Controller

from kavka.management.alarms.channels import Mail
from tests.support.broker_process import free_port, wait_for


class Request(NamedTuple):
    path: str
    headers: Message
    body: bytes


class Hook(ThreadingHTTPServer):
    """An HTTP server that records requests, and responds with ``interim``, ``status``, ``body``."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", free_port()), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}/hook"
        self.interim, self.status, self.body = b"", 204, b""
        self.headers: dict[str, str] = {}
        self.may_respond = threading.Event()
        self.may_respond.set()
        self.requests: list[Request] = []
        self.accepted: list[dict] = []

    def wait_for(self, count: int) -> None:
        wait_for(f"{count} notifications", lambda: len(self.accepted) >= count)


class _Handler(BaseHTTPRequestHandler):
    server: Hook

    def do_POST(self) -> None:
        hook = self.server
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        hook.requests.append(Request(self.path, self.headers, body))
        hook.may_respond.wait()
        if body and hook.status < 300:
            hook.accepted.append(json.loads(body))
        self.wfile.write(hook.interim)
        self.send_response(hook.status, f"About {self.path}")
        for name, value in hook.headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(hook.body)

    do_GET = do_POST

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def running_hook(tls: ssl.SSLContext | None = None) -> Iterator[Hook]:
    with Hook(tls) as hook:
        threading.Thread(target=hook.serve_forever, args=(0.01,)).start()
        try:
            yield hook
        finally:
            hook.may_respond.set()
            hook.shutdown()


class ReceivedMail(NamedTuple):
    recipients: list[str]
    text: str


class Mailbox:
    """An aiosmtpd handler that records mails, and refuses the recipients in ``refusals``."""

    def __init__(self) -> None:
        self.port = free_port()
        self.mails: list[ReceivedMail] = []
        self.refusals: dict[str, str] = {}
        self.quit_reply = "221 Bye"

    def target(self, *recipients: str, security: str = "none", **login: str) -> Mail:
        return Mail(f"127.0.0.1:{self.port}", "kavka@x.test", list(recipients), security, **login)

    async def handle_RCPT(self, server, session, envelope, address, options) -> str:
        if address not in self.refusals:
            envelope.rcpt_tos.append(address)
        return self.refusals.get(address, "250 OK")

    async def handle_DATA(self, server, session, envelope) -> str:
        self.mails.append(ReceivedMail(envelope.rcpt_tos, envelope.content.decode()))
        return "250 OK"

    async def handle_QUIT(self, server, session, envelope) -> str:
        return self.quit_reply


@contextmanager
def running_mailbox(mailbox: Mailbox | None = None, **options: object) -> Iterator[Mailbox]:
    mailbox = mailbox or Mailbox()
    server = Controller(mailbox, "127.0.0.1", mailbox.port, ready_timeout=60, **options)
    server.start()
    try:
        yield mailbox
    finally:
        server.stop()


class Tinyproxy(NamedTuple):
    address: str
    log: Path


@contextmanager
def running_tinyproxy(directory: Path, user: str, password: str) -> Iterator[Tinyproxy]:
    port, config, log = free_port(), directory / "tinyproxy.conf", directory / "tinyproxy.log"
    config.write_text(
        f"Listen 127.0.0.1\nPort {port}\nTimeout 60\nMaxClients 10\nBasicAuth {user} {password}\n"
        f'LogLevel Connect\nLogFile "{log}"\n'
    )

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["tinyproxy", "-d", "-c", config]) as process:
        try:
            wait_for("tinyproxy", is_listening)
            yield Tinyproxy(f"127.0.0.1:{port}", log)
        finally:
            process.kill()
