"""The other brokers, with which this broker may share a volume."""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.config import siblings
from kavka.protocol.messages.k30017_trim_volume import TrimVolumeRequest, TrimVolumeResponse

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.config.broker import BrokerConfig
    from kavka.replication.metadata import MetadataCache

_TIMEOUT_SECONDS: Final = 3.0  # meanwhile, producers keep filling the volume


class HostNeighbours:
    """The ``Neighbours`` of a broker in a cluster.

    Any other broker may be on this host, because each container has a host name of its own.
    """

    def __init__(
        self, config: "BrokerConfig", node_id: int, peers: "Peers", metadata: "MetadataCache"
    ) -> None:
        self._config = config
        self._node_id = node_id
        self._peers = peers
        self._metadata = metadata

    def ids(self) -> list[int]:
        return [node for node in self._metadata.brokers if node != self._node_id]

    def lacks_sibling(self, present: Collection[int]) -> bool:
        step = self._config.get_int(siblings.STEP)
        found = [node for node in present if (node - self._node_id) % step == 0]
        return len(found) < siblings.running_count(self._config) - 1

    async def send(
        self, requests: Mapping[int, TrimVolumeRequest]
    ) -> dict[int, TrimVolumeResponse]:
        responses = {}
        client = InterBrokerClient(self._peers, self._metadata)

        async def send_to(node: int) -> None:
            response = await client.send(node, requests[node], TrimVolumeResponse, 0)
            if response is not None and not response.error_code:
                responses[node] = response

        with closing(client), suppress(TimeoutError):
            async with asyncio.timeout(_TIMEOUT_SECONDS):
                await asyncio.gather(*map(send_to, requests))
        return responses
