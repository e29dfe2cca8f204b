"""DescribeTrouble, a private request: what a broker knows of itself and somebody should see."""

from kavka.protocol.schema import Message, int16, int32, int64


class DescribeTroubleRequest(Message, key=30_007, versions=(0, 0), flexible=0):
    pass


class DescribeTroubleResponse(Message, key=30_007, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    failed_directories: int = int32()  # log directories that cannot be used
    deleted_segments: int = int64()  # by capacity.policy, since the broker has started
    certificate_expires_ms: int = int64(default=-1)  # the first one to do so; -1: there is none
    bandwidth: int = int64(default=-1)  # bytes a second that clients get here each way; -1: any
