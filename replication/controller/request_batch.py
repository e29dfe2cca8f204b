"""Batching of the controller's requests: one of each type per broker."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from kavka.protocol.messages.k04_leader_and_isr import (
    LeaderAndIsrLiveLeader,
    LeaderAndIsrPartitionState,
    LeaderAndIsrRequest,
    LeaderAndIsrTopicState,
    PartitionLoss,
)
from kavka.protocol.messages.k05_stop_replica import (
    StopReplicaPartitionState,
    StopReplicaRequest,
    StopReplicaTopicState,
)
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataBroker,
    UpdateMetadataEndpoint,
    UpdateMetadataPartitionState,
    UpdateMetadataRequest,
    UpdateMetadataTopicState,
)
from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication.controller.channels import BrokerChannel, ControlRequest, ControlResponse
from kavka.replication.controller.context import ControllerContext, LiveBroker, Replica
from kavka.replication.metadata import LEADER_DURING_DELETE
from kavka.replication.znodes import StateNode
from kavka.runtime.time_slicing import iterate_in_slices

SECURITY_PROTOCOL_IDS: Final = {"PLAINTEXT": 0, "SSL": 1, "SASL_PLAINTEXT": 2, "SASL_SSL": 3}

EPOCH_DURING_DELETE: Final = -2  # in StopReplica for a deleted topic; overrides any leader epoch

_PARTITIONS_PER_SLICE: Final = 50  # about 1 ms of work

OnResponse = Callable[[int, ControlRequest, ControlResponse], None]


class RequestBatch:
    """Pending requests to brokers (Kafka's ``ControllerBrokerRequestBatch``).

    The requests are built in ``send``, from the controller's state at that time.
    """

    def __init__(
        self,
        cluster: ControllerContext,
        controller_id: int,
        controller_epoch: int,
        inter_broker: str,
    ) -> None:
        self._cluster = cluster
        self._controller_id = controller_id
        self._controller_epoch = controller_epoch
        self._inter_broker = inter_broker  # name of the inter-broker listener
        self._leader_and_isr: dict[int, dict[TopicPartition, bool]] = {}
        self._metadata_brokers: dict[int, None] = {}
        self._metadata_partitions: dict[TopicPartition, None] = {}
        self._deleted_ids: list[bytes] = []
        self._stop: dict[int, dict[TopicPartition, bool]] = {}
        self._stop_in_any_epoch: set[Replica] = set()

    def add_leader_and_isr(
        self, brokers: Iterable[int], partition: TopicPartition, *, is_new: bool = False
    ) -> None:
        """Add a LeaderAndIsr for ``brokers``, and an UpdateMetadata for all live brokers.

        An isolated broker gets none as a follower. Otherwise a link that works for a moment would
        bring it back into the ISR, where it would block writes again.
        """
        for broker in brokers:
            if broker in self._cluster.isolated and broker != self._cluster.get(partition).leader:
                continue
            partitions = self._leader_and_isr.setdefault(broker, {})
            partitions[partition] = is_new or partitions.get(partition, False)
        self.add_metadata([partition])

    def add_metadata(
        self, partitions: Iterable[TopicPartition] = (), brokers: Iterable[int] | None = None
    ) -> None:
        """Add an UpdateMetadata with these partitions for ``brokers``, by default all live ones."""
        for broker in self._cluster.brokers if brokers is None else brokers:
            self._metadata_brokers[broker] = None
        for partition in partitions:
            self._metadata_partitions[partition] = None

    def add_full_metadata(self, brokers: Iterable[int] | None = None) -> None:
        """Add an UpdateMetadata with all partitions, and the deletions that brokers may lack."""
        cluster = self._cluster
        self.add_metadata((tp for tp, _ in cluster.partitions()), brokers)
        existing = {topic.topic_id for topic in cluster.topics.values()}
        self._deleted_ids = sorted(cluster.deleted_ids - existing)

    def add_stop_replica(
        self,
        brokers: Iterable[int],
        partition: TopicPartition,
        *,
        delete: bool,
        in_any_epoch: bool = False,
    ) -> None:
        """Add a StopReplica for ``brokers``. With ``delete``, the brokers also delete the log.

        Unless ``in_any_epoch`` is set, a replica with a later leader epoch rejects the request.
        """
        for broker in brokers:
            if in_any_epoch:
                self._stop_in_any_epoch.add((broker, partition))
            partitions = self._stop.setdefault(broker, {})
            partitions[partition] = delete or partitions.get(partition, False)

    async def send(self, channels: Mapping[int, BrokerChannel], on_response: OnResponse) -> None:
        """Send the requests to those brokers that have a channel, and clear the batch."""
        outgoing: list[tuple[int, ControlRequest]] = []
        brokers = self._cluster.brokers
        for broker_id, partitions in self._leader_and_isr.items():
            if broker_id in brokers:
                request = await self._leader_and_isr_request(brokers[broker_id], partitions)
                outgoing.append((broker_id, request))
        if self._metadata_brokers:
            topics = await self._metadata_topics()
            live = [self._metadata_broker(broker) for broker in brokers.values()]
            for broker_id in self._metadata_brokers:
                if broker_id in brokers:
                    outgoing.append(
                        (
                            broker_id,
                            UpdateMetadataRequest(
                                controller_id=self._controller_id,
                                controller_epoch=self._controller_epoch,
                                broker_epoch=brokers[broker_id].epoch,
                                topic_states=topics,
                                live_brokers=live,
                                deleted_topic_ids=self._deleted_ids,
                            ),
                        )
                    )
        for broker_id, partitions in self._stop.items():
            if broker_id in brokers:
                stop = await self._stop_replica_request(brokers[broker_id], partitions)
                outgoing.append((broker_id, stop))
        self._leader_and_isr = {}
        self._metadata_brokers = {}
        self._metadata_partitions = {}
        self._deleted_ids = []
        self._stop = {}
        self._stop_in_any_epoch = set()
        for broker_id, message in outgoing:
            channel = channels.get(broker_id)
            if channel is not None:
                channel.send(message, _reply_to(broker_id, message, on_response))

    async def _leader_and_isr_request(
        self, broker: LiveBroker, partitions: Mapping[TopicPartition, bool]
    ) -> LeaderAndIsrRequest:
        topics: dict[str, LeaderAndIsrTopicState] = {}
        leaders: dict[int, None] = {}
        async for tp, is_new in iterate_in_slices(partitions.items(), _PARTITIONS_PER_SLICE):
            partition = self._cluster.find(tp)
            if partition is None or partition.state is None:
                continue
            if self._cluster.is_stale(broker.id, tp):
                continue
            topic = topics.get(tp.topic)
            if topic is None:
                topic = topics[tp.topic] = LeaderAndIsrTopicState(
                    topic_name=tp.topic,
                    topic_id=self._cluster.topics[tp.topic].topic_id,
                    partition_states=[],
                )
            state = partition.state
            leaders[state.leader] = None
            topic.partition_states.append(
                LeaderAndIsrPartitionState(
                    partition_index=tp.partition,
                    controller_epoch=state.controller_epoch,
                    leader=state.leader,
                    leader_epoch=state.leader_epoch,
                    isr=list(state.complete),
                    eligible_leader_replicas=list(state.eligible),
                    losses=_losses(state),
                    partition_epoch=partition.zk_version,
                    replicas=list(partition.replicas),
                    adding_replicas=list(partition.adding),
                    removing_replicas=list(partition.removing),
                    is_new=is_new,
                )
            )
        return LeaderAndIsrRequest(
            controller_id=self._controller_id,
            controller_epoch=self._controller_epoch,
            broker_epoch=broker.epoch,
            topic_states=list(topics.values()),
            live_leaders=[
                leader for leader in map(self._live_leader, leaders) if leader is not None
            ],
        )

    def _live_leader(self, broker_id: int) -> LeaderAndIsrLiveLeader | None:
        broker = self._cluster.brokers.get(broker_id)
        if broker is None:
            return None
        for endpoint in broker.registration.endpoints:
            if endpoint.name == self._inter_broker:
                return LeaderAndIsrLiveLeader(
                    broker_id=broker_id, host_name=endpoint.host, port=endpoint.port
                )
        return None

    async def _metadata_topics(self) -> list[UpdateMetadataTopicState]:
        topics: dict[str, UpdateMetadataTopicState] = {}
        async for tp in iterate_in_slices(self._metadata_partitions, _PARTITIONS_PER_SLICE):
            partition = self._cluster.find(tp)
            if partition is None:
                continue
            deleting = tp.topic in self._cluster.deleting
            topic = topics.get(tp.topic)
            if topic is None:
                topic = topics[tp.topic] = UpdateMetadataTopicState(
                    topic_name=tp.topic,
                    topic_id=self._cluster.topics[tp.topic].topic_id,
                    partition_states=[],
                )
            state = UpdateMetadataPartitionState(
                partition_index=tp.partition,
                controller_epoch=self._controller_epoch,
                leader=NO_LEADER,
                leader_epoch=-1,  # a partition that has never had a leader is listed too
                replicas=list(partition.replicas),
                offline_replicas=self._cluster.offline_replicas(tp),
                zk_version=partition.zk_version,
            )
            if partition.state is not None:
                state.controller_epoch = partition.state.controller_epoch
                state.leader = partition.state.leader
                state.leader_epoch = partition.state.leader_epoch
                state.isr = list(partition.state.complete)
                state.eligible_leader_replicas = list(partition.state.eligible)
                state.losses = _losses(partition.state)
            if deleting:
                state.leader = LEADER_DURING_DELETE
            topic.partition_states.append(state)
        return list(topics.values())

    def _metadata_broker(self, broker: LiveBroker) -> UpdateMetadataBroker:
        return UpdateMetadataBroker(
            id=broker.id,
            endpoints=[
                UpdateMetadataEndpoint(
                    port=endpoint.port,
                    host=endpoint.host,
                    listener=endpoint.name,
                    security_protocol=SECURITY_PROTOCOL_IDS[endpoint.protocol],
                )
                for endpoint in broker.registration.endpoints
                if endpoint.protocol in SECURITY_PROTOCOL_IDS
            ],
            rack=broker.registration.rack,
        )

    async def _stop_replica_request(
        self, broker: LiveBroker, partitions: Mapping[TopicPartition, bool]
    ) -> StopReplicaRequest:
        topics: dict[str, StopReplicaTopicState] = {}
        async for tp, delete in iterate_in_slices(partitions.items(), _PARTITIONS_PER_SLICE):
            topic = topics.get(tp.topic)
            if topic is None:
                topic = topics[tp.topic] = StopReplicaTopicState(
                    topic_name=tp.topic, partition_states=[]
                )
            partition = self._cluster.find(tp)
            epoch = EPOCH_DURING_DELETE
            if partition is not None and (broker.id, tp) not in self._stop_in_any_epoch:
                epoch = partition.state.leader_epoch if partition.state is not None else -1
            topic.partition_states.append(
                StopReplicaPartitionState(
                    partition_index=tp.partition, leader_epoch=epoch, delete_partition=delete
                )
            )
        return StopReplicaRequest(
            controller_id=self._controller_id,
            controller_epoch=self._controller_epoch,
            broker_epoch=broker.epoch,
            topic_states=list(topics.values()),
        )


def _losses(state: StateNode) -> list[PartitionLoss]:
    return [
        PartitionLoss(leader_epoch=each.leader_epoch, offset=each.offset, time_ms=each.time_ms)
        for each in state.losses
    ]


def _reply_to(
    broker_id: int, request: ControlRequest, on_response: OnResponse
) -> Callable[[ControlResponse], None]:
    return lambda response: on_response(broker_id, request, response)
