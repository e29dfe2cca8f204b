"""Two brokers that the tests of a file share."""

import uuid
from collections.abc import Iterator

import pytest

from kavka.client.copy.copier import Copier
from tests.support.broker_process import BrokerProcess, running_broker

SETTINGS = {
    "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
    "super.users": "User:ANONYMOUS",
    "group.initial.rebalance.delay.ms": "0",
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "100",
}


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """The source, on which neither retention nor compaction runs."""
    settings = SETTINGS | {
        "log.retention.hours": "168",
        "log.retention.check.interval.ms": "86400000",
        "log.cleaner.enable": "false",
    }
    with running_broker(tmp_path_factory.mktemp("old") / "data", settings) as broker:
        yield broker


@pytest.fixture(scope="module")
def new(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """The target, on which both run all the time."""
    settings = SETTINGS | {"log.cleaner.backoff.ms": "100"}
    with running_broker(tmp_path_factory.mktemp("new") / "data", settings) as broker:
        yield broker


@pytest.fixture
def topic() -> str:
    """An unused name for a topic or a group."""
    return f"t{uuid.uuid4().hex[:8]}"


@pytest.fixture
def without_markers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make copies as 0.5.0 stored them: with empty batches in place of markers."""
    gaps = Copier._gaps
    monkeypatch.setattr(
        Copier, "_gaps", lambda *given: gaps(*given)._replace(accepts_markers=False)
    )
