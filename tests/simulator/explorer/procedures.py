"""The operator's procedures. Each returns whether it is known to have taken effect."""

import asyncio
from contextlib import closing, suppress
from random import Random

from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k21_delete_records as k21
from kavka.protocol.messages import k34_alter_replica_log_dirs as k34
from kavka.protocol.messages import k43_elect_leaders as k43
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from kavka.protocol.topics import TopicPartition
from kavka.replication.controller.operations import ElectionType
from kavka.wire_client import BrokerUnavailable
from tests.simulator.blackouts.client import TOPIC_RESOURCE
from tests.simulator.explorer.features import TOPIC_FEATURES
from tests.simulator.explorer.model import Ledger
from tests.simulator.explorer.process import LATEST, Process
from tests.simulator.explorer.schedule import Topic

CHANGED_CONFIGS = ("max.message.bytes", "segment.index.bytes")
CHANGED_VALUES = range(2 << 20, 3 << 20)  # which include no default
_TIMEOUT_MS = 2500
_WATCH_SECONDS = 10.0


class Operator(Process):
    """An administrator who sends each request to a random broker."""

    async def _attempt(self, request: object, version: int) -> bool:
        return await self.client.attempt(self.client.any_broker(), request, version)

    async def create(self, topic: Topic, rng: Random) -> None:
        ledger = self.model.add_topic(topic)
        wanted = k19.CreatableTopic(name=topic.name, num_partitions=-1, replication_factor=-1)
        wanted.configs = [
            k19.CreatableTopicConfig(name=name, value=value)
            for name, value in ledger.configs.items()
        ]
        request = k19.CreateTopicsRequest(topics=[wanted], timeout_ms=_TIMEOUT_MS)
        while self.site.topic_id(topic.name) is None:
            brokers = rng.sample([*self.site.nodes], topic.replicas)
            wanted.assignments = [k19.CreatableReplicaAssignment(broker_ids=brokers)]
            if not await self._attempt(request, 7):
                await asyncio.sleep(self.client.pause)
        ledger.is_open = True

    async def recreate(self, ledger: Ledger, rng: Random) -> bool:
        """Delete a topic, and create it with one feature more or less."""
        ledger.is_open = False
        doomed = k20.DeleteTopicState(topic_id=self.site.topic_id(ledger.name))
        request = k20.DeleteTopicsRequest(topics=[doomed], timeout_ms=_TIMEOUT_MS)
        while self.site.topic_id(ledger.name) is not None:
            if not await self._attempt(request, 6):
                await asyncio.sleep(self.client.pause)
        features = set(ledger.topic.features) ^ {rng.choice([*TOPIC_FEATURES])}
        await self.create(ledger.topic._replace(features=tuple(sorted(features))), rng)
        return True

    async def configure(self, ledger: Ledger, rng: Random) -> bool:
        """Change two configs at the same time."""

        async def change(name: str) -> bool:
            value = str(rng.choice(CHANGED_VALUES))
            resource = k44.AlterConfigsResource(
                resource_type=TOPIC_RESOURCE,
                resource_name=ledger.name,
                configs=[k44.AlterableConfig(name=name, value=value)],
            )
            if await self._attempt(k44.IncrementalAlterConfigsRequest(resources=[resource]), 1):
                ledger.configs[name] = value
                return True
            ledger.unconfirmed_configs.add((name, value))
            return False

        return all(await asyncio.gather(*map(change, CHANGED_CONFIGS)))

    async def delete_records(self, ledger: Ledger, rng: Random) -> bool:
        offset = rng.randint(0, await self.client.list_offset(ledger.name, LATEST))
        if ledger.configs.get("cleanup.policy") == "compact" or not offset:
            return False
        ledger.deleted_before = max(ledger.deleted_before, offset)
        partitions = [k21.DeleteRecordsPartition(offset=offset)]
        topics = [k21.DeleteRecordsTopic(name=ledger.name, partitions=partitions)]
        request = k21.DeleteRecordsRequest(topics=topics, timeout_ms=_TIMEOUT_MS)
        leader = self.site.node("leader", ledger.name)
        return await self.client.attempt(leader.broker_id, request, 1)

    def _move_request(self, ledger: Ledger, rng: Random) -> object:
        needs_two = "min-isr-2" in self.site.features and ledger.topic.replicas > 1
        replicas = rng.sample([*self.site.nodes], rng.randint(2 if needs_two else 1, 3))
        self.model.replicas[ledger.name].survives_one_failure &= len(replicas) == 3
        self.world.note(f"moving {ledger.name} to {replicas}")
        return _reassignment(ledger.name, replicas)

    async def move(self, ledger: Ledger, rng: Random) -> bool:
        return await self._attempt(self._move_request(ledger, rng), 0)

    async def cancel_move(self, ledger: Ledger, rng: Random) -> bool:
        """Cancel the move in progress, or else a new one."""
        cancellation = _reassignment(ledger.name, None)
        if await self._attempt(cancellation, 0):
            return True
        return await self.move(ledger, rng) and await self._attempt(cancellation, 0)

    async def abandon_move(self, ledger: Ledger, rng: Random) -> bool:
        """Request a move, and disconnect without waiting for the response."""
        connecting = self.site.network.connect(self.client.any_broker(), 3.0)
        with suppress(BrokerUnavailable), closing(await connecting) as link:
            self.model.has_abandoned_request = True
            link.exchange(self._move_request(ledger, rng), 0, lambda _: None, lambda _: None)
            await asyncio.sleep(rng.uniform(0.001, 0.01))
            return True
        return False

    async def change_directory(self, ledger: Ledger, rng: Random) -> bool:
        number = rng.choice(self.site.replicas(ledger.name))
        log = self.site.nodes[number].log(TopicPartition(ledger.name, 0))
        others = [each for each in self.site.directories if log and each not in log.directory]
        if not others:
            return False
        topics = [k34.AlterReplicaLogDirTopic(name=ledger.name, partitions=[0])]
        target = k34.AlterReplicaLogDir(path=others[0], topics=topics)
        return await self.client.attempt(number, k34.AlterReplicaLogDirsRequest(dirs=[target]), 1)

    async def elect(self, ledger: Ledger, rng: Random) -> bool:
        return await self._attempt(_election(ledger.name, ElectionType.PREFERRED), 2)

    async def elect_unclean(self, ledger: Ledger, rng: Random) -> bool:
        """Watch a topic until other work waits, and force an election if it has no leader."""
        deadline = self.world.now + _WATCH_SECONDS
        while self.world.now < deadline and self.jobs == 1:
            if self.site.leader(ledger.name) is None and await self.force_leader(ledger.name):
                return True
            await asyncio.sleep(self.client.pause)
        return False

    async def force_leader(self, topic: str) -> bool:
        """Request an unclean election, also for an internal topic."""
        self.model.replicas[topic].has_unclean_request = True
        return await self._attempt(_election(topic, ElectionType.UNCLEAN), 2)


def _reassignment(topic: str, replicas: list[int] | None) -> object:
    partitions = [k45.ReassignablePartition(replicas=replicas)]
    topics = [k45.ReassignableTopic(name=topic, partitions=partitions)]
    return k45.AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=_TIMEOUT_MS)


def _election(topic: str, kind: ElectionType) -> object:
    topics = [k43.TopicPartitions(topic=topic, partitions=[0])]
    return k43.ElectLeadersRequest(
        election_type=kind, topic_partitions=topics, timeout_ms=_TIMEOUT_MS
    )
