"""``/metrics`` counts the connections that a listener rejects."""

import socket
from pathlib import Path

from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import running_broker
from tests.support.browser import Browser
from tests.support.metric_series import of, scrape
from tests.support.wire import WireClient


def test_rejected_and_misdirected_connections_are_counted(tmp_path: Path) -> None:
    settings = {"max.connections.per.ip.overrides": "127.0.0.2:0", "instance.flavour": "100"}
    with running_broker(tmp_path / "data", {**ANYWHERE, **settings}) as broker:
        address = ("127.0.0.1", broker.port)
        for _ in range(2):
            with socket.create_connection(address, 60, ("127.0.0.2", 0)) as rejected:
                assert rejected.recv(1) == b""
        with socket.create_connection(address, 60) as browser:
            browser.sendall(b"GET / HTTP/1.1\r\n\r\n")
            assert browser.recv(1) == b""
        found = scrape(Browser(broker.console))
        assert of(found, "kavka_connections_refused_total", listener="PLAINTEXT") == 2
        assert of(found, "kavka_connections_misdirected_total", listener="PLAINTEXT") == 1
        with WireClient(broker.port) as client:
            health = client.call(DescribeHealthRequest(), DescribeHealthResponse, 0)
        assert health.bandwidth == 100_000_000  # the limit that the bandwidth alarm uses
