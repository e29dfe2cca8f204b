"""A test of whether other brokers serve new connections, for a client that cannot reach them.

A registration or an ISR is no such evidence: both outlast a broker that was killed or is frozen.
"""

import asyncio
from collections.abc import Iterable
from contextlib import closing
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import KafkaError, MalformedFrame
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.replication.metadata import MetadataCache

_SECONDS: Final = 3.0


async def probe_peers(
    peers: "Peers", metadata: "MetadataCache", broker_ids: Iterable[int]
) -> list[int]:
    """Probe each of the brokers once, and return the ids of those that have responded."""
    registered = sorted(metadata.brokers.keys() & broker_ids)
    results = await asyncio.gather(*(_responds(peers, metadata, each) for each in registered))
    return [each for each, responds in zip(registered, results, strict=True) if responds]


async def _responds(peers: "Peers", metadata: "MetadataCache", broker_id: int) -> bool:
    address = peers.address(metadata, broker_id)
    if address is None:
        return False
    try:
        async with asyncio.timeout(_SECONDS):
            with closing(await peers.connect(address)) as client:
                # The kernel also accepts connections for a frozen process.
                await client.send(ApiVersionsRequest(), ApiVersionsResponse, version=0)
    except BrokerUnavailable, KafkaError, MalformedFrame, TimeoutError:
        return False
    return True
