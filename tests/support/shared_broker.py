"""Fixtures for tests of the client and its users: one broker per file, and unique topic names."""

import itertools
import re
import socket
from collections.abc import Iterator

import pytest

from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker

_NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A shared broker with retention turned off.

    ACLs are enabled, but anonymous clients are super users. A second listener uses SASL and accepts
    the user alice.
    """
    settings = {
        **secured.settings(["alice"]),
        "super.users": f"User:{secured.ADMIN};User:ANONYMOUS",
        "log.retention.ms": "-1",
        "offsets.topic.num.partitions": "3",
    }
    with running_broker(tmp_path_factory.mktemp("broker") / "data", settings) as process:
        yield process


@pytest.fixture
def topic(request: pytest.FixtureRequest) -> str:
    """A topic name that is unique to this test."""
    stem = re.sub(r"[^A-Za-z0-9]+", "-", request.node.name).strip("-")[:80]
    return f"{stem}-{next(_NUMBERS)}"


@pytest.fixture
def closed_address() -> Iterator[str]:
    """A loopback address that refuses connections. The port stays bound, so no other test gets
    it.
    """
    with socket.socket() as own:
        own.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{own.getsockname()[1]}"
