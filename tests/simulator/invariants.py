"""The invariants of a simulated cluster, checked continuously and after each recovery."""

from collections.abc import Iterator
from contextlib import contextmanager

from kavka.protocol.records.batch import iter_batches, read_header
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC, TopicPartition
from kavka.replication.partitions.partition import Partition
from kavka.replication.znodes import StateNode
from tests.simulator.clients import ACKS_ONE_PREFIX, History, values_of
from tests.simulator.node import Node
from tests.simulator.store import ZooKeeper
from tests.simulator.transactions import TransactionalClient
from tests.simulator.world import InvariantViolation, Loop

CHECK_INTERVAL = 0.1  # virtual seconds between checks of the whole cluster


class InvariantChecker:
    """Checks invariants with a global view of all brokers."""

    def __init__(
        self,
        zookeeper: ZooKeeper,
        nodes: dict[int, Node],
        tps: list[TopicPartition],
        history: History,
        *,
        encrypted: bool,
    ) -> None:
        """Keep a reference to ``tps``, to which the caller may add partitions later."""
        self.world = history.world
        self.zookeeper = zookeeper
        self.nodes = nodes
        self.tps = tps
        self.history = history
        self.encrypted = encrypted
        self.transactions: TransactionalClient | None = None
        self.leaders: dict[tuple[TopicPartition, bytes, int], tuple[int, int]] = {}

    # -- continuous checks --------------------------------------------------------------------

    def watch(self, loop: Loop) -> None:
        """Check the invariants now, and again every ``CHECK_INTERVAL``."""
        self._note_returns()
        self._check_truncations()
        for tp in self.tps:
            state = self.zookeeper.state(tp)
            if state is not None:
                self._check_complete(tp, state)
            if tp.topic != SHARE_GROUP_STATE_TOPIC:  # its coordinator deletes records
                self._check_starts(tp)
        loop.call_later(CHECK_INTERVAL, self.watch, loop)

    def note_leader(self, partition: Partition, epoch: int) -> None:
        """Check that each leader epoch has one leader, which has lost no data in that epoch."""
        node = self.nodes[partition.node_id]
        me = (partition.node_id, node.losses)
        key = (partition.topic_partition, partition.topic_id, epoch)
        before = self.leaders.setdefault(key, me)
        self.world.changed(f"{me} leads {partition.topic_partition} in epoch {epoch}")
        if before != me:
            self.world.violation(f"{before} and {me} lead {key}")

    def _note_returns(self) -> None:
        """Clear ``lost_power`` for brokers that have left all ISRs and then rejoined them."""
        for node in self.nodes.values():
            if not node.lost_power:
                continue
            states = {tp: self.zookeeper.state(tp) for tp in self.tps}
            out = {
                tp
                for tp, state in states.items()
                if state is None or node.broker_id not in state.complete
            }
            node.out_of |= out
            if not out and node.out_of == set(self.tps) and node.is_ready:
                node.lost_power = False
                node.out_of.clear()

    def _check_complete(self, tp: TopicPartition, state: StateNode) -> None:
        """Check that every ISR and ELR member has all records up to the highest high watermark."""
        logs = {node.broker_id: node.log(tp) for node in self.nodes.values()}
        highest = max((log.high_watermark for log in logs.values() if log), default=0)
        for member in state.complete:
            log = logs[member]
            if log is None or self.nodes[member].lost_power:
                continue
            if log.lost_tail and not self.nodes[member].process.ready:  # it is leaving the ISR
                continue
            if log.log_end_offset < highest:
                self.world.violation(
                    f"{member} may lead {tp} and ends at {log.log_end_offset}, but the high "
                    f"watermark is {highest}"
                )

    def _check_truncations(self) -> None:
        """Check that no broker raises the alarm for truncated committed records."""
        for node in self.nodes.values():
            if node.is_ready and (alarms := node.process.broker.logs.truncated.alarms()):
                self.world.violation(f"{node.broker_id} truncated committed records: {alarms}")

    def _check_starts(self, tp: TopicPartition) -> None:
        """Check that no replica has deleted more records than clients requested."""
        kept_from = self.history.kept_from.get(tp, 0)
        for node in self.nodes.values():
            log = node.log(tp)
            if log is not None and log.log_start_offset > kept_from:
                self.world.violation(
                    f"{tp} begins at {log.log_start_offset} at {node.broker_id}, but all from "
                    f"{kept_from} on was to be kept"
                )

    # -- checks after recovery ----------------------------------------------------------------

    def is_healthy(self) -> bool:
        """Return whether all brokers are ready and every partition has a leader and a full ISR."""
        if not all(node.is_ready for node in self.nodes.values()) or self.zookeeper.is_reassigning:
            return False
        for tp in self.tps:
            state = self.zookeeper.state(tp)
            if state is None or state.leader < 0 or set(state.isr) != set(self.nodes):
                return False
            partition = self.nodes[state.leader].partition(tp)
            if partition is None or not partition.is_leader:
                return False
        return True

    def replicas_match(self) -> bool:
        """Return whether all replicas have caught up and no transaction is open."""
        for tp in self.tps:
            ends = set()
            for node in self.nodes.values():
                log = node.log(tp)
                if log is None:
                    return False
                ends |= {log.log_end_offset, log.high_watermark, log.last_stable_offset}
            if len(ends) != 1:
                return False
        return True

    def check_records(self) -> None:
        """Check that all acknowledged and consumed records are in the log, without duplicates."""
        self._check_truncations()
        for tp in self.tps:
            # replicas compact independently; the clients check the content
            if self._is_compacted(tp):
                continue
            start = self.history.kept_from.get(tp, 0)
            if tp.topic == SHARE_GROUP_STATE_TOPIC:
                start = max(node.log(tp).log_start_offset for node in self.nodes.values())
            copies = [self._content(node, tp, start) for node in self.nodes.values()]
            if len(set(copies)) != 1:
                raise InvariantViolation(
                    f"replicas of {tp} differ: {[len(copy) for copy in copies]}"
                )
            if tp.topic == self.tps[0].topic:
                self._compare(tp, dict(values_of(copies[0])), start)
            elif self.transactions is not None and tp in self.transactions.tps:
                self.transactions.check(tp, copies[0])
        for node in self.nodes.values():  # all replicas are equal, so no data is missing any more
            node.lost_power = node.disk_failed = False
            node.out_of.clear()

    def _is_compacted(self, tp: TopicPartition) -> bool:
        node = next(iter(self.nodes.values()))
        return node.log(tp).config.compact and node.process.broker.logs.cleaner is not None

    def _compare(self, tp: TopicPartition, found: dict[int, bytes], start: int) -> None:
        by_value: dict[bytes, int] = {}
        for offset, value in found.items():
            if value in by_value:
                raise InvariantViolation(
                    f"{value!r} is in {tp} twice: at {by_value[value]} and {offset}"
                )
            by_value[value] = offset
        for value, offset in self.history.acknowledged.get(tp, {}).items():
            if start and offset < start:
                continue
            if value not in by_value:
                raise InvariantViolation(
                    f"{value!r} of {tp} was acknowledged at {offset} and is gone"
                )
            if offset not in (-1, by_value[value]):
                raise InvariantViolation(
                    f"{value!r} was acknowledged at {offset}, is at {by_value[value]}"
                )
        for (shown_of, offset), value in self.history.consumed.items():
            if shown_of == tp and offset >= start and found.get(offset) != value:
                raise InvariantViolation(
                    f"read {value!r} at {tp}@{offset}, log has {found.get(offset)!r}"
                )
        last: dict[bytes, int] = {}
        for value in found.values():
            if value.startswith(ACKS_ONE_PREFIX):
                continue
            producer, _, number = value.partition(b".")
            if (producer in last or not start) and int(number) != last.get(producer, -1) + 1:
                raise InvariantViolation(f"{tp}: {value!r} comes after {last.get(producer)}")
            last[producer] = int(number)

    def _content(self, node: Node, tp: TopicPartition, offset: int) -> bytes:
        log = node.log(tp)
        assert log is not None
        for segment in log.segments:
            if segment.size and bool(segment.key_id) != self.encrypted:
                raise InvariantViolation(f"{segment.path} has the wrong encryption state")
        parts = []
        while offset < log.log_end_offset:
            chunk = bytes(log.read(offset, 1 << 20, log.log_end_offset).view())
            *_, (last, _, _) = iter_batches(chunk)
            offset = read_header(chunk, last).next_offset
            parts.append(chunk)
        return b"".join(parts)

    def state(self) -> str:
        """Describe the cluster's state for a failure message."""
        states = [f"{tp.partition}: {self.zookeeper.state(tp)}" for tp in self.tps]
        nodes = [
            f"{node.broker_id}: {'up' if node.is_up else 'down'}"
            f"{' ready' if node.is_ready else ''} {[node.log(tp) for tp in self.tps]}"
            for node in self.nodes.values()
        ]
        return "; ".join(states + nodes)


@contextmanager
def watching_leaders(invariants: InvariantChecker) -> Iterator[None]:
    """Check the invariants whenever a replica becomes leader."""
    before = Partition.become_leader

    def become_leader(self: Partition, leader_epoch: int) -> None:
        invariants.note_leader(self, leader_epoch)
        before(self, leader_epoch)

    Partition.become_leader = become_leader  # type: ignore[method-assign]
    try:
        yield
    finally:
        Partition.become_leader = before  # type: ignore[method-assign]
