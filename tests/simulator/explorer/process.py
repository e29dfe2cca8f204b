"""A client's process, and the requests that all clients share."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any

from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k01_fetch as k01
from kavka.protocol.messages import k02_list_offsets as k02
from kavka.protocol.messages import k09_offset_fetch as k09
from kavka.protocol.messages import k23_offset_for_leader_epoch as k23
from kavka.protocol.records.batch import Record
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerClient, BrokerUnavailable
from tests.simulator import clients
from tests.simulator.blackouts import client
from tests.simulator.explorer.model import Model, Write
from tests.simulator.explorer.site import Site
from tests.simulator.network import NetworkLoop
from tests.simulator.world import START_MS

CONSUMER, ANY_REPLICA = -1, -2  # replica ids
EARLIEST, LATEST = -2, -1
_CLIENT_MACHINE = 1001
_READS = (
    k01.FetchRequest,
    k02.ListOffsetsRequest,
    k09.OffsetFetchRequest,
    k23.OffsetForLeaderEpochRequest,
)
RETRIABLE = (
    *client.Client.retriable,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.OFFSET_NOT_AVAILABLE,
)


class Client(client.Client):
    """A client that sends the model's writes.

    It keeps its connections, and stays with a leader until a request fails. It then takes the next
    one from a random broker's metadata, which can be stale.
    """

    pause = 0.2
    retriable = RETRIABLE
    attempted_at = 0.0  # when it last chose a leader for a request
    is_from_leader = True  # whether the latest response came from the real leader

    def __init__(self, site: Site, *arguments: Any) -> None:
        super().__init__(site, *arguments)
        self._brokers = clients.Client(0, site.world, site.network, site.nodes)
        self._leaders: dict[str, int | None] = {}

    async def connect(self, topic: str | None) -> BrokerClient:
        """Return the connection to the presumed leader of ``topic``, or else to any broker."""
        if topic is None:
            return await self._brokers.link(self.any_broker())
        if self._leaders.get(topic) is None:
            self._leaders[topic] = self._brokers.leader(TopicPartition(topic, 0))
        if self._leaders[topic] is None:
            raise BrokerUnavailable(f"{topic} has no leader")
        self.attempted_at = self.site.world.now
        return await self._brokers.link(self._leaders[topic])

    async def call(self, topic: str | None, request: Any, kind: Any, version: int) -> Any:
        """Send a request until it succeeds. Raises KafkaError if a client would not retry.

        A stale leader may serve old data and reject valid requests, so only its acknowledgements
        of writes count.
        """
        while True:
            with suppress(BrokerUnavailable):
                link = await self.connect(topic)
                try:
                    response = await self.exchange(link, request, kind, version)
                except KafkaError as error:
                    if error.code not in self.retriable and self._has_led(topic, link):
                        raise
                else:
                    self.is_from_leader = self._has_led(topic, link)
                    if self.is_from_leader or not isinstance(request, _READS):
                        return response
            self._leaders.pop(topic, None)
            await asyncio.sleep(self.pause)

    def _has_led(self, topic: str | None, link: BrokerClient) -> bool:
        if topic is None or self.site.has_led(topic, link.address.node_id, self.attempted_at):
            return True
        self.site.counts["event response of a stale leader"] += 1
        return False

    def any_broker(self) -> int:
        return self.site.world.random.choice([*self.site.nodes])

    async def call_once(self, broker: int, request: Any, version: int) -> Any:
        """Send a request to one broker. Raises BrokerUnavailable and KafkaError."""
        _, kind = keys.message_classes(request.API_KEY)
        with closing(await self.site.network.connect(broker, 3.0)) as link:
            return await self.exchange(link, request, kind, version)

    async def attempt(self, broker: int, request: Any, version: int) -> bool:
        """Send a request to one broker, and return whether it is known to have succeeded."""
        with suppress(BrokerUnavailable, KafkaError):
            await self.call_once(broker, request, version)
            return True
        return False

    def records_of(self, value: list[Write]) -> list[Record]:
        return records_of(value)

    async def list_offset(self, topic: str, timestamp: int) -> int:
        partitions = [k02.ListOffsetsPartition(timestamp=timestamp)]
        topics = [k02.ListOffsetsTopic(name=topic, partitions=partitions)]
        request = k02.ListOffsetsRequest(replica_id=CONSUMER, topics=topics)
        response = await self.call(topic, request, k02.ListOffsetsResponse, 4)
        return response.topics[0].partitions[0].offset


def records_of(writes: list[Write]) -> list[Record]:
    timestamp = START_MS + int(writes[0].sent_at * 1000)
    return [
        Record(index, timestamp, each.key, each.value, (("serial", b"%d" % each.serial),))
        for index, each in enumerate(writes)
    ]


def fetch_request(
    site: Site, topic: str, offset: int, replica_id: int, isolation: int
) -> k01.FetchRequest:
    is_small = "small-fetches" in site.features
    size = site.world.random.choice((1, 500, 2000)) if is_small else 1 << 20
    partition = k01.FetchPartition(fetch_offset=offset, partition_max_bytes=size)
    topics = [k01.FetchTopic(topic=topic, partitions=[partition])]
    return k01.FetchRequest(replica_id=replica_id, isolation_level=isolation, topics=topics)


class Process:
    """An application that does one job at a time, and starts over after an expected error."""

    def __init__(self, model: Model) -> None:
        self.model = model
        self.site = model.site
        self.world = model.site.world
        self._start()

    def _start(self) -> None:
        self.loop = NetworkLoop(self.site.network, _CLIENT_MACHINE, type(self).__name__)
        self.client = Client(self.site)
        self._turn = asyncio.Lock()
        self.jobs = 0
        self.forget()

    def forget(self) -> None:
        """Drop what the application keeps in memory."""

    def expects(self, code: ErrorCode) -> bool:
        """Return whether the manual explains a fatal error of the current job."""
        return False

    def restart(self) -> None:
        self.loop.kill()
        self.site.network.process_died(self.loop)
        self._start()

    def submit(self, job: Callable[[], Awaitable[None]]) -> None:
        self.jobs += 1
        self.loop.start(self._run(job))

    async def _run(self, job: Callable[[], Awaitable[None]]) -> None:
        async with self._turn:
            try:
                await job()
            except KafkaError as error:
                if not self.expects(error.code):
                    self.world.violation(f"unexpected error: {self.loop.name} got {error}")
                self.world.note(f"{self.loop.name} starts over after {error.code.name}")
                self.site.counts[f"error {error.code.name} of {self.loop.name}"] += 1
                self.forget()
            except AssertionError as error:
                self.world.violation(str(error))
        self.jobs -= 1
