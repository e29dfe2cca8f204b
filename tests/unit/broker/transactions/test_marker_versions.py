"""The version of WriteTxnMarkers that a coordinator sends to other brokers."""

import asyncio
from types import SimpleNamespace

import pytest

from kavka.broker.requests.apis import offered_versions
from kavka.broker.transactions.marker_transport import NetworkMarkerChannel
from kavka.broker.transactions.marker_writer import TxnMarker
from kavka.protocol.messages.k18_api_versions import ApiVersion, ApiVersionsResponse
from kavka.protocol.messages.k27_write_txn_markers import WriteTxnMarkersResponse
from kavka.protocol.topics import TopicPartition

KEY = 27


class Connection:
    """A connection to a broker that offers WriteTxnMarkers up to version ``newest``."""

    closed = False

    def __init__(self, newest):
        self.newest = newest
        self.version_queries = 0
        self.sent = []

    async def send(self, request, response_class, version):
        if response_class is ApiVersionsResponse:
            self.version_queries += 1
            return ApiVersionsResponse(api_keys=[ApiVersion(api_key=KEY, max_version=self.newest)])
        self.sent.append((version, request.markers[0].transaction_version))
        return WriteTxnMarkersResponse()


def send_two_markers_on_each(connections, fixed_versions=None):
    async def run():
        async def connect(address):
            return connection

        peers = SimpleNamespace(
            fixed_versions=fixed_versions, connect=connect, address=lambda metadata, node: node
        )
        channel = NetworkMarkerChannel(1, None, peers, None)
        for connection in connections:
            for _ in range(2):
                done = asyncio.get_running_loop().create_future()
                marker = TxnMarker(7, 1, True, 0, 2)
                channel.write(2, marker, [TopicPartition("t", 0)], done.set_result)
                await done
            connection.closed = True

    asyncio.run(run())


def test_each_connection_gets_the_newest_version_that_both_brokers_know():
    connections = [Connection(newest) for newest in (1, 2, 0, 3)]
    send_two_markers_on_each(connections)
    assert [each.sent for each in connections] == [[(version, 2)] * 2 for version in (1, 2, 0, 2)]
    assert [each.version_queries for each in connections] == [1] * 4


def test_the_inter_broker_protocol_version_fixes_version_0():
    connection = Connection(2)
    send_two_markers_on_each([connection], fixed_versions={})
    assert [version for version, _ in connection.sent] == [0, 0]
    assert connection.version_queries == 0


@pytest.mark.parametrize(("compatibility", "newest"), [("latest", 2), ("2.3.0", 0), ("1.1.0", 0)])
def test_compatibility_caps_the_offered_version(compatibility, newest):
    assert offered_versions(compatibility)[KEY] == (0, newest)
