"""Fixtures for a broker with ACLs, and for its users' connections."""

from collections.abc import Iterator

import pytest

from tests.support.acl_cases import TOPIC
from tests.support.acl_requests import DESCRIBE_ALL, USERS, Users, client, create_topics, grant
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.secured import settings


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    data = tmp_path_factory.mktemp("acl") / "data"
    how = {**settings(USERS[1:]), "delegation.token.master.key": "master-secret"}
    with running_broker(data, how) as process:
        with client(process, "admin") as admin:
            create_topics(admin, TOPIC)
            grant(admin, "describer", DESCRIBE_ALL)
        yield process


@pytest.fixture
def users(broker: BrokerProcess) -> Iterator[Users]:
    connected = Users(broker)
    yield connected
    for wire in connected.values():
        wire.socket.close()
