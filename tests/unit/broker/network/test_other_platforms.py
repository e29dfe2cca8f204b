"""The network layer under the socket rules of macOS and Windows, simulated on any system."""

import errno
import socket
from typing import Any

import pytest

from kavka.broker.network.admission import Admission, AdmissionLimits, limits_of
from kavka.broker.network.listeners import Listener, ListenError
from kavka.config.broker import BrokerConfig
from kavka.runtime import platform
from kavka.runtime.clock import ManualClock

from .conftest import ENDPOINT, Command, Network, frame


def test_responses_arrive_whole_without_sendmsg(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(platform.sockets, "_HAS_SENDMSG", False)
    monkeypatch.setattr(platform, "MSG_MORE", 0)
    monkeypatch.setattr(socket.socket, "sendmsg", None, raising=False)
    client, _ = network.client(tcp=True)
    network.exchange(client, frame(Command.PARK, 1))
    parts = [bytes([n]) * 100_000 for n in range(30)]
    network.service.parked[1].complete(parts)
    assert network.read(client, 3_000_000) == b"".join(parts)


@pytest.mark.parametrize("code", [errno.ENETRESET, errno.ESHUTDOWN, errno.EPROTOTYPE])
def test_a_lost_peer_is_not_logged_whatever_the_error_number(lines, code: int) -> None:
    network = Network()
    _, connection = network.client()
    connection.lost(OSError(code, "lost"))
    assert connection.closed
    assert lines() == []
    network.close()


def test_windows_accepts_no_more_connections_than_select_can_watch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(platform, "WINDOWS", True)
    assert limits_of(BrokerConfig({}), []).maximum == 480
    assert limits_of(BrokerConfig({"max.connections": "9"}), []).maximum == 9


def test_windows_reports_an_exclusive_port_as_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    class Denied(socket.socket):
        def bind(self, address: Any) -> None:
            assert not self.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)
            raise OSError(errno.EACCES, "forbidden")

    monkeypatch.setattr(platform, "WINDOWS", True)
    monkeypatch.setattr(platform.sockets, "WINDOWS", True)
    admission = Admission(AdmissionLimits(), ManualClock())
    listener = Listener(ENDPOINT, Network().manager, admission, open_socket=Denied)
    with pytest.raises(ListenError, match="taken by another process or reserved") as raised:
        listener.bind()
    assert raised.value.taken


def test_a_connection_accepted_without_an_address_is_dropped() -> None:
    class NoAddress(socket.socket):
        def accept(self) -> Any:
            return super().accept()[0], None

    network, admission = Network(), Admission(AdmissionLimits(), ManualClock())
    listener = Listener(ENDPOINT, network.manager, admission, open_socket=NoAddress)
    listener.bind()
    listener.listen()
    with socket.create_connection(listener.address, timeout=10) as client:
        network.loop.settle()
        assert client.recv(1) == b""
    assert admission.total == 0
    listener.close()
