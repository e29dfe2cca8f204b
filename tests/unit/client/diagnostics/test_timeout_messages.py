"""A timeout is reported as such, although TimeoutError has no message."""

import asyncio
import logging

import pytest

from kavka.client.admin import statistics
from kavka.client.diagnostics import connectivity
from kavka.client.settings import parse_settings
from kavka.wire_client import BrokerAddress


async def time_out(*args: object, **kwargs: object) -> None:
    raise TimeoutError


def test_a_metrics_timeout_is_logged_with_its_reason(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(statistics, "read_broker", time_out)
    with caplog.at_level(logging.INFO, "kavka.management"):
        assert asyncio.run(statistics._try_read_broker(None, 2)) is None
    assert "Failed to read broker metrics: timed out broker=2" in caplog.text


def test_a_tls_handshake_timeout_is_diagnosed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asyncio.BaseEventLoop, "create_connection", time_out)
    settings = parse_settings({"security.protocol": "SSL"})
    finding = asyncio.run(connectivity._handshake(settings, BrokerAddress(-1, "127.0.0.1", 1)))
    assert finding.detail == "the port is open, but the broker does not respond"
