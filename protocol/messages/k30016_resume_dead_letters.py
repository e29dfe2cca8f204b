"""ResumeDeadLetters (private API): make a leader load share partitions with unwritten letters."""

from kavka.protocol.schema import Message, Struct, array, int16, int32, string, uuid


class WaitingPartition(Struct):
    group_id: str = string()
    topic_id: bytes = uuid()
    partition: int = int32()


class ResumeDeadLettersRequest(Message, key=30_016, versions=(0, 0), flexible=0):
    partitions: list[WaitingPartition] = array(WaitingPartition)


class ResumeDeadLettersResponse(Message, key=30_016, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
