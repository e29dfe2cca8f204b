"""An operator who administers a site through Kafka's APIs, and retries as a client would."""

import asyncio
import re
from contextlib import suppress
from unittest import mock

from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages import k31_delete_acls as k31
from kavka.protocol.messages import k34_alter_replica_log_dirs as k34
from kavka.protocol.messages import k37_create_partitions as k37
from kavka.protocol.messages import k43_elect_leaders as k43
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from kavka.protocol.messages import k51_alter_user_scram_credentials as k51
from kavka.replication.controller.pacing import Pacer
from kavka.wire_client import BrokerUnavailable
from tests.simulator.interruptions.site import DISKS, TOPIC
from tests.simulator.steps import epoch_of

USER = "u"
FIRST_RETENTION, RECREATED_RETENTION, CHANGED_RETENTION = (f"{n}000000000000" for n in (7, 8, 9))

_TIMEOUT_MS = 12_000
_ATTEMPTS = 25
_RETRIED = {ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT}
_TOPIC_RESOURCE = 2
_LITERAL = _READ = _ALLOW = 3
_SECONDS_PER_SLOW_PART = 2.5


class Operator:
    """The sender of admin requests. Replicas are given as the names of their brokers."""

    def __init__(self, site, *, avoids_controller):
        self.site = site
        self.errors = []  # the API and code of each final error
        self._avoids_controller = avoids_controller
        self._old_links = []  # to a frozen broker

    def _destination(self):
        controller = self.site.controller()
        if not self._avoids_controller:
            return controller
        nodes = map(self.site.node, "BADC")
        return next((n.broker_id for n in nodes if n.is_ready and n.broker_id != controller), None)

    async def _send(self, request, version, to=None):
        _, response_class = keys.message_classes(request.API_KEY)
        codes = {ErrorCode.BROKER_NOT_AVAILABLE}
        for _ in range(_ATTEMPTS):
            if broker := self.site.ids[to] if to else self._destination():
                with suppress(BrokerUnavailable):
                    response = await self.site.request(broker, request, response_class, version)
                    codes = _error_codes(response)
                    if codes.isdisjoint(_RETRIED):
                        break
            await asyncio.sleep(0.2)
        api = keys.api_name(request.API_KEY)
        self.site.world.note(f"{api} returned {codes}")
        self.errors += [(api, code) for code in sorted(codes)]

    # -- topics ---------------------------------------------------------------------------------

    async def create(self, *assignment, name=TOPIC, retention=FIRST_RETENTION):
        topic = k19.CreatableTopic(name=name, num_partitions=-1, replication_factor=-1)
        topic.assignments = [
            k19.CreatableReplicaAssignment(partition_index=index, broker_ids=self.site.ids_of(each))
            for index, each in enumerate(assignment)
        ]
        topic.configs = [k19.CreatableTopicConfig(name="retention.ms", value=retention)]
        await self._send(k19.CreateTopicsRequest(topics=[topic], timeout_ms=_TIMEOUT_MS), 4)

    async def create_slowly(self, *assignment):
        """Create a topic that keeps the controller as busy as thousands of partitions would."""

        async def settle_slowly(*_):
            await asyncio.sleep(_SECONDS_PER_SLOW_PART)

        with (
            mock.patch.object(Pacer.parts, "__defaults__", (1,)),
            mock.patch.object(Pacer, "_settled", settle_slowly),
        ):
            self.site.spawn(self.create(*assignment, name="wide"))
            await asyncio.sleep(_SECONDS_PER_SLOW_PART * len(assignment))

    async def delete(self):
        await self._send(k20.DeleteTopicsRequest(topic_names=[TOPIC], timeout_ms=_TIMEOUT_MS), 4)

    async def recreate(self, *assignment):
        await self.delete()
        await self.create(*assignment, retention=RECREATED_RETENTION)

    async def add_third_partition(self, replicas):
        added = [k37.CreatePartitionsAssignment(broker_ids=self.site.ids_of(replicas))]
        topic = k37.CreatePartitionsTopic(name=TOPIC, count=3, assignments=added)
        await self._send(k37.CreatePartitionsRequest(topics=[topic], timeout_ms=_TIMEOUT_MS), 2)

    async def move(self, *targets, topics=(TOPIC,)):
        """Reassign the first partitions of each topic. A target of None cancels a move."""
        partitions = [
            k45.ReassignablePartition(partition_index=index, replicas=to and self.site.ids_of(to))
            for index, to in enumerate(targets)
        ]
        request = k45.AlterPartitionReassignmentsRequest(timeout_ms=_TIMEOUT_MS)
        request.topics = [k45.ReassignableTopic(name=t, partitions=partitions) for t in topics]
        await self._send(request, 0)

    async def elect(self):
        await self._send(k43.ElectLeadersRequest(topic_partitions=None, timeout_ms=_TIMEOUT_MS), 2)

    async def change_retention(self):
        resource = k44.AlterConfigsResource(resource_type=_TOPIC_RESOURCE, resource_name=TOPIC)
        resource.configs = [k44.AlterableConfig(name="retention.ms", value=CHANGED_RETENTION)]
        await self._send(k44.IncrementalAlterConfigsRequest(resources=[resource]), 1, to="B")

    # -- access ---------------------------------------------------------------------------------

    async def grant(self):
        acl = k30.AclCreation(
            resource_type=_TOPIC_RESOURCE,
            resource_name=TOPIC,
            resource_pattern_type=_LITERAL,
            principal=f"User:{USER}",
            host="*",
            operation=_READ,
            permission_type=_ALLOW,
        )
        await self._send(k30.CreateAclsRequest(creations=[acl]), 2, to="B")

    async def revoke(self):
        acl = k31.DeleteAclsFilter(
            resource_type_filter=_TOPIC_RESOURCE,
            resource_name_filter=TOPIC,
            pattern_type_filter=_LITERAL,
            principal_filter=f"User:{USER}",
            host_filter="*",
            operation=_READ,
            permission_type=_ALLOW,
        )
        await self._send(k31.DeleteAclsRequest(filters=[acl]), 2, to="B")

    async def add_user(self):
        user = k51.ScramCredentialUpsertion(
            name=USER, mechanism=1, iterations=4096, salt=b"salt", salted_password=bytes(32)
        )
        await self._send(k51.AlterUserScramCredentialsRequest(upsertions=[user]), 0)

    # -- brokers --------------------------------------------------------------------------------

    async def swap_disks(self, name):
        """Move each of a broker's replicas of the topic to its other disk."""
        request = k34.AlterReplicaLogDirsRequest(dirs=[])
        for disk in DISKS:
            present = self.site.node(name).fs.listdir(disk)
            arriving = [index for index in (0, 1) if f"{TOPIC}-{index}" not in present]
            topic = k34.AlterReplicaLogDirTopic(name=TOPIC, partitions=arriving)
            request.dirs.append(k34.AlterReplicaLogDir(path=disk, topics=[topic]))
        await self._send(request, 1, to=name)

    async def shut_down(self, name):
        if self.site.node(name).is_ready:
            process = self.site.node(name).process
            process.loop.start(process.stop())
            while not process.loop.dead:
                await asyncio.sleep(0.05)

    async def kill(self, name):
        if self.site.node(name).is_up:
            self.site.kill(self.site.node(name))

    async def freeze(self, name):
        """Open two connections to a broker, then pause it until it has lost its registration."""
        number = self.site.ids[name]
        self._old_links = [await self.site.network.connect(number, 600) for _ in range(2)]
        await asyncio.sleep(0.5)
        self.site.node(name).process.loop.pause()
        while epoch_of(self.site, number) is not None:
            await asyncio.sleep(0.1)

    async def thaw(self, name, abandoned):
        """Resume a frozen broker. The ``abandoned`` action arrives at once, and when it is back."""
        early, late = (Abandoning(self.site, link) for link in self._old_links)
        node = self.site.node(name)
        loop = node.process.loop
        await abandoned(early)
        await asyncio.sleep(0.5)
        loop.resume()
        while not loop.dead and epoch_of(self.site, node.broker_id) is None:
            await asyncio.sleep(0.1)
        await asyncio.sleep(1)
        await abandoned(late)
        await asyncio.sleep(1)

    async def start(self, name):
        self.site.node(name).start_unless_up()


class Abandoning(Operator):
    """An operator who sends requests over one connection, and never reads the responses."""

    def __init__(self, site, link):
        super().__init__(site, avoids_controller=False)
        self._link = link

    async def _send(self, request, version, to=None):
        self._link.exchange(request, version, lambda body: None, lambda error: None)


def _error_codes(response):
    numbers = re.findall(r"error_code=(-?\d+)", repr(response))
    assert numbers, response
    return {ErrorCode(int(number)) for number in numbers} - {ErrorCode.NONE}
