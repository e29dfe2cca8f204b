"""Consumer that reads the partitions which its group assigns to it, and commits their offsets."""

import asyncio
from contextlib import suppress
from typing import Final

from kavka.client.admin.groups import committed_offsets
from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Fetched
from kavka.client.consumer.fetcher import discard
from kavka.client.consumer.membership import REJOIN_ERRORS, ClassicMember, ConsumerMember
from kavka.client.consumer.tail import TailReader
from kavka.client.errors import unwrap
from kavka.client.properties import ConsumerProperties
from kavka.client.transient import is_transient, suppress_transient
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable

_LEAVE_SECONDS: Final = 3.0  # an abandoned JoinGroup can block the connection for minutes


class GroupReader:
    """Group membership around a :class:`TailReader`. Kafka's ``ConsumerCoordinator``.

    :meth:`poll` and :meth:`close` commit the reader's positions, so the caller must have processed
    all earlier records, or moved the positions back.
    """

    def __init__(
        self, cluster: ClusterClient, group: str, reader: TailReader, properties: ConsumerProperties
    ) -> None:
        self._cluster = cluster
        self._group = group
        self._reader = reader
        self._properties = properties
        kind = ClassicMember if properties.protocol == "classic" else ConsumerMember
        self._member = kind(cluster, group, properties)
        self._heartbeats: asyncio.Task[None] | None = None  # None until a join has completed
        self._now = asyncio.get_running_loop().time
        self._last_commit = self._now()

    async def poll(self) -> dict[TopicPartition, Fetched]:
        """Rebalance and commit if it is time to, then poll the reader. Raises KafkaError."""
        with suppress_transient(self._reader.report):
            await self._reader.refresh()
            has_ended = self._heartbeats is None or self._heartbeats.done()
            if has_ended or self._member.topics != self._reader.topics:
                await self._rebalance()
            elif self._now() - self._last_commit >= self._properties.commit_interval:
                await self._commit()
            return await self._reader.poll()
        await self._reader.back_off()
        return {}

    async def close(self) -> Exception | None:
        """Commit, and leave the group. Return the error if the commit failed."""
        try:
            return await self._commit()
        except (KafkaError, BrokerUnavailable) as error:
            return error
        finally:
            if self._heartbeats is not None:
                discard(self._heartbeats)
            with suppress(KafkaError, BrokerUnavailable, TimeoutError):
                async with asyncio.timeout(_LEAVE_SECONDS):
                    await self._member.leave()

    async def _rebalance(self) -> None:
        reader = self._reader
        if self._heartbeats is not None:
            if not self._heartbeats.cancel():
                self._heartbeats.result()
            await self._commit()
            self._heartbeats = None
        self._member.topics = reader.topics
        tps = await self._member.join()
        reader.unassign(reader.assigned.difference(tps))
        committed = unwrap(await committed_offsets(self._cluster, [self._group]), self._group)
        # A partition that stays is not read again, even if its position could not be committed.
        starts: dict[TopicPartition, int | None] = dict.fromkeys(set(tps) - reader.assigned)
        for tp in committed.keys() & tps:
            if committed[tp].offset > reader.positions.get(tp, -1):
                starts[tp] = committed[tp].offset
        await reader.assign(starts)
        self._heartbeats = asyncio.create_task(self._member.run_heartbeats())

    async def _commit(self) -> Exception | None:
        """Commit the positions. Return an error that a later commit may not have; raise others."""
        offsets = self._reader.readable_positions()
        try:
            if offsets and self._properties.auto_commit and self._heartbeats is not None:
                await self._member.commit(offsets)
        except (KafkaError, BrokerUnavailable) as error:
            is_rebalancing = isinstance(error, KafkaError) and error.code in REJOIN_ERRORS
            if is_rebalancing or is_transient(error):
                return error
            raise
        finally:
            self._last_commit = self._now()
        return None
