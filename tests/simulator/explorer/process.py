"""A client's process, and the requests that all clients share."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any

from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k01_fetch as k01
from kavka.protocol.messages import k02_list_offsets as k02
from kavka.protocol.records.batch import Record
from kavka.wire_client import BrokerClient, BrokerUnavailable
from tests.simulator.blackouts import client
from tests.simulator.explorer.model import Model, Write
from tests.simulator.network import NetworkLoop
from tests.simulator.world import START_MS

CONSUMER, ANY_REPLICA = -1, -2  # replica ids
EARLIEST, LATEST = -2, -1
_CLIENT_MACHINE = 1001
_INEXCUSABLE = (ErrorCode.CORRUPT_MESSAGE, ErrorCode.INVALID_RECORD, ErrorCode.INVALID_REQUEST)


class Client(client.Client):
    """A client that sends the model's writes, and can use any broker."""

    pause = 0.2
    retriable = (*client.Client.retriable, ErrorCode.KAFKA_STORAGE_ERROR)
    attempted_at = 0.0  # when it last chose a leader for a request

    async def connect(self, topic: str | None) -> BrokerClient:
        if topic is None:
            return await self.site.network.connect(self.any_broker(), 3.0)
        while self.site.leader(topic) is None:
            await asyncio.sleep(self.pause)
        self.attempted_at = self.site.world.now
        return await super().connect(topic)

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
        timestamp = START_MS + int(value[0].sent_at * 1000)
        return [
            Record(index, timestamp, each.key, each.value, (("serial", b"%d" % each.serial),))
            for index, each in enumerate(value)
        ]

    async def list_offset(self, topic: str, timestamp: int) -> int:
        partitions = [k02.ListOffsetsPartition(timestamp=timestamp)]
        topics = [k02.ListOffsetsTopic(name=topic, partitions=partitions)]
        request = k02.ListOffsetsRequest(replica_id=CONSUMER, topics=topics)
        response = await self.call(topic, request, k02.ListOffsetsResponse, 4)
        return response.topics[0].partitions[0].offset


def fetch_request(topic: str, offset: int, replica_id: int, isolation: int) -> k01.FetchRequest:
    partition = k01.FetchPartition(fetch_offset=offset, partition_max_bytes=1 << 20)
    topics = [k01.FetchTopic(topic=topic, partitions=[partition])]
    return k01.FetchRequest(replica_id=replica_id, isolation_level=isolation, topics=topics)


class Process:
    """An application that does one job at a time, and starts over after a fatal error."""

    def __init__(self, model: Model) -> None:
        self.model = model
        self.site = model.site
        self.world = model.site.world
        self.client = Client(self.site)
        self._start()

    def _start(self) -> None:
        self.loop = NetworkLoop(self.site.network, _CLIENT_MACHINE, type(self).__name__)
        self._turn = asyncio.Lock()
        self.jobs = 0
        self.forget()

    def forget(self) -> None:
        """Drop what the application keeps in memory."""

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
                if error.code in _INEXCUSABLE:
                    self.world.violation(f"unexpected error: {self.loop.name} got {error}")
                self.world.note(f"{self.loop.name} starts over after {error.code.name}")
                self.site.counts[f"error {error.code.name} of {self.loop.name}"] += 1
                self.forget()
            except AssertionError as error:
                self.world.violation(str(error))
        self.jobs -= 1
