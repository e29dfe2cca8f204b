"""The delayed operation that waits until a coordinator's append is replicated."""

from collections.abc import Callable, Hashable

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.partitions.partition import ACKS_ALL, NO_EPOCH, Partition
from kavka.replication.partitions.purgatory import DelayedOperation


class DelayedAppend(DelayedOperation):
    """A coordinator's append that waits in the purgatory until the high watermark has passed it.

    The append keeps waiting if the leader epoch changes but this broker stays leader, because the
    log is untouched. That happens when the controller changes the ISR. The append fails if this
    broker has been a follower at any time since, because the records may have been truncated.
    """

    __slots__ = ("_callback", "_end_offset", "_led_since", "_partition")

    def __init__(
        self, partition: Partition, end_offset: int, callback: Callable[[ErrorCode], None]
    ) -> None:
        super().__init__()
        assert partition.led_since != NO_EPOCH
        self._partition = partition
        self._led_since = partition.led_since
        self._end_offset = end_offset
        self._callback = callback

    def try_complete(self, key: Hashable) -> bool:
        partition = self._partition
        if not partition.is_leader or partition.led_since != self._led_since:
            self._callback(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            return True
        if not partition.acknowledged(ACKS_ALL, self._end_offset):
            if partition.log.offline is None:
                return False
            self._callback(ErrorCode.KAFKA_STORAGE_ERROR)
            return True
        try:
            partition.require_min_isr_after_append()
        except KafkaError as error:
            self._callback(error.code)
        else:
            self._callback(ErrorCode.NONE)
        return True

    def expire(self) -> None:
        self._callback(ErrorCode.REQUEST_TIMED_OUT)
