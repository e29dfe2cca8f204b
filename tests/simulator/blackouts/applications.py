"""The applications, each of which judges one promise of ``docs/reference/guarantees.md``.

They run one at a time. Otherwise one application's sync would hide that another lacks it.
"""

import asyncio
from contextlib import suppress
from functools import partial

from kavka.protocol.errors import ErrorCode, KafkaError
from tests.simulator.blackouts.client import (
    GROUP,
    GROUP_RESOURCE,
    SYNCED,
    Client,
    ShareConsumer,
    TransactionalProducer,
)
from tests.simulator.blackouts.site import Site
from tests.simulator.share_groups import ACCEPT, REJECT


class Application(Client):
    """A workload that remembers what the brokers have acknowledged."""

    may_keep_running = True  # whether its promise also holds if it outlives the power loss

    async def prepare(self) -> None:
        """Create what exists long before the power loss."""

    async def work(self) -> None:
        """Do the work that the power loss interrupts."""

    async def judge(self) -> None:
        """Start again, write new records, and assert the promise."""


class Records(Application):
    """Acknowledged records of a synced topic, and schemas, survive exactly once."""

    def __init__(self, site: Site, topic: str, configs: dict[str, str]) -> None:
        super().__init__(site)
        self.topic = topic
        self.configs = configs
        self.acknowledged: list[bytes] = []

    async def prepare(self) -> None:
        await self.create(self.topic, self.configs)

    async def work(self) -> None:
        for sequence, value in enumerate((b"a", b"b", b"c")):
            producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": sequence}
            await self.produce(self.topic, value, **producer)
            self.acknowledged.append(value)

    async def judge(self) -> None:
        found = await self.read(self.topic)
        assert self.acknowledged in (found, found[:-1]), f"{self.acknowledged} became {found}"


class Pipeline(Application):
    """An exactly-once pipeline on synced topics writes the outputs of each input once."""

    # What each transaction does, in order. The input's offset comes last, first, or alone.
    PLANS = (("left", "right", "input"), ("input", "left", "right"), ("input",), ("left", "input"))

    def __init__(self, site: Site, version: int, configs: dict[str, str] = SYNCED) -> None:
        super().__init__(site)
        self.version = version
        self.configs = configs
        self.acknowledged = 0
        self.attempted = 0
        self.begins_with_offset = False

    async def prepare(self) -> None:
        await self.create("input", self.configs, replicas=1)  # most coordinators do not host it
        await self.create("left", self.configs)
        await self.create("right", self.configs)
        for _ in self.PLANS:
            await self.produce("input", b"input")

    async def work(self) -> None:
        try:
            await self.process_inputs()
        except KafkaError as error:
            # AddOffsetsToTxn names no topic, so a transaction that has only that is not synced.
            may_be_forgotten = self.version == 1 and self.begins_with_offset
            if not may_be_forgotten or error.code is not ErrorCode.INVALID_TXN_STATE:
                raise

    async def process_inputs(self) -> None:
        producer = TransactionalProducer(self.site, self.version)
        await producer.initialize()
        position = max(await self.committed("input"), 0)
        assert self.acknowledged <= position <= self.attempted, (
            f"the input's offset is {position} after {self.acknowledged} commits"
        )
        for number in range(position, len(self.PLANS)):
            if number == 1:
                await self.transact(producer, number, b"aborted")
                await producer.end(commit=False)
            await self.transact(producer, number, b"%d" % number)
            self.attempted = number + 1
            await producer.end(commit=True)
            self.acknowledged = number + 1

    async def transact(self, producer: TransactionalProducer, number: int, value: bytes) -> None:
        for topic in self.PLANS[number]:
            if topic == "input":
                self.begins_with_offset = topic == self.PLANS[number][0]
                await producer.send_offset(topic, number + 1)
                self.begins_with_offset = False
            else:
                await producer.send(topic, value)

    async def judge(self) -> None:
        await self.process_inputs()
        for topic in ("left", "right"):
            expected = [b"%d" % number for number, plan in enumerate(self.PLANS) if topic in plan]
            found = await self.read(topic)
            assert found == expected, f"{topic} has {found}"


class Fencing(Application):
    """A producer that a successor has fenced stays fenced."""

    def __init__(self, site: Site, version: int) -> None:
        super().__init__(site)
        self.version = version
        self.producers: list[TransactionalProducer] = []

    async def prepare(self) -> None:
        await self.create("output", SYNCED)
        await self.take_over()

    async def take_over(self) -> TransactionalProducer:
        producer = TransactionalProducer(self.site, self.version)
        await producer.initialize()
        self.producers.append(producer)
        return producer

    async def work(self) -> None:
        second = await self.take_over()
        await second.send("output", b"abandoned")
        third = await self.take_over()
        if third.is_v2:
            await third.end(commit=False)  # bumps the epoch, although it has no topics

    async def judge(self) -> None:
        await self.try_zombies()
        latest = await self.take_over()
        await self.try_zombies()
        await latest.send("output", b"latest")
        await latest.end(commit=True)
        found = await self.read("output")
        assert found == [b"latest"], f"the output has {found}"

    async def try_zombies(self) -> None:
        for zombie in self.producers[:-1]:
            with suppress(KafkaError):
                await zombie.send("output", b"zombie")
                await zombie.end(commit=True)


class Positions(Application):
    """A group's offset can only fall back to an earlier commit since its start or last rewind."""

    may_keep_running = False  # it would commit again, which hides a loss
    DELETED = -1

    async def prepare(self) -> None:
        self.allowed = {self.DELETED}
        await self.create("input", SYNCED)
        for _ in range(6):
            await self.produce("input", b"input")

    async def work(self) -> None:
        before = self.DELETED
        for offset in (2, 4, 6, 1, 3, self.DELETED, 5):
            self.allowed.add(offset)
            await (self.delete_group() if offset == self.DELETED else self.commit("input", offset))
            if before == self.DELETED or offset < before:
                self.allowed = {offset}
            before = offset

    async def judge(self) -> None:
        found = await self.committed("input")
        assert found in self.allowed, f"the offset is {found}, and none of {self.allowed}"


class LostTail(Application):
    """A consumer of an asynchronous topic that starts after the loss skips no new record."""

    may_keep_running = False  # it would commit a stale position

    async def prepare(self) -> None:
        await self.create("input", {})

    async def work(self) -> None:
        for _ in range(3):
            await self.commit("input", await self.produce("input", b"old") + 1)

    async def judge(self) -> None:
        first_new = await self.produce("input", b"new")
        found = await self.committed("input")
        assert found <= first_new, f"the group skips from {first_new} to {found}"


class Jobs(Application):
    """A share group that starts at ``latest`` skips no job, and a rejected job has its letter.

    On an asynchronous topic, that holds for the jobs that are written after the loss.
    """

    def __init__(self, site: Site, configs: dict[str, str]) -> None:
        super().__init__(site)
        self.configs = configs
        self.due: set[bytes] = set()
        self.accepted: set[bytes] = set()
        self.has_position = False

    async def prepare(self) -> None:
        self.topic_id = await self.create("jobs", self.configs)
        await self.create("dlq.jobs", {"errors.deadletterqueue.group.enable": "true"})
        dead_letters = {
            "errors.deadletterqueue.topic.name": "dlq.jobs",
            "errors.deadletterqueue.copy.record.enable": "true",
        }
        await self.configure(GROUP_RESOURCE, GROUP, dead_letters)

    def process(self, value: bytes) -> int:
        if value.startswith(b"bad"):
            return REJECT
        self.accepted.add(value)
        return ACCEPT

    async def submit(self, value: bytes) -> None:
        await self.produce("jobs", value)
        self.due.add(value)

    async def start_worker(self, name: str) -> ShareConsumer:
        worker = ShareConsumer(self.site, "jobs", self.topic_id, name)
        await worker.join()
        await worker.poll(self.process)
        self.has_position = True
        return worker

    async def work(self) -> None:
        worker = await self.start_worker("first")
        for value in (b"good 1", b"bad 2", b"good 3"):
            await self.submit(value)
            await worker.poll(self.process)

    async def judge(self) -> None:
        if self.configs != SYNCED:
            self.due.clear()
        if not self.has_position:
            await self.start_worker("first")
        await self.submit(b"new")
        worker = await self.start_worker("second")
        for _ in range(10):
            missing = self.due - self.accepted - set(await self.read("dlq.jobs"))
            if not missing:
                return
            await worker.poll(self.process)
            await asyncio.sleep(0.5)
        raise AssertionError(f"{missing} were neither processed nor are dead letters")


APPLICATIONS = {
    "records": partial(Records, topic="orders", configs=SYNCED),
    "schemas": partial(Records, topic="_schemas", configs={"cleanup.policy": "compact"}),
    "pipeline-1": partial(Pipeline, version=1),
    "pipeline-2": partial(Pipeline, version=2),
    "fencing-1": partial(Fencing, version=1),
    "fencing-2": partial(Fencing, version=2),
    "positions": partial(Positions),
    "lost-tail": partial(LostTail),
    "jobs": partial(Jobs, configs=SYNCED),
    "asynchronous-jobs": partial(Jobs, configs={}),
}
