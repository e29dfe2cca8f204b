"""A dialogue of single requests about one share group, for comparing Kavka with Kafka."""

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k08_offset_commit as commit
from kavka.protocol.messages import k09_offset_fetch as fetch
from kavka.protocol.messages import k11_join_group as join
from kavka.protocol.messages import k90_describe_share_group_offsets as offsets
from kavka.protocol.messages import k91_alter_share_group_offsets as alter
from kavka.protocol.messages import k92_delete_share_group_offsets as delete
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k12_heartbeat import HeartbeatRequest, HeartbeatResponse
from kavka.protocol.messages.k15_describe_groups import (
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from kavka.protocol.messages.k42_delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from kavka.protocol.messages.k47_offset_delete import OffsetDeleteRequest, OffsetDeleteResponse
from kavka.protocol.messages.k69_consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
)
from kavka.protocol.messages.k76_share_group_heartbeat import (
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from kavka.protocol.messages.k77_share_group_describe import (
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
)
from tests.support.broker_process import wait_for


class ShareAdmin:
    """Requests about one group, with their responses reduced to what brokers must agree on."""

    def __init__(self, client, group):
        self.client, self.group = client, group

    def await_coordinator(self):
        find = FindCoordinatorRequest(key=self.group)
        wait_for(
            "the coordinator",
            lambda: (
                not self.client.call(find, FindCoordinatorResponse, 1).error_code
                and self.describe()[0] not in (14, 15, 16)
            ),
        )

    def heartbeat(self, member, epoch, topics=None, rack=None):
        """Return the error, the member epoch and the assigned partitions, if they were sent."""
        request = ShareGroupHeartbeatRequest(
            group_id=self.group,
            member_id=member,
            member_epoch=epoch,
            subscribed_topic_names=topics,
            rack_id=rack,
        )
        response = self.client.call(request, ShareGroupHeartbeatResponse, 1)
        assigned = response.assignment and [
            sorted(topic.partitions) for topic in response.assignment.topic_partitions
        ]
        return ErrorCode(response.error_code), response.member_epoch, assigned

    def join(self, member, topic):
        """Join, and send heartbeats until partitions are assigned; return the last result."""
        results = [self.heartbeat(member, 0, [topic], rack="rack")]
        wait_for(
            "an assignment",
            lambda: results[-1][2] or results.append(self.heartbeat(member, results[-1][1])),
        )
        return results[-1]

    def describe(self):
        request = ShareGroupDescribeRequest(
            group_ids=[self.group], include_authorized_operations=True
        )
        (group,) = self.client.call(request, ShareGroupDescribeResponse, 1).groups
        members = sorted(
            (
                m.member_id,
                m.member_epoch,
                m.rack_id,
                m.client_id,
                m.client_host,
                [(t.topic_name, len(t.partitions)) for t in m.assignment.topic_partitions],
            )
            for m in group.members
        )
        return (
            group.error_code,
            group.group_state,
            group.group_epoch,
            group.assignment_epoch,
            group.assignor_name,
            group.authorized_operations,
            members,
        )

    def offsets(self, **topics):
        """Return the error and (topic, partition, start offset, leader epoch, lag, error)s."""
        wanted = [offsets.RequestTopic(topic_name=n, partitions=p) for n, p in topics.items()]
        request = offsets.DescribeShareGroupOffsetsRequest(
            groups=[offsets.RequestGroup(group_id=self.group, topics=wanted or None)]
        )
        (group,) = self.client.call(request, offsets.DescribeShareGroupOffsetsResponse, 1).groups
        return group.error_code, sorted(
            (t.topic_name, p.partition_index, p.start_offset, p.leader_epoch, p.lag, p.error_code)
            for t in group.topics
            for p in t.partitions
        )

    def alter(self, **topics):
        request = alter.AlterShareGroupOffsetsRequest(group_id=self.group)
        for name, starts in topics.items():
            partitions = [
                alter.RequestPartition(partition_index=index, start_offset=offset)
                for index, offset in starts.items()
            ]
            request.topics.append(alter.RequestTopic(topic_name=name, partitions=partitions))
        response = self.client.call(request, alter.AlterShareGroupOffsetsResponse, 0)
        return response.error_code, sorted(
            (topic.topic_name, partition.partition_index, partition.error_code)
            for topic in response.responses
            for partition in topic.partitions
        )

    def delete_offsets(self, *topics):
        request = delete.DeleteShareGroupOffsetsRequest(
            group_id=self.group, topics=[delete.RequestTopic(topic_name=name) for name in topics]
        )
        response = self.client.call(request, delete.DeleteShareGroupOffsetsResponse, 0)
        return response.error_code, sorted((t.topic_name, t.error_code) for t in response.responses)

    def delete(self):
        request = DeleteGroupsRequest(groups_names=[self.group])
        return self.client.call(request, DeleteGroupsResponse, 2).results[0].error_code

    def commit(self, topic):
        partition = commit.OffsetCommitRequestPartition(partition_index=0, committed_offset=1)
        request = commit.OffsetCommitRequest(
            group_id=self.group,
            topics=[commit.OffsetCommitRequestTopic(name=topic, partitions=[partition])],
        )
        response = self.client.call(request, commit.OffsetCommitResponse, 8)
        return response.topics[0].partitions[0].error_code

    def as_consumer_group(self):
        """Return the results of consumer group requests that name this group."""
        call, group = self.client.call, self.group
        join_request = join.JoinGroupRequest(
            group_id=group,
            session_timeout_ms=10_000,
            rebalance_timeout_ms=10_000,
            protocol_type="consumer",
            protocols=[join.JoinGroupRequestProtocol(name="range", metadata=b"")],
        )
        describe = ConsumerGroupDescribeRequest(group_ids=[group])
        return (
            call(join_request, join.JoinGroupResponse, 5).error_code,
            call(HeartbeatRequest(group_id=group, member_id="a"), HeartbeatResponse, 3).error_code,
            call(OffsetDeleteRequest(group_id=group), OffsetDeleteResponse, 0).error_code,
            call(describe, ConsumerGroupDescribeResponse, 0).groups[0].error_code,
            call(
                fetch.OffsetFetchRequest(group_id=group, topics=None), fetch.OffsetFetchResponse, 7
            ).error_code,
            call(DescribeGroupsRequest(groups=[group]), DescribeGroupsResponse, 5)
            .groups[0]
            .group_state,
        )


def dialogue(client):
    """Take a group through its whole life, with bad requests; return the labelled results."""
    client.create_topics("wire", "unused", partitions=2)
    admin, classic, nameless = (ShareAdmin(client, name) for name in ("wire", "classic", ""))
    admin.await_coordinator()
    return {
        "missing group": [
            admin.describe(),
            admin.heartbeat("a", 1),
            admin.heartbeat("a", -1),
            admin.offsets(),
            admin.delete_offsets("wire"),
            admin.delete(),
        ],
        "invalid heartbeats": [
            *(admin.heartbeat(member, 0, ["wire"]) for member in ("", " ", "m" * 37)),
            admin.heartbeat("a", 0),
            admin.heartbeat("a", 0, []),
            admin.heartbeat("a", -2),
            admin.heartbeat("a", 0, ["wire"], rack=""),
            nameless.heartbeat("a", 0, ["wire"]),
        ],
        "empty group id": [nameless.describe(), nameless.alter(), nameless.delete_offsets()],
        "classic group": [
            classic.commit("wire"),
            classic.heartbeat("a", 0, ["wire"]),
            classic.describe(),
            classic.alter(wire={0: 0}),
            classic.delete_offsets("wire"),
            classic.offsets(),
        ],
        "first member": [admin.join("a", "wire"), admin.describe(), admin.offsets()],
        "epochs": [admin.heartbeat("a", 3), admin.heartbeat("a", 9), admin.heartbeat("a", 1)],
        "unknown member": [admin.heartbeat("b", 3), admin.heartbeat("b", -1)],
        "second member": [admin.join("b", "wire")[:2], admin.describe()],
        "not empty": [admin.alter(wire={0: 0}), admin.delete_offsets("wire"), admin.delete()],
        "consumer requests": [admin.commit("wire"), admin.as_consumer_group()],
        "leave": [admin.heartbeat("a", -1), admin.heartbeat("b", -1), admin.describe()],
        "alter": [
            admin.alter(wire={0: 0, 1: 5, 2: 0}, none={0: 0}),
            admin.describe(),
            admin.offsets(),
            admin.offsets(wire=[0], unused=[0], none=[0]),
        ],
        "delete offsets": [admin.delete_offsets("wire", "unused", "none"), admin.offsets()],
        "delete": [admin.delete(), admin.describe(), admin.offsets(wire=[0])],
    }
