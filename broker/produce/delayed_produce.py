"""The produce purgatory: appended requests that wait for replication, a flush, or both."""

from collections.abc import Callable, Hashable, Sequence

from kavka.broker.produce.write import Write
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.partitions.partition import ACKS_ALL
from kavka.replication.partitions.purgatory import DelayedOperation
from kavka.runtime.tracebacks import without_frames


class DelayedProduce(DelayedOperation):
    """A Produce request that waits for acknowledgement (Kafka's ``DelayedProduce``).

    It calls ``on_complete`` once every write satisfies ``acks`` or has an error. It calls
    ``on_failure`` as soon as one write fails, even if the response still waits for others.
    """

    __slots__ = ("_acks", "_on_complete", "_on_failure", "unacknowledged")

    checked_just_before_parking = True

    def __init__(
        self,
        acks: int,
        writes: Sequence[Write],
        on_complete: Callable[[], None],
        on_failure: Callable[[Write], None] | None = None,
    ) -> None:
        super().__init__()
        self._acks = acks
        self._on_complete = on_complete
        self._on_failure = on_failure
        self.unacknowledged: dict[Hashable, list[Write]] = {}
        """The writes that are not acknowledged yet, by partition.

        A partition can have several writes, because a request may name it more than once.
        """
        for write in writes:
            self.unacknowledged.setdefault(write.partition, []).append(write)

    def try_complete(self, key: Hashable) -> bool:
        """Check whether the writes to the partition ``key`` can be acknowledged.

        Other partitions are not checked, because this method is called for each one that changes.
        """
        acks, remaining = self._acks, []
        for write in self.unacknowledged.pop(key, ()):
            partition = write.partition
            assert write.info is not None
            _, last_offset, _, _, _, _ = write.info
            try:
                partition.require_leader()
                if not partition.acknowledged(acks, last_offset + 1):
                    partition.require_online()
                    remaining.append(write)
                elif acks == ACKS_ALL:
                    partition.require_min_isr_after_append()
            except KafkaError as error:
                self._fail(write, error)
        if remaining:
            self.unacknowledged[key] = remaining
        if self.unacknowledged:
            return False
        self._on_complete()
        return True

    def expire(self) -> None:
        for writes in self.unacknowledged.values():
            for write in writes:
                self._fail(write, KafkaError(ErrorCode.REQUEST_TIMED_OUT))
        self._on_complete()

    def _fail(self, write: Write, error: KafkaError) -> None:
        write.error = without_frames(error)
        if self._on_failure is not None:
            self._on_failure(write)
