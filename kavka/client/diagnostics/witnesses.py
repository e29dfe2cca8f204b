"""The evidence of other brokers on a broker that ``kavka doctor`` cannot reach.

From one client, a firewall looks like a failed host. The brokers that do respond tell the two
apart, by connecting to that broker's inter-broker listener.
"""

import asyncio
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from kavka.client.connection import ClusterClient
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.wire_client import BrokerUnavailable

_SECONDS: Final = 10.0  # a witness waits for its probes, and then for ZooKeeper


class Unreached(NamedTuple):
    """The registered brokers that this client cannot reach, except those that are down."""

    running: frozenset[int] = frozenset()  # another broker has just reached them
    unconfirmed: frozenset[int] = frozenset()  # no other broker could try


async def ask_witnesses(witnesses: Iterable[ClusterClient], brokers: Collection[int]) -> Unreached:
    """Let each witness probe the ``brokers``. Closes the witnesses, which must run Kavka."""
    responses = await asyncio.gather(*(_request_probes(each, brokers) for each in witnesses))
    probes = [each for each in responses if each is not None]
    if not probes:
        return Unreached(unconfirmed=frozenset(brokers))
    return Unreached(running=frozenset(node for each in probes for node in each))


async def _request_probes(witness: ClusterClient, brokers: Collection[int]) -> list[int] | None:
    """Return the brokers that respond to a witness, or None if the witness has not probed them."""
    request = DescribeHealthRequest(skip_disks=True, probe_brokers=sorted(brokers))
    try:
        async with witness:
            response = await witness.send(request, DescribeHealthResponse, timeout=_SECONDS)
    except KafkaError, BrokerUnavailable:
        return None
    return response.responding_brokers if response.has_probed else None
