"""Fixtures for the client tests: one broker per file, and unique topic names."""

import itertools
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.broker_process import BrokerProcess, running_broker

_KAFKAJS = "kafkajs@2.2.4"
_NUMBERS = itertools.count(1)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if "tests/clients/" in str(item.path):
            item.add_marker(pytest.mark.clients)


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A shared broker that tests must not reconfigure.

    It has default settings except that retention is off. The broker runs long enough for retention
    checks to start, and some tests write records with timestamps from 2020.
    """
    settings = {"log.retention.ms": "-1"}
    with running_broker(tmp_path_factory.mktemp("broker") / "data", settings) as process:
        yield process


@pytest.fixture(scope="session")
def kafkajs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install KafkaJS and return its directory."""
    directory = tmp_path_factory.mktemp("node")
    command = [
        "npm",
        "install",
        "--silent",
        "--no-audit",
        "--no-fund",
        "--prefer-offline",
        _KAFKAJS,
    ]
    subprocess.run(command, cwd=directory, check=True, timeout=300)
    return directory / "node_modules" / "kafkajs"


@pytest.fixture
def topic_name(request: pytest.FixtureRequest) -> Callable[[], str]:
    """Return a function that generates topic names no other test uses."""
    stem = re.sub(r"[^A-Za-z0-9]+", "-", request.node.name).strip("-")[:80]
    return lambda: f"{stem}-{next(_NUMBERS)}"


@pytest.fixture
def topic(topic_name: Callable[[], str]) -> str:
    """A topic name that is unique to this test."""
    return topic_name()
