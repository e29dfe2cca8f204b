"""The other brokers, with which this broker may share a volume."""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.config import siblings
from kavka.protocol.messages.k30017_trim_volume import TrimVolumeRequest, TrimVolumeResponse
from kavka.runtime import platform

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.config.broker import BrokerConfig
    from kavka.replication.metadata import MetadataCache

_TIMEOUT_SECONDS: Final = 3.0  # meanwhile, producers keep filling the volume
_SILENT_RETRY_SECONDS: Final = 60.0


async def context_switches() -> int:
    """Return the kernel's count of context switches since its boot, or 0 if it is unknown."""
    return await asyncio.to_thread(platform.context_switches)


class HostNeighbours:
    """The ``Neighbours`` of a broker in a cluster.

    Any other broker may be on this host, because each container has a host name of its own.
    The boot id does not tell, because a machine that was cloned while it ran has the same. So a
    broker with another host name must report a count of context switches that lies between this
    kernel's counts before and after the request.
    """

    def __init__(
        self, config: "BrokerConfig", node_id: int, peers: "Peers", metadata: "MetadataCache"
    ) -> None:
        self._config = config
        self._node_id = node_id
        self._peers = peers
        self._metadata = metadata
        self._elsewhere: set[int] = set()  # on other machines, so that no trim waits for them
        self._here: set[int] = set()  # have taken part, so that every trim waits for them
        metadata.on_brokers_changed(self._forget_stopped)

    def _forget_stopped(self) -> None:
        self._elsewhere.intersection_update(self._metadata.brokers)
        self._here.intersection_update(self._metadata.brokers)

    def ids(self) -> list[int]:
        return sorted(self._metadata.brokers.keys() - self._elsewhere - {self._node_id})

    def lacks_sibling(self, present: Collection[int]) -> bool:
        step = self._config.get_int(siblings.STEP)
        found = [node for node in present if (node - self._node_id) % step == 0]
        return len(found) < siblings.running_count(self._config) - 1

    async def send(
        self, requests: Mapping[int, TrimVolumeRequest]
    ) -> dict[int, TrimVolumeResponse]:
        responses = {}
        silent = set(requests)
        client = InterBrokerClient(self._peers, self._metadata)
        before = await context_switches()

        async def send_to(node: int) -> None:
            response = await client.send(node, requests[node], TrimVolumeResponse, 0)
            silent.remove(node)
            if response is None or response.error_code:
                return
            if self._has_same_host(node) or await self._check_kernel(node, before, response):
                responses[node] = response

        with closing(client), suppress(TimeoutError):
            async with asyncio.timeout(_TIMEOUT_SECONDS):
                await asyncio.gather(*map(send_to, requests))
        self._here.update(responses)
        for node in silent - self._here:
            if not self._has_same_host(node):
                self._assume_elsewhere_for_now(node)
        return responses

    def _assume_elsewhere_for_now(self, node: int) -> None:
        self._elsewhere.add(node)
        asyncio.get_running_loop().call_later(_SILENT_RETRY_SECONDS, self._elsewhere.discard, node)

    def _has_same_host(self, node: int) -> bool:
        own = self._peers.address(self._metadata, self._node_id)
        other = self._peers.address(self._metadata, node)
        return own is not None and other is not None and own.host == other.host

    async def _check_kernel(self, node: int, before: int, response: TrimVolumeResponse) -> bool:
        """Return whether a broker is known to share this kernel, and note one that does not."""
        after = await context_switches()
        if 0 in (before, response.context_switches, after):
            return False
        is_shared = before <= response.context_switches <= after
        if not is_shared:
            self._elsewhere.add(node)
        return is_shared
