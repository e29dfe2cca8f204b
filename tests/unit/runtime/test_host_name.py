"""Certificates and mail use the machine's name, but do not wait long for it."""

import socket
import threading
from email.message import EmailMessage
from types import SimpleNamespace

import pytest

from kavka.management.alarms import mail
from kavka.runtime import host_name
from tests.support.cli import run


@pytest.fixture
def reverse_lookup(monkeypatch):
    """A function that sets the result of the lookup. With None, it lasts until the test ends."""
    ended = threading.Event()

    def hang():
        ended.wait(30)
        return "too-late.example"

    def set_result(name):
        monkeypatch.setattr(socket, "getfqdn", hang if name is None else lambda: name)

    monkeypatch.setattr(socket, "gethostname", lambda: "laptop")
    monkeypatch.setattr(host_name, "_LOOKUP_SECONDS", 1.0)
    host_name._names.cache_clear()
    yield set_result
    ended.set()
    host_name._names.cache_clear()


@pytest.mark.parametrize(
    ("found", "names"), [(None, "laptop"), ("alias.example", "alias.example, laptop")]
)
def test_a_certificate_has_the_name_that_is_found_in_time(reverse_lookup, tmp_path, found, names):
    reverse_lookup(found)
    done = run("certs", "generate", "--dir", str(tmp_path))
    assert f"valid for {names}, localhost, " in done.stdout, done.stderr


@pytest.mark.parametrize(
    ("found", "name"), [(None, b"[127.0.0.1]"), ("alias.example", b"alias.example")]
)
def test_mail_is_sent_under_the_name_that_is_found_in_time(reverse_lookup, found, name):
    reverse_lookup(found)
    greetings = []

    def refuse_after_greeting(server):
        with server.accept()[0] as client, client.makefile("rb") as lines:
            client.sendall(b"220 ready\r\n")
            greetings.append(lines.readline().split())

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=refuse_after_greeting, args=(server,), daemon=True).start()
        address = f"127.0.0.1:{server.getsockname()[1]}"
        target = SimpleNamespace(server=address, security="none", user=None)
        with pytest.raises(OSError, match="closed"):
            mail.submit(target, EmailMessage(), ["ops@example.org"], 60)
    assert greetings == [[b"ehlo", name]]
