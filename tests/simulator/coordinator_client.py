"""A simulated cluster in which one broker holds all coordinators, and a client for their APIs."""

from kavka.broker.coordination import internal_topics
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k11_join_group as k11
from kavka.protocol.messages import k13_leave_group as k13
from kavka.protocol.messages import k14_sync_group as k14
from kavka.protocol.messages import k15_describe_groups as k15
from kavka.protocol.messages import k16_list_groups as k16
from kavka.protocol.messages import k27_write_txn_markers as k27
from kavka.protocol.messages import k42_delete_groups as k42
from kavka.protocol.messages import k47_offset_delete as k47
from kavka.protocol.messages import k65_describe_transactions as k65
from kavka.protocol.messages import k68_consumer_group_heartbeat as k68
from kavka.protocol.messages import k69_consumer_group_describe as k69
from kavka.protocol.messages import k76_share_group_heartbeat as k76
from kavka.protocol.messages import k77_share_group_describe as k77
from kavka.protocol.messages import k78_share_fetch as k78
from kavka.protocol.messages import k79_share_acknowledge as k79
from kavka.protocol.messages import k83_initialize_share_group_state as k83
from kavka.protocol.messages import k84_read_share_group_state as k84
from kavka.protocol.messages import k85_write_share_group_state as k85
from kavka.protocol.messages import k86_delete_share_group_state as k86
from kavka.protocol.messages import k87_read_share_group_state_summary as k87
from kavka.protocol.messages import k91_alter_share_group_offsets as k91
from kavka.protocol.messages import k92_delete_share_group_offsets as k92
from kavka.protocol.topics import (
    GROUP_METADATA_TOPIC,
    SHARE_GROUP_STATE_TOPIC,
    TRANSACTION_STATE_TOPIC,
    TopicPartition,
)
from kavka.replication import znodes
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import pass_time
from tests.simulator.store import SimStore
from tests.support.wire_producer import TransactionalProducer, group_offset

GROUP = "g"
TOPIC_ID = b"0123456789abcdef"
INTERNAL = [
    TopicPartition(topic, 0)
    for topic in (GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC, SHARE_GROUP_STATE_TOPIC)
]
FOREVER_MS = 900_000  # no session or transaction ends during a test
_SUBSCRIPTION = b"\0\0" + b"\0\0\0\1\0\1t" + b"\0\0\0\0"  # version, topics, user data
_ACCEPT = 1
_REQUEST_SECONDS = 120.0

_SETTINGS = {
    "min.insync.replicas": "2",
    # Stalled followers stay in the ISR, and are elected without the writes that they missed.
    "replica.lag.time.max.ms": str(FOREVER_MS),
    "fast.failover.enable": "false",
    "log.segment.bytes": str(1 << 20),
    "group.initial.rebalance.delay.ms": "0",
    "group.consumer.session.timeout.ms": str(FOREVER_MS),
    "group.consumer.max.session.timeout.ms": str(FOREVER_MS),
    "group.share.session.timeout.ms": str(FOREVER_MS),
    "group.share.max.session.timeout.ms": str(FOREVER_MS),
    "group.share.record.lock.duration.ms": str(FOREVER_MS),
    "group.share.max.record.lock.duration.ms": str(FOREVER_MS),
}


class Coordinators:
    """Three brokers, of which ``leader`` leads the topic ``t`` and the coordinators' topics.

    The requests are for the group ``GROUP`` and one transactional id. None is retried, and a write
    returns its first error code.
    """

    def __init__(self, settings):
        self.cluster = cluster = Cluster(**_SETTINGS, **settings)
        self.leader = 1
        self._link = None
        cluster.run(self._create_topics())
        self.catch_up()
        self.producer = TransactionalProducer(self, "producer")
        self.member_id, self.generation = "", -1  # of the classic member
        self.epochs = {}  # of the other members, by id
        self._share_session_epoch = 0

    async def _create_topics(self):
        store = SimStore(self.cluster.zookeeper, 0, self.cluster.outside)
        for topic, _ in INTERNAL:
            layout = internal_topics.layout(topic, self.cluster.nodes[1].process.broker.config)
            configs = znodes.encode_config(dict(layout.configs))
            await store.create(znodes.config_path("topics", topic), configs)
            node = znodes.TopicNode(topic.encode()[:16], {0: [1, 2, 3]})
            await store.create(znodes.topic_path(topic), znodes.encode_topic(node))

    # -- faults -----------------------------------------------------------------------------

    def stall_followers(self):
        for number in self.cluster.nodes.keys() - {self.leader}:
            self.cluster.network.block(number, self.leader)

    def catch_up(self):
        """End the stall, and wait until the leader has replicated all that it has written."""

        def is_replicated(partition):
            log = self.cluster.log(self.leader, partition)
            return log.high_watermark == log.log_end_offset

        cluster = self.cluster
        cluster.network.heal_all()
        cluster.wait(lambda: all(cluster.leads(self.leader, each) for each in (TP, *INTERNAL)))
        for _ in range(2):  # a replicated write can lead to further ones, such as markers
            pass_time(cluster, 1)
            cluster.wait(lambda: all(map(is_replicated, INTERNAL)))

    def fail_over(self):
        """Kill the leader, and wait until its successor has loaded the coordinators."""
        self.cluster.nodes[self.leader].kill(power=False)
        self.turn_to(self.leader + 1)
        self.catch_up()

    def turn_to(self, leader):
        self.leader = leader
        self._link = None
        self._share_session_epoch = 0

    def call(self, request, response_class, version):
        cluster = self.cluster
        if self._link is None:
            self._link = cluster.run(cluster.network.connect(self.leader, _REQUEST_SECONDS))
        task = cluster.outside.start(self._send(request, response_class, version))
        cluster.wait(task.done, _REQUEST_SECONDS)
        return task.result()

    async def _send(self, request, response_class, version):
        return await self._link.send(request, response_class, version, _REQUEST_SECONDS)

    # -- offsets ----------------------------------------------------------------------------

    def commit(self, offset):
        partition = k08.OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
        topic = k08.OffsetCommitRequestTopic(name="t", partitions=[partition])
        request = k08.OffsetCommitRequest(group_id=GROUP, topics=[topic])
        return self.call(request, k08.OffsetCommitResponse, 7).topics[0].partitions[0].error_code

    def delete_offset(self):
        partition = k47.OffsetDeleteRequestPartition(partition_index=0)
        topic = k47.OffsetDeleteRequestTopic(name="t", partitions=[partition])
        request = k47.OffsetDeleteRequest(group_id=GROUP, topics=[topic])
        response = self.call(request, k47.OffsetDeleteResponse, 0)
        return response.error_code or response.topics[0].partitions[0].error_code

    def delete_group(self):
        request = k42.DeleteGroupsRequest(groups_names=[GROUP])
        return self.call(request, k42.DeleteGroupsResponse, 2).results[0].error_code

    def offset(self):
        return group_offset(self, GROUP, "t", require_stable=True)

    def groups(self):
        response = self.call(k16.ListGroupsRequest(), k16.ListGroupsResponse, 5)
        assert not response.error_code
        return [each.group_id for each in response.groups]

    # -- classic groups ---------------------------------------------------------------------

    def join(self, instance_id=None):
        """Send a JoinGroup. With ``instance_id``, it comes from a restarted static member."""
        protocol = k11.JoinGroupRequestProtocol(name="custom", metadata=_SUBSCRIPTION)
        request = k11.JoinGroupRequest(
            group_id=GROUP,
            session_timeout_ms=FOREVER_MS,
            rebalance_timeout_ms=FOREVER_MS,
            member_id="" if instance_id else self.member_id,
            group_instance_id=instance_id,
            protocol_type="consumer",
            protocols=[protocol],
        )
        response = self.call(request, k11.JoinGroupResponse, 5 if instance_id else 3)
        if response.error_code == ErrorCode.UNKNOWN_MEMBER_ID:
            self.member_id = ""
        elif not response.error_code:
            self.member_id, self.generation = response.member_id, response.generation_id
        return response.error_code

    def sync(self):
        assignment = k14.SyncGroupRequestAssignment(member_id=self.member_id, assignment=b"all")
        request = k14.SyncGroupRequest(
            group_id=GROUP,
            generation_id=self.generation,
            member_id=self.member_id,
            assignments=[assignment],
        )
        return self.call(request, k14.SyncGroupResponse, 3).error_code

    def leave(self, member_id):
        member = k13.MemberIdentity(member_id=member_id)
        request = k13.LeaveGroupRequest(group_id=GROUP, members=[member])
        response = self.call(request, k13.LeaveGroupResponse, 3)
        return response.error_code or response.members[0].error_code

    def classic_members(self):
        request = k15.DescribeGroupsRequest(groups=[GROUP])
        (group,) = self.call(request, k15.DescribeGroupsResponse, 4).groups
        assert not group.error_code
        return [each.member_id for each in group.members]

    # -- consumer groups --------------------------------------------------------------------

    def heartbeat(self, member_id="a", *, epoch=None, topics=None, owned=None, instance_id=None):
        """Send a ConsumerGroupHeartbeat, which is a join for a member without an epoch."""
        epoch = self.epochs.get(member_id, 0) if epoch is None else epoch
        request = k68.ConsumerGroupHeartbeatRequest(
            group_id=GROUP,
            member_id=member_id,
            member_epoch=epoch,
            instance_id=instance_id,
            subscribed_topic_names=topics,
        )
        if epoch == 0:
            request.rebalance_timeout_ms = FOREVER_MS
            request.subscribed_topic_names = ["t"] if topics is None else topics
            owned = []
        if owned is not None:
            held = k68.TopicPartitions(topic_id=TOPIC_ID, partitions=owned)
            request.topic_partitions = [held] if owned else []
        return self._note_epoch(self.call(request, k68.ConsumerGroupHeartbeatResponse, 1))

    def _note_epoch(self, response):
        if not response.error_code:
            self.epochs[response.member_id] = response.member_epoch
        return response.error_code

    def consumers(self):
        request = k69.ConsumerGroupDescribeRequest(group_ids=[GROUP])
        (group,) = self.call(request, k69.ConsumerGroupDescribeResponse, 0).groups
        return {each.member_id: each for each in group.members}

    # -- share groups -----------------------------------------------------------------------

    def share_heartbeat(self, *, epoch=None, topics=None):
        epoch = self.epochs.get("a", 0) if epoch is None else epoch
        request = k76.ShareGroupHeartbeatRequest(
            group_id=GROUP, member_id="a", member_epoch=epoch, subscribed_topic_names=topics
        )
        return self._note_epoch(self.call(request, k76.ShareGroupHeartbeatResponse, 1))

    def share_members(self):
        request = k77.ShareGroupDescribeRequest(group_ids=[GROUP])
        (group,) = self.call(request, k77.ShareGroupDescribeResponse, 1).groups
        return {each.member_id: each for each in group.members}

    def reset_share_offset(self, offset):
        partition = k91.RequestPartition(partition_index=0, start_offset=offset)
        topic = k91.RequestTopic(topic_name="t", partitions=[partition])
        request = k91.AlterShareGroupOffsetsRequest(group_id=GROUP, topics=[topic])
        response = self.call(request, k91.AlterShareGroupOffsetsResponse, 0)
        return response.error_code or response.responses[0].partitions[0].error_code

    def delete_share_offset(self):
        topic = k92.RequestTopic(topic_name="t")
        request = k92.DeleteShareGroupOffsetsRequest(group_id=GROUP, topics=[topic])
        response = self.call(request, k92.DeleteShareGroupOffsetsResponse, 0)
        return response.error_code or response.responses[0].error_code

    def acquire(self):
        topic = k78.FetchTopic(topic_id=TOPIC_ID, partitions=[k78.FetchPartition()])
        request = k78.ShareFetchRequest(
            **self._share_session(), max_wait_ms=1_000, min_bytes=1, max_records=9, topics=[topic]
        )
        return self.call(request, k78.ShareFetchResponse, 2).error_code

    def accept_first_record(self):
        """Acknowledge offset 0, after acquiring it if a failover has ended the share session."""
        if not self._share_session_epoch:
            assert not self.acquire()
        accepted = k79.AcknowledgementBatch(
            first_offset=0, last_offset=0, acknowledge_types=[_ACCEPT]
        )
        partition = k79.AcknowledgePartition(partition_index=0, acknowledgement_batches=[accepted])
        topic = k79.AcknowledgeTopic(topic_id=TOPIC_ID, partitions=[partition])
        request = k79.ShareAcknowledgeRequest(**self._share_session(), topics=[topic])
        response = self.call(request, k79.ShareAcknowledgeResponse, 2)
        return response.error_code or response.responses[0].partitions[0].error_code

    def _share_session(self):
        epoch = self._share_session_epoch
        self._share_session_epoch += 1
        return {"group_id": GROUP, "member_id": "a", "share_session_epoch": epoch}

    # -- share state ------------------------------------------------------------------------

    def initialize_state(self, offset):
        data = k83.PartitionData(partition=0, state_epoch=1, start_offset=offset)
        topic = k83.InitializeStateData(topic_id=TOPIC_ID, partitions=[data])
        request = k83.InitializeShareGroupStateRequest(group_id=GROUP, topics=[topic])
        return self._state_result(request, k83.InitializeShareGroupStateResponse).error_code

    def read_state(self, leader_epoch):
        data = k84.PartitionData(partition=0, leader_epoch=leader_epoch)
        topic = k84.ReadStateData(topic_id=TOPIC_ID, partitions=[data])
        request = k84.ReadShareGroupStateRequest(group_id=GROUP, topics=[topic])
        return self._state_result(request, k84.ReadShareGroupStateResponse).error_code

    def write_state(self, offset):
        data = k85.PartitionData(partition=0, state_epoch=1, leader_epoch=0, start_offset=offset)
        topic = k85.WriteStateData(topic_id=TOPIC_ID, partitions=[data])
        request = k85.WriteShareGroupStateRequest(group_id=GROUP, topics=[topic])
        return self._state_result(request, k85.WriteShareGroupStateResponse).error_code

    def delete_state(self):
        topic = k86.DeleteStateData(topic_id=TOPIC_ID, partitions=[k86.PartitionData(partition=0)])
        request = k86.DeleteShareGroupStateRequest(group_id=GROUP, topics=[topic])
        return self._state_result(request, k86.DeleteShareGroupStateResponse).error_code

    def state(self):
        data = k87.PartitionData(partition=0, leader_epoch=-1)
        topic = k87.ReadStateSummaryData(topic_id=TOPIC_ID, partitions=[data])
        request = k87.ReadShareGroupStateSummaryRequest(group_id=GROUP, topics=[topic])
        summary = self._state_result(request, k87.ReadShareGroupStateSummaryResponse)
        assert not summary.error_code
        return summary

    def _state_result(self, request, response_class):
        return self.call(request, response_class, 0).results[0].partitions[0]

    # -- transactions -----------------------------------------------------------------------

    def init_producer(self, claim=False):
        return self._note_identity(self.producer.request_init(claim=claim, timeout_ms=FOREVER_MS))

    def end_and_bump(self):
        return self._note_identity(self.producer.request_end(committed=True))

    def _note_identity(self, response):
        if not response.error_code:
            self.producer.producer_id = response.producer_id
            self.producer.epoch = response.producer_epoch
        return response.error_code

    def force_abort(self):
        """Abort the producer's offsets, as an administrator does for a hanging transaction."""
        marker = k27.WritableTxnMarker(
            producer_id=self.producer.producer_id,
            producer_epoch=self.producer.epoch,
            transaction_result=False,
            topics=[k27.WritableTxnMarkerTopic(name=GROUP_METADATA_TOPIC, partition_indexes=[0])],
        )
        request = k27.WriteTxnMarkersRequest(markers=[marker])
        (result,) = self.call(request, k27.WriteTxnMarkersResponse, 1).markers
        return result.topics[0].partitions[0].error_code

    def transaction(self):
        request = k65.DescribeTransactionsRequest(transactional_ids=[self.producer.name])
        return self.call(request, k65.DescribeTransactionsResponse, 0).transaction_states[0]
