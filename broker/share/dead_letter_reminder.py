"""The reminder that makes leaders write the dead letters of groups that no consumer is fetching.

A leader loads a share partition when a consumer fetches from it. After a restart or a leader
change, only the share coordinator knows that some records still wait for their dead letters.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.broker.share.state.model import SharePartitionKey
from kavka.protocol.messages.k30016_resume_dead_letters import (
    ResumeDeadLettersRequest,
    ResumeDeadLettersResponse,
    WaitingPartition,
)

if TYPE_CHECKING:
    from kavka.broker.share.fetch.services import ShareFetchServices
    from kavka.broker.share.state.coordinator import ShareCoordinator

_INTERVAL_SECONDS: Final = 5.0


async def remind_leaders(
    broker: "ShareFetchServices",
    coordinator: "ShareCoordinator",
    resume_here: Callable[[SharePartitionKey], None],
) -> None:
    """Periodically tell each leader which of its share partitions have waiting records."""
    client = None if broker.peers is None else InterBrokerClient(broker.peers, broker.metadata)
    try:
        while True:
            await asyncio.sleep(_INTERVAL_SECONDS)
            remote: dict[int, list[WaitingPartition]] = {}
            for key in await coordinator.archiving(broker.group_configs.with_dead_letters()):
                topic = broker.metadata.topic_name(key.topic_id)
                state = None if topic is None else broker.metadata.partition(topic, key.partition)
                if state is not None and state.leader == broker.node_id:
                    resume_here(key)
                elif state is not None and broker.metadata.is_alive(state.leader):
                    remote.setdefault(state.leader, []).append(WaitingPartition(**key._asdict()))
            if client is not None:
                await asyncio.gather(*(_send(client, *each) for each in remote.items()))
    finally:
        if client is not None:
            client.close()


async def _send(client: InterBrokerClient, leader: int, waiting: list[WaitingPartition]) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(_INTERVAL_SECONDS):
            request = ResumeDeadLettersRequest(partitions=waiting)
            await client.send(leader, request, ResumeDeadLettersResponse, 0)
