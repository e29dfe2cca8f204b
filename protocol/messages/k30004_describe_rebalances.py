"""DescribeRebalances (private API): a group's recent rebalances and the members it waits for.

The request must go to the group's coordinator, which keeps the last 50 rebalances of each group in
memory. This history is lost when the coordinator changes or the group is deleted.
The response also has the times of the group's commits, which Kafka's APIs do not return.
"""

from kavka.protocol.schema import Message, Struct, array, int16, int32, int64, string


class DescribeRebalancesRequest(Message, key=30_004, versions=(0, 0), flexible=0):
    group_id: str = string()


class RebalanceDescription(Struct):
    time_ms: int = int64()  # start time in epoch ms
    generation: int = int32()  # the generation (or KIP-848 group epoch) that the rebalance ended
    reason: str = string()
    member_id: str = string()  # the member that triggered it, with client id and host; may be empty
    client_id: str = string()
    client_host: str = string()


class AwaitedMember(Struct):
    member_id: str = string()
    client_id: str = string()
    client_host: str = string()


class CommitTime(Struct):
    topic: str = string()
    partition: int = int32()
    time_ms: int = int64()


class DescribeRebalancesResponse(Message, key=30_004, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    rebalances: list[RebalanceDescription] = array(RebalanceDescription)  # oldest first
    awaited: list[AwaitedMember] = array(AwaitedMember)  # members blocking the current rebalance
    commits: list[CommitTime] = array(CommitTime, tag=0)  # the last of each partition
    now_ms: int = int64(tag=1, default=-1)  # on the same clock as the other times
