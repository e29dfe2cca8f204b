"""The senders that ``SenderFence`` tells apart, and the bound on what it remembers."""

from types import SimpleNamespace

import pytest

from kavka.broker.requests import sender_fence
from kavka.broker.requests.request import Disconnect
from kavka.broker.requests.sender_fence import SenderFence


def request(client_id, since):
    return SimpleNamespace(client_id=client_id, connection=SimpleNamespace(since=since))


def test_only_an_older_connection_of_the_same_broker_and_channel_is_dropped():
    fence = SenderFence()
    for _ in range(2):
        fence.check(request("1", 2.0), "markers")
    fence.check(request("2", 1.0), "markers")
    fence.check(request("1", 1.0), "share state")
    with pytest.raises(Disconnect):
        fence.check(request("1", 1.0), "markers")


@pytest.mark.parametrize("client_id", ["", "admin", "broker-1-txn-marker-sender", "1" * 11])
def test_other_clients_may_use_several_connections(client_id):
    fence = SenderFence()
    fence.check(request(client_id, 2.0), "markers")
    fence.check(request(client_id, 1.0), "markers")


def test_the_sender_that_has_been_quiet_longest_is_forgotten(monkeypatch):
    monkeypatch.setattr(sender_fence, "_CHANNELS_MAX", 2)
    fence = SenderFence()
    for sender in "1213":
        fence.check(request(sender, 2.0), "markers")
    with pytest.raises(Disconnect):
        fence.check(request("1", 1.0), "markers")
    fence.check(request("2", 1.0), "markers")
