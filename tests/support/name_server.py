"""A replacement for DNS, whose lookups a test can hold."""

import socket
import threading
import time
import uuid

import pytest


class NameServer:
    """The resolver of one new name, ``host``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.host = f"{uuid.uuid4().hex}.test"
        self.answer: list[str] | Exception = ["127.0.0.1"]
        self.delay = 0.0
        self.lookups = 0
        self.responds = threading.Event()
        self.responds.set()
        self._real = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self._getaddrinfo)

    def _getaddrinfo(self, host, *arguments, **options):
        if host != self.host or options.get("flags") == socket.AI_NUMERICHOST:
            return self._real(host, *arguments, **options)
        self.lookups += 1
        time.sleep(self.delay)
        self.responds.wait(60)
        if isinstance(self.answer, Exception):
            raise self.answer
        return [each for ip in self.answer for each in self._real(ip, *arguments, **options)]
