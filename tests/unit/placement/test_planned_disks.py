"""Random plans, carried out wave by wave on log managers that have one to four disks.

The log managers place the replicas. Only sizes are simulated, and they differ from the planner's
estimates as preallocation makes them differ.
"""

import asyncio
import random
from contextlib import AsyncExitStack, suppress

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.placement.disk_layout import ReplicaMove
from kavka.placement.move_planner import FIRST_WAVE, forecast
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30007_describe_health import (
    CapacityReport,
    DirectoryCapacity,
    DiskUsage,
    ReplicaSize,
)
from kavka.protocol.topics import TopicPartition
from kavka.storage.memory_fs import MemoryFileSystem
from tests.support.logs import new_manager
from tests.support.scale import others_long, scaled

TOTAL = 10**12
LIMIT = TOTAL * 95 // 100


class Broker:
    def __init__(self, node, rng):
        self.rng = rng
        self.disks = {f"/{node}-{index}": {} for index in range(rng.randint(1, 4))}
        self.trimmed = {path for path in self.disks if rng.random() < 0.1}
        config = BrokerConfig({"log.dirs": ",".join(self.disks), "log.cleaner.enable": "false"})
        self.topic_config = resolve({}, config)
        self.logs = new_manager(config, MemoryFileSystem(1 << 30))

    async def start(self, stack):
        self.logs.directories.open()
        self.logs.directories.claim(1, "cluster")
        await self.logs.start(lambda _: self.topic_config)
        stack.push_async_callback(self.logs.stop)

    def add(self, tp, size, path):
        """Create a replica, after AlterReplicaLogDirs if there is a ``path``. Return its disk."""
        if path is not None:
            with suppress(KafkaError):
                self.logs.mover.move(tp, path)
        self.logs.get_or_create(tp, self.topic_config)
        landed = self.logs.directory_of(tp).path
        allocated = size + self.rng.randrange(1 << 24)
        self.disks[landed][tp] = ReplicaSize(
            topic=tp.topic, partition=tp.partition, size=size, allocated=allocated
        )
        return landed

    def remove(self, tp):
        del self.disks[self.logs.directory_of(tp).path][tp]
        self.logs.delete(tp)

    def used(self, path):
        return sum(each.allocated for each in self.disks[path].values())

    def report(self):
        report = CapacityReport()
        for path, replicas in self.disks.items():
            usage = DiskUsage(
                used=self.used(path),
                total=TOTAL,
                limit=LIMIT,
                lives_at_threshold=path in self.trimmed,
            )
            report.directories.append(
                DirectoryCapacity(
                    path=path, volume=path, usage=usage, replicas=[*replicas.values()]
                )
            )
        return report


def fill(brokers, rng, percent):
    """Fill each disk with partitions of uneven sizes, and return them as moves to nowhere."""
    partitions = []
    for node, broker in brokers.items():
        for path in broker.disks:
            weights = [rng.random() for _ in range(rng.randint(10, 24))]
            for weight in weights:
                tp = TopicPartition("t", len(partitions))
                size = int(TOTAL * percent / 100 * weight / sum(weights))
                broker.add(tp, size, path)
                partitions.append(ReplicaMove(tp, size, [node], [node]))
    return partitions


def reshuffle(brokers, rng):
    partitions = sorted(fill(brokers, rng, 85), key=lambda each: each.size)
    moves = []
    for one, other in zip(partitions[::2], partitions[1::2], strict=False):
        moves += [one._replace(after=other.before), other._replace(after=one.before)]
    return moves


def replicate(brokers, rng):
    return [
        each._replace(after=[*each.before, _another(brokers, rng, each)])
        for each in fill(brokers, rng, 38)
    ]


def retire(brokers, rng):
    leaving = [each for each in fill(brokers, rng, 60) if 0 in each.before]
    return [each._replace(after=[_another(brokers, rng, each)]) for each in leaving]


def _another(brokers, rng, move):
    return rng.choice(
        [node for node in brokers if node not in move.before for _ in brokers[node].disks]
    )


def carry_out(brokers, moves):
    schedule = FIRST_WAVE
    waiting = {each.tp: each for each in moves}
    while waiting:
        reports = {node: broker.report() for node, broker in brokers.items()}
        found = forecast(reports, waiting.values(), earlier=schedule)
        if found.overfilled:
            return "refused" if schedule is FIRST_WAVE else "refused halfway"
        schedule = found.schedule(schedule)
        wave = [waiting.pop(tp) for tp in found.waves[0]]
        for move in wave:
            for node in set(move.after).difference(move.before):
                broker = brokers[node]
                path = broker.add(move.tp, move.size, found.directories.get((node, move.tp)))
                if broker.used(path) > LIMIT and path not in broker.trimmed:
                    return "overfilled"
        for move in wave:
            for node in set(move.before).difference(move.after):
                brokers[node].remove(move.tp)
    return "completed"


async def outcome(kind, seed):
    rng = random.Random(seed)
    brokers = {node: Broker(node, rng) for node in range(4)}
    async with AsyncExitStack() as stack:
        for broker in brokers.values():
            await broker.start(stack)
        return carry_out(brokers, kind(brokers, rng))


@pytest.mark.parametrize("kind", others_long(reshuffle, replicate, retire))
def test_an_approved_plan_completes_below_the_thresholds(kind):
    outcomes = {seed: asyncio.run(outcome(kind, seed)) for seed in range(scaled(50, default=5))}
    assert not {
        seed: each for seed, each in outcomes.items() if each not in ("completed", "refused")
    }
    assert "completed" in outcomes.values()
