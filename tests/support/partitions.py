"""A leader's partition on a fake log."""

from types import SimpleNamespace
from typing import cast

from kavka.protocol.schema import ZERO_UUID
from kavka.replication.partitions.partition import Partition
from kavka.runtime.clock import ManualClock
from kavka.storage.log.append import AppendInfo
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.log import Log
from kavka.storage.producers.state import ProducerState

LAG_MAX = 10.0
ME = 1


class FakeLog:
    """The parts of a log that a partition uses."""

    def __init__(self, flush_messages: int = 2**63 - 1, min_isr: int = 1) -> None:
        self.config = SimpleNamespace(
            flush_messages=flush_messages,
            min_insync_replicas=min_isr,
            cleanup_policy=frozenset({"delete"}),
        )
        self.topic_id = ZERO_UUID
        self.log_start_offset = 0
        self.deleted_before = 0
        self.log_end_offset = 0
        self.recovery_point = 0
        self.high_watermark = 0
        self.leader_epochs = LeaderEpochCache("epochs")
        self.segments = ()
        self.producers = ProducerState("orders-0", expiration_ms=86_400_000)
        self.offline = self.lost_tail = None
        self.health = SimpleNamespace(offline=None)

    def advance_high_watermark(self, offset: int) -> None:
        if offset > self.high_watermark:
            self.high_watermark = min(offset, self.log_end_offset)

    def increment_log_start_offset(self, offset: int) -> None:
        self.log_start_offset = self.deleted_before = max(offset, self.log_start_offset)

    def append_as_leader(self, batches: object, epoch: int, origin: object) -> AppendInfo:
        self.log_end_offset += 1
        end = self.log_end_offset
        return AppendInfo(end - 1, end - 1, -1, self.log_start_offset, 1)


class Case:
    """Partition orders-0, with replicas on brokers 1, 2 and 3, led by broker 1."""

    def __init__(
        self, isr: tuple[int, ...] = (1, 2, 3), end: int = 0, high: int = 0, **log: int
    ) -> None:
        self.clock = ManualClock()
        self.log = FakeLog(**log)
        self.log.log_end_offset = end
        self.log.high_watermark = high
        self.partition = Partition(
            "orders", b"\0" * 16, 0, ME, cast(Log, self.log), self.clock, LAG_MAX
        )
        self.partition.assign([1, 2, 3], isr, 1, 0)
        self.partition.become_leader(5)

    def append(self, count: int = 1, acks: int = -1) -> None:
        for _ in range(count):
            self.partition.append_as_leader([], acks)

    def fetch(self, broker_id: int, offset: int) -> bool:
        return self.partition.follower_fetched(broker_id, offset, 0)

    @property
    def high(self) -> int:
        return self.partition.high_watermark
