"""LeaderAndIsr: the controller notifies a broker of the partitions it leads and follows.

Versions:

* v1: Adds the ``is_new`` flag for new partitions.
* v2: Adds the broker epoch, and groups the partition states by topic.
* v3: Lists the replicas that a reassignment is adding and removing (KIP-455).
* v4: Uses the flexible encoding, with compact lengths and tagged fields.
* v5: Adds topic ids, and says whether the request is full or incremental.
* v6: Adds the leader recovery state (KIP-704).
* v7: Says whether the sender is a KRaft controller (KIP-866).

The tagged fields 966 and 967 are Kavka extensions. In the request, they mark the members of ``isr``
that are only eligible leader replicas (ELR). In the response, they report the log end of each
leaderless partition. Another extension, field 320, lists a partition's losses.
"""

from kavka.protocol.schema import (
    Message,
    Struct,
    array,
    boolean,
    int8,
    int16,
    int32,
    int64,
    string,
    uuid,
)


class PartitionLoss(Struct):
    leader_epoch: int = int32()
    offset: int = int64()
    time_ms: int = int64()


class LeaderAndIsrPartitionState(Struct):
    topic_name: str = string(until=1)
    partition_index: int = int32()
    controller_epoch: int = int32()
    leader: int = int32()
    leader_epoch: int = int32()
    isr: list[int] = array(int32)
    partition_epoch: int = int32()
    replicas: list[int] = array(int32)
    adding_replicas: list[int] = array(int32, since=3)
    removing_replicas: list[int] = array(int32, since=3)
    is_new: bool = boolean(since=1)
    leader_recovery_state: int = int8(since=6)
    losses: list[PartitionLoss] = array(PartitionLoss, since=4, tag=320)
    eligible_leader_replicas: list[int] = array(int32, since=4, tag=966)


class LeaderAndIsrTopicState(Struct):
    topic_name: str = string()
    topic_id: bytes = uuid(since=5)
    partition_states: list[LeaderAndIsrPartitionState] = array(LeaderAndIsrPartitionState)


class LeaderAndIsrLiveLeader(Struct):
    broker_id: int = int32()
    host_name: str = string()
    port: int = int32()


class LeaderAndIsrRequest(Message, key=4, versions=(0, 7), flexible=4):
    controller_id: int = int32()
    is_k_raft_controller: bool = boolean(since=7)
    controller_epoch: int = int32()
    broker_epoch: int = int64(since=2, default=-1)
    type: int = int8(since=5)
    ungrouped_partition_states: list[LeaderAndIsrPartitionState] = array(
        LeaderAndIsrPartitionState, until=1
    )
    topic_states: list[LeaderAndIsrTopicState] = array(LeaderAndIsrTopicState, since=2)
    live_leaders: list[LeaderAndIsrLiveLeader] = array(LeaderAndIsrLiveLeader)


class LeaderAndIsrPartitionError(Struct):
    topic_name: str = string(until=4)
    partition_index: int = int32()
    error_code: int = int16()
    log_end_offset: int = int64(since=4, tag=966, default=-1)
    log_end_epoch: int = int32(since=4, tag=967, default=-1)


class LeaderAndIsrTopicError(Struct):
    topic_id: bytes = uuid()
    partition_errors: list[LeaderAndIsrPartitionError] = array(LeaderAndIsrPartitionError)


class LeaderAndIsrResponse(Message, key=4, versions=(0, 7), flexible=4):
    error_code: int = int16()
    partition_errors: list[LeaderAndIsrPartitionError] = array(LeaderAndIsrPartitionError, until=4)
    topics: list[LeaderAndIsrTopicError] = array(LeaderAndIsrTopicError, since=5)
