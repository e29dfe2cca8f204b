"""The undocumented parts of ``http.client`` and uvicorn that Kavka assigns to still have an effect.

An assignment to an attribute that was renamed raises no error. ``check_uvicorn`` covers the parts
that Kavka reads, whenever a server starts.
"""

import asyncio
import http.client
import io
from unittest.mock import Mock

import pytest
import uvicorn.config

from kavka.management.http.libraries import H11Protocol, ServerState
from kavka.runtime import http_client


def test_http_client_uses_our_socket_and_response_class(monkeypatch):
    sockets = Mock()
    sockets.create_connection.return_value.makefile.return_value = io.BytesIO(
        b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
    )
    monkeypatch.setattr(http_client, "socket", sockets)
    monkeypatch.setattr(http.client.socket, "create_connection", Mock(side_effect=AssertionError))
    client = http_client.HttpClient(http_client.Origin("http", "127.0.0.1", 80), timeout=1)
    response = client.send("GET", "/")
    assert (response.status, response.length) == (200, 2)


def test_http_client_can_be_kept_from_reconnecting():
    connection = http.client.HTTPConnection("127.0.0.1")
    connection.connect = Mock(side_effect=AssertionError)
    connection.auto_open = False
    with pytest.raises(http.client.NotConnected):
        connection.request("GET", "/")


def test_uvicorn_has_the_loggers_that_kavka_replaces():
    config = uvicorn.Config(Mock(), interface="asgi3", ws="none", log_config=None)
    connection = H11Protocol(config, ServerState(), {}, Mock(asyncio.AbstractEventLoop))
    assert {"logger", "access_log"} <= vars(connection).keys()
    assert uvicorn.config.logger.name == "uvicorn.error"
