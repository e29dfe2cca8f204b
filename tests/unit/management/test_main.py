"""The management process ends with its broker."""

import os
import socket

from kavka.management.__main__ import _watch_broker


def test_it_exits_if_the_broker_is_killed_with_unread_data(monkeypatch):
    exits = []
    monkeypatch.setattr(os, "_exit", exits.append)
    console, broker = socket.socketpair()
    with console:
        console.send(b"x")
        broker.close()
        _watch_broker(console)
    assert exits == [0]
