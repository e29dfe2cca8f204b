"""The spreading of internal topics that were created while one machine was the whole cluster.

With ``brokers.per.machine``, a single machine satisfies a replication factor. Its first broker
therefore reassigns such partitions to the other machines that have joined and stayed. It does so
through the znode that Kafka's older tools use, which needs no ACL.

A znode of the machine lists these partitions, with the replicas that it has moved away. A
partition that differs from the list was placed by an operator, and stays where it is.
"""

import asyncio
import json
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.placement.disk_layout import ReplicaMove
from kavka.placement.move_planner import forecast
from kavka.protocol.messages.k30007_describe_health import (
    CapacityReport,
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.protocol.topics import FACTOR_SETTINGS, TopicPartition
from kavka.replication import znodes
from kavka.replication.assignment import CandidateBroker
from kavka.replication.membership import known_brokers
from kavka.replication.store.base import (
    Create,
    MetadataStore,
    NodeExists,
    NoNode,
    SetData,
    StoreError,
)
from kavka.replication.stored_metadata import read_topic_nodes
from kavka.runtime.backoff import backoff
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.replication.metadata import MetadataCache

log = get_logger("kavka.cluster")

# A new machine may be a mistake, or still lack its certificates and addresses.
_PROBATION_SECONDS: Final = 30 * 60.0
_SETTLE_SECONDS: Final = 0.5  # in which related changes can arrive
_FIRST_RETRY_SECONDS: Final = 0.5
_RETRY_SECONDS: Final = 60.0

Assignment = dict[TopicPartition, list[int]]
_Placed = dict[str, dict[str, list[int]]]
"""The znode's content: the replicas on other machines, by topic name and id and by partition."""


class _NoWave(Enum):
    """The reasons to move nothing now."""

    NOTHING_HELPS = auto()  # until the brokers or topics change
    MUST_WAIT = auto()


def spread_replicas(
    partitions: Assignment,
    own: Collection[int],
    brokers: Mapping[int, CandidateBroker],
    targets: Collection[int],
) -> Assignment:
    """Return the partitions that can pass replicas from the brokers ``own`` to ``targets``."""
    loads = Counter(node for replicas in partitions.values() for node in replicas)
    plan = {}
    for tp, before in sorted(partitions.items()):
        replicas = list(before)
        while (target := _best_target(replicas, own, brokers, targets, loads)) is not None:
            last = max(index for index, node in enumerate(replicas) if node in own)
            replicas[last] = target
            loads[target] += 1
            plan[tp] = replicas
    return plan


def _best_target(
    replicas: list[int],
    own: Collection[int],
    brokers: Mapping[int, CandidateBroker],
    targets: Collection[int],
    loads: Counter[int],
) -> int | None:
    """Return the least crowded broker that would make ``replicas`` more even over machines."""
    held = sum(node in own for node in replicas)
    machines = Counter(brokers[node].machine for node in replicas)
    racks = Counter(brokers[node].rack for node in replicas)

    def crowding(node: int) -> tuple[int, int, int, int]:
        return racks[brokers[node].rack], machines[brokers[node].machine], loads[node], node

    def is_better(node: int) -> bool:
        held_there_afterwards = machines[brokers[node].machine] + 1
        return held_there_afterwards < held

    free = (node for node in targets if node not in replicas)
    return min(filter(is_better, free), key=crowding, default=None)


def first_wave(
    partitions: Assignment,
    own: Collection[int],
    brokers: Mapping[int, CandidateBroker],
    targets: Collection[int],
    reports: Mapping[int, CapacityReport],
) -> Assignment:
    """Return the moves to start now. Only brokers that are known to have room get replicas."""
    sizes = _sizes_on(own, reports)
    measured = {tp: replicas for tp, replicas in partitions.items() if tp in sizes}
    usable = {node for node in targets if node in reports and reports[node].directories}
    # The brokers choose the directories, because naming them needs an ACL. So assume the worst.
    fullest = {node: _fullest_directory(reports[node]) for node in usable}
    while plan := spread_replicas(measured, own, brokers, usable):
        moves = []
        for tp, replicas in plan.items():
            paths = {node: fullest[node] for node in replicas if node not in partitions[tp]}
            moves.append(ReplicaMove(tp, sizes[tp], partitions[tp], replicas, paths))
        found = forecast(reports, moves)
        too_full = {node for disk in found.disks if disk.excess for node in disk.brokers}
        if not too_full and not found.brokers_to_clean:
            return {tp: plan[tp] for tp in found.waves[0]}
        usable -= too_full | found.brokers_to_clean
    return {}


def _fullest_directory(report: CapacityReport) -> str:
    return min(report.directories, key=lambda each: each.usage.limit - each.usage.used).path


def _sizes_on(
    own: Collection[int], reports: Mapping[int, CapacityReport]
) -> dict[TopicPartition, int]:
    return {
        TopicPartition(each.topic, each.partition): each.size
        for node in own
        if node in reports
        for directory in reports[node].directories
        for each in directory.replicas
    }


class InternalSpread:
    """The background job of a machine's first broker. ``own`` are the machine's brokers."""

    def __init__(
        self, own: Sequence[int], store: MetadataStore, metadata: "MetadataCache", peers: "Peers"
    ) -> None:
        self._own = own
        self._store = store
        self._metadata = metadata
        self._peers = peers
        self._path = f"{znodes.INTERNAL_SPREAD}/{own[0]}"
        self._alive_since: dict[int, float] = {}

    async def run(self) -> None:
        """Check whenever the brokers or internal topics change, and regularly while moves wait."""
        while True:
            seen = self._view()
            await self._spread(seen)
            while not await self._wait_for_change(seen, _RETRY_SECONDS):
                pass
            await asyncio.sleep(_SETTLE_SECONDS)

    async def _spread(self, seen: object) -> None:
        """Start wave after wave, until none is left or the cluster differs from ``seen``."""
        attempts = 0
        while not await self._try_check():
            attempts += 1
            pause = backoff(attempts, _FIRST_RETRY_SECONDS, _RETRY_SECONDS)
            if await self._wait_for_change(seen, pause):
                return

    async def _wait_for_change(self, seen: object, seconds: float) -> bool:
        return await self._metadata.wait_until(lambda: self._view() != seen, seconds)

    async def _try_check(self) -> bool:
        try:
            return await self._check()
        except StoreError as error:
            log.info("Failed to check the placement of internal topics: %s", error)
            return False

    def _view(self) -> tuple[int, list[tuple[int, ...]], set[int]]:
        topics = filter(None, map(self._metadata.topics.get, FACTOR_SETTINGS))
        replicas = [each.replicas for topic in topics for each in topic.partitions.values()]
        return self._metadata.brokers_version, replicas, self._established()

    def _established(self) -> set[int]:
        """Note which brokers are alive, and return those that have been for long enough."""
        now = asyncio.get_running_loop().time()
        since = {node: self._alive_since.get(node, now) for node in self._metadata.brokers}
        self._alive_since = since
        return {node for node in since if now - since[node] >= _PROBATION_SECONDS}

    async def _check(self) -> bool:
        """Start the next wave, and return whether nothing is left to do. Raises StoreError."""
        if await self._store.exists(znodes.REASSIGN_PARTITIONS):
            return False
        topics = await self._internal_topics()
        stored = await self._read_placed()
        partitions = self._unchanged(topics, stored)
        if (placed := self._placed(topics, partitions)) != stored:
            await self._store.set(self._path, json.dumps(placed).encode())
        if not partitions:
            return True
        wave = await self._plan(partitions)
        if isinstance(wave, _NoWave):
            return wave is _NoWave.NOTHING_HELPS
        record = json.dumps(self._placed(topics, partitions | wave)).encode()
        request = Create(znodes.REASSIGN_PARTITIONS, znodes.encode_reassignment(wave))
        await self._store.multi([request, SetData(self._path, record)])
        log.info("Started to spread internal topics to other machines partitions=%d", len(wave))
        return False

    async def _internal_topics(self) -> dict[str, znodes.TopicNode]:
        topics = {}
        for name in FACTOR_SETTINGS:
            path = znodes.topic_path(name)
            with suppress(NoNode, znodes.BadNode):
                data, _ = await self._store.get(path)
                topics[name] = znodes.decode_topic(path, data)
        return topics

    async def _read_placed(self) -> _Placed:
        if not await self._store.exists(self._path):
            for path in (znodes.INTERNAL_SPREAD, self._path):
                with suppress(NodeExists):
                    await self._store.create(path)
        data, _ = await self._store.get(self._path)
        placed: _Placed = json.loads(data or b"{}")
        return placed

    def _unchanged(self, topics: Mapping[str, znodes.TopicNode], placed: _Placed) -> Assignment:
        """Return the partitions that began on this machine and are not spread yet."""
        found = {}
        for name, topic in topics.items():
            as_created: dict[str, list[int]] = {str(index): [] for index in topic.partitions}
            expected = placed.get(_key(name, topic), as_created)
            for index, replicas in topic.partitions.items():
                elsewhere = self._elsewhere(replicas)
                is_crowded = len(replicas) - len(elsewhere) > 1
                may_become_crowded = not elsewhere  # if its replication factor is raised
                is_moved_by_operator = elsewhere != expected.get(str(index))
                if (is_crowded or may_become_crowded) and not is_moved_by_operator:
                    found[TopicPartition(name, index)] = list(replicas)
        return found

    def _elsewhere(self, replicas: Sequence[int]) -> list[int]:
        return sorted(set(replicas).difference(self._own))

    def _placed(self, topics: Mapping[str, znodes.TopicNode], partitions: Assignment) -> _Placed:
        placed: _Placed = {_key(name, topic): {} for name, topic in topics.items()}
        for (name, index), replicas in partitions.items():
            placed[_key(name, topics[name])][str(index)] = self._elsewhere(replicas)
        return placed

    async def _plan(self, partitions: Assignment) -> Assignment | _NoWave:
        """Return the next wave, or why there is none."""
        known = await known_brokers.read(self._store)
        running = {*self._metadata.brokers, self._own[0]}
        if not running.issubset(known):
            return _NoWave.MUST_WAIT  # the controller has yet to record a broker
        brokers = {
            node: CandidateBroker(node, each.rack, machine=each.find_machine(self._peers.listener))
            for node, each in known.items()
            if self._metadata.is_alive(node)
        }
        targets = self._targets(known, brokers)
        online = {tp: each for tp, each in partitions.items() if brokers.keys() >= set(each)}
        if not spread_replicas(online, self._own, brokers, targets):
            return _NoWave.NOTHING_HELPS
        if await self._has_other_moves():
            return _NoWave.MUST_WAIT  # those moves have the free space to themselves
        wave = first_wave(online, self._own, brokers, targets, await self._reports(brokers))
        if not wave:
            log.warning(
                "Internal topics keep several replicas on this machine, because no other is known "
                "to have room; see kavka cluster spread --dry-run"
            )
            return _NoWave.MUST_WAIT
        return wave

    def _targets(
        self, known: Mapping[int, znodes.Registration], brokers: Mapping[int, CandidateBroker]
    ) -> list[int]:
        """Return the brokers of established machines, which must encrypt if this one does."""
        this = known[self._own[0]]
        machines = {brokers[node].machine for node in self._established() if node in brokers}
        machines.discard(this.find_machine(self._peers.listener))
        targets = [node for node, each in brokers.items() if each.machine in machines]
        if this.encrypts:
            targets = [node for node in targets if known[node].encrypts]
        return targets

    async def _has_other_moves(self) -> bool:
        topics = filter(None, (await read_topic_nodes(self._store)).values())
        return any(each.adding or each.removing for each in topics)

    async def _reports(self, brokers: Collection[int]) -> dict[int, CapacityReport]:
        request = DescribeHealthRequest(skip_disks=True, with_capacity=True)
        with closing(InterBrokerClient(self._peers, self._metadata)) as client:
            responses = await asyncio.gather(
                *(client.send(node, request, DescribeHealthResponse, 0) for node in brokers)
            )
        return {
            node: response.capacity
            for node, response in zip(brokers, responses, strict=True)
            if response is not None and response.capacity is not None
        }


def _key(name: str, topic: znodes.TopicNode) -> str:
    return f"{name}:{topic.topic_id.hex()}"
