"""Identification of the local OS user and program that opened a connection."""

import os
import socket
import subprocess
from contextlib import ExitStack

import pytest

from kavka.management.http import peer
from kavka.management.http.peer import is_from_relay, user_of
from kavka.runtime import platform
from tests.support.prerequisites import needs_programs


@pytest.mark.parametrize(
    ("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")]
)
def test_the_uid_of_a_local_client_is_found(family: socket.AddressFamily, host: str) -> None:
    with socket.socket(family) as listening:
        listening.bind((host, 0))
        listening.listen()
        with socket.socket(family) as client:
            client.connect(listening.getsockname())
            accepted, address = listening.accept()
            with accepted:
                scope = {"client": address[:2], "server": accepted.getsockname()[:2]}
                assert user_of(scope) == os.geteuid()
                client.close()  # the kernel may still list the socket, without an owner
                assert user_of(scope) is None
                assert user_of({**scope, "client": ("192.0.2.1", 1)}) is None


def test_an_ipv6_socket_connected_to_an_ipv4_listener_is_identified() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket(socket.AF_INET6) as one:
        one.connect(("::ffff:127.0.0.1", listening.getsockname()[1]))
        accepted, address = listening.accept()
        with accepted:
            assert user_of({"client": address, "server": accepted.getsockname()}) == os.geteuid()


@pytest.fixture(params=["visible", "hidden", "without /proc"])
def system(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The ways in which a process can be inspected. Other users' processes are hidden."""
    if request.param == "without /proc":
        monkeypatch.setattr(platform, "HAS_PROC", False)
    elif not platform.HAS_PROC:
        pytest.skip("needs /proc")
    elif request.param == "hidden":
        holds = peer._holds
        monkeypatch.setattr(
            peer, "_holds", lambda pid, found: holds(pid, found) if pid == os.getpid() else None
        )


def accept(listener: socket.socket, stack: ExitStack) -> dict:
    """Accept a connection, and return the server's ASGI scope."""
    accepted, address = listener.accept()
    return {"client": address, "server": stack.enter_context(accepted).getsockname()}


@needs_programs("socat")
@pytest.mark.usefixtures("system")
def test_only_the_connections_of_a_relay_program_are_from_a_relay() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        command = ["socat", "-", "TCP:{}:{}".format(*listener.getsockname())]
        stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE))
        relayed = accept(listener, stack)
        # This process is a server too, which does not make it a relay.
        client = stack.enter_context(socket.create_connection(listener.getsockname()))
        direct = accept(listener, stack)
        assert (is_from_relay(relayed), is_from_relay(direct)) == (True, False)
        client.close()
        assert is_from_relay(direct), "a relay cannot hide by closing its connection"
