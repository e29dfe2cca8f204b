"""TrimVolume (private API): apply ``capacity.policy=time_base`` to a volume that brokers share.

The broker that finds the volume full sends two requests to each of the others. The first lists
their oldest segments, and the second deletes those that are among the volume's oldest.
"""

from kavka.protocol.schema import Message, Struct, array, int8, int16, int32, int64, string


class OldSegment(Struct):
    topic: str = string()
    partition: int = int32()
    base_offset: int = int64()
    timestamp: int = int64()  # of its newest record
    size: int = int64()


class TrimVolumeRequest(Message, key=30_017, versions=(0, 0), flexible=0):
    volume: str = string()
    threshold_percent: int = int8()  # the sender's; a broker with a higher one takes no part
    list_bytes: int = int64()  # list the oldest segments, up to this size
    delete: list[OldSegment] = array(OldSegment)


class TrimVolumeResponse(Message, key=30_017, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    data_bytes: int = int64()  # of the broker's logs on the volume
    deletable_bytes: int = int64()
    oldest: list[OldSegment] = array(OldSegment)  # those of a partition are in offset order
    context_switches: int = int64(tag=0)  # of the broker's kernel since its boot; 0 if unknown
