"""The lanes into which a running broker puts heartbeats, so that producers cannot delay them."""

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.network import lanes
from kavka.broker.network.connection import Connection
from kavka.protocol import keys
from tests.support.wire import WireClient


@pytest.fixture(scope="module")
def port():
    with EmbeddedBroker({}) as broker:
        yield int(broker.bootstrap.rpartition(":")[2])


@pytest.mark.parametrize(
    ("key", "version", "client_id", "lane"),
    [
        pytest.param(12, 4, "app", lanes.COORDINATION, id="classic group"),
        pytest.param(68, 1, "app", lanes.COORDINATION, id="consumer group"),
        pytest.param(76, 1, "app", lanes.COORDINATION, id="share group"),
        pytest.param(18, 0, "2", lanes.CLUSTER, id="broker"),
        pytest.param(18, 0, "app", lanes.OTHER, id="no heartbeat"),
    ],
)
def test_the_lane_of_a_heartbeat(port, monkeypatch, key, version, client_id, lane) -> None:
    opened, create = [], Connection.__init__

    def record(connection, *arguments, **options) -> None:
        create(connection, *arguments, **options)
        opened.append(connection)

    monkeypatch.setattr(Connection, "__init__", record)
    request, response = keys.message_classes(key)
    with WireClient(port, client_id=client_id) as client:
        client.call(request(), response, version)
        assert [each.lane for each in opened] == [lane]
    assert lane is not lanes.PRODUCE
