"""What was read of a partition, on its way from the reader into the response."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from kavka.broker.fetch.sessions import FetchPartition
from kavka.replication.partition import Partition

if TYPE_CHECKING:
    from kavka.protocol.schema import Buffer
    from kavka.storage.log.fetch_slice import FetchSlice
    from kavka.storage.log.txn_index import AbortedTxn

NO_PREFERRED_REPLICA: Final = -1


class PartitionRead:
    """What one partition gives."""

    __slots__ = (
        "aborted",
        "available",
        "current_leader",
        "diverging_epoch",
        "entry",
        "error",
        "high_watermark",
        "last_stable_offset",
        "log_start_offset",
        "partition",
        "preferred_replica",
        "records",
        "size",
        "urgent",
    )

    def __init__(self, entry: FetchPartition, partition: Partition | None) -> None:
        self.entry = entry
        self.partition = partition
        self.error = 0  # an ErrorCode, whose members are slow to look up
        self.high_watermark = -1
        self.last_stable_offset = -1
        self.log_start_offset = -1
        self.aborted: Sequence[AbortedTxn] | None = None
        self.diverging_epoch: tuple[int, int] | None = None  # (epoch, its end offset), KIP-595
        self.current_leader: tuple[int, int] | None = None  # (id, epoch), KIP-951
        self.records: FetchSlice | Buffer = b""
        self.size = 0
        self.available = 0  # if size < min_bytes: the bytes that count, whether they fit or not
        self.preferred_replica = NO_PREFERRED_REPLICA  # who should be asked instead
        self.urgent = False  # worth an answer although there are no records

    @property
    def has_news(self) -> bool:
        """Whether an incremental response must carry it."""
        entry = self.entry
        return (
            self.size > 0
            or self.error != 0
            or self.diverging_epoch is not None
            or self.urgent
            or self.high_watermark != entry.sent_high_watermark
            or self.log_start_offset != entry.sent_log_start_offset
        )

    def mark_sent(self) -> None:
        """Remember what the reader knows now; after an error it is told everything again."""
        entry = self.entry
        entry.sent_high_watermark = -1 if self.error else self.high_watermark
        entry.sent_log_start_offset = self.log_start_offset
