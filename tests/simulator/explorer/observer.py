"""Taps inside the brokers, which count what the steps really cause."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from unittest import mock

from kavka.broker.fetch.delayed_fetch import DelayedFetch
from kavka.broker.health.lost_records import LostRecords
from kavka.broker.produce.fast_path import ProduceFastPath
from kavka.protocol.records.batch import BatchHeader, iter_batches, read_header
from kavka.protocol.topics import TopicPartition
from kavka.replication.partitions.partition import Partition
from kavka.replication.repair.repairer import Repairer
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.storage.compaction.cleaning_pass import CleaningPass
from kavka.storage.log.append import AppendInfo
from kavka.storage.log.flush import FlushJob
from kavka.storage.log.log import Log
from kavka.storage.maintenance import truncated
from kavka.storage.producers.state import ProducerState
from tests.simulator.explorer.appends import Appends
from tests.simulator.explorer.model import Model
from tests.simulator.node import Node

EVENTS = {
    "append on the Produce fast path": (ProduceFastPath, "_append"),
    "roll": (Log, "roll"),
    "compaction": (CleaningPass, "_commit"),
    "truncation": (truncated, "truncate_diverged"),
    "repair or new copy": (Repairer, "start"),
    "unclean election": (LostRecords, "report_unclean_election"),
}


def _tap(owner: object, name: str, before: Callable[..., None]):
    original = getattr(owner, name)

    def tapped(*arguments, **options):
        before(*arguments)
        return original(*arguments, **options)

    return mock.patch.object(owner, name, tapped)


def _tap_result(owner: object, name: str, after: Callable[..., None]):
    original = getattr(owner, name)

    def tapped(*arguments, **options):
        result = original(*arguments, **options)
        after(result, *arguments)
        return result

    return mock.patch.object(owner, name, tapped)


class Observer:
    """Counts events, and checks the promises that clients would only rarely see broken."""

    def __init__(self, model: Model) -> None:
        self._site = model.site
        self._ledgers = model.ledgers
        self._appends = Appends(model)
        self._histories: dict[tuple[TopicPartition, int], tuple] = {}  # by leader epoch
        self.damaged: set[tuple[Node, str]] = set()
        self.announced: set[str] = set()  # topics in alarms of lost records, since the inspection
        self.gap_copied_at: dict[str, float] = {}  # when a replica first fetched compacted records

    @contextmanager
    def watching(self) -> Iterator[None]:
        with ExitStack() as stack:
            for event, target in EVENTS.items():
                stack.enter_context(_tap(*target, partial(self._count, event)))
            stack.enter_context(_tap(Log, "found_damage", self._check_damage))
            stack.enter_context(_tap(LostRecords, "_report", self._note_alarm))
            stack.enter_context(_tap(Partition, "become_leader", self._check_epoch))
            stack.enter_context(_tap(Log, "append_as_follower", self._note_gaps))
            stack.enter_context(_tap(Partition, "become_leader", self._note_leader))
            stack.enter_context(_tap(ProducerState, "_add_entry", self._note_new_producer))
            stack.enter_context(_tap(DelayedFetch, "park", self._count_waiting_fetch))
            stack.enter_context(_tap(Log, "finish_flush", self._count_overlapped_flush))
            stack.enter_context(_tap_result(ReplicaManager, "append", self._note_batches))
            stack.enter_context(_tap_result(ReplicaManager, "append_one", self._note_batch))
            yield

    def note_rollback(self, topics: Iterable[str]) -> None:
        """Note a standalone broker's restore, which takes its epochs back and leaves no trace."""
        self.announced.update(topics)
        self._histories.clear()

    def _check_epoch(self, partition: Partition, epoch: int) -> None:
        """Check that a reused offset has another leader epoch, by which consumers notice it."""
        losses = self._site.nodes[partition.node_id].losses
        history = (partition.topic_id, partition.node_id, losses)
        if self._histories.setdefault((partition.topic_partition, epoch), history) != history:
            self._site.world.violation(f"reused epoch: {epoch} of {partition.topic_partition}")

    def _note_leader(self, partition: Partition, _: int) -> None:
        self._appends.compare(partition)

    def _note_batches(self, info: tuple, _: object, partition: Partition, batches, *__) -> None:
        if AppendInfo(*info).duplicate:
            self._count("retry of a stored batch")
        else:
            self._appends.note(partition, [header for header, _ in batches])

    def _note_batch(self, info: tuple, _: object, partition: Partition, header, *__) -> None:
        if not AppendInfo(*info).duplicate:
            self._appends.note(partition, [header])

    def _note_new_producer(self, state: ProducerState, header: BatchHeader) -> None:
        ledger = self._ledgers.get(state.name.removesuffix("-0"))
        if ledger and header.is_control:
            ledger.known_by_marker.add(header.producer_id)

    def _count_waiting_fetch(self, fetch: DelayedFetch) -> None:
        if fetch._body.replica_id < 0:
            self._count("waiting fetch of a consumer")

    def _count_overlapped_flush(self, log: Log, job: FlushJob) -> None:
        if job.offset < log.log_end_offset:
            self._count("append during a flush")

    def _note_gaps(self, log: Log, records: bytes, *_: object) -> None:
        end = log.log_end_offset
        for position, _size, _magic in iter_batches(records):
            header = read_header(records, position)
            if header.next_offset - end > header.records_count:
                self.gap_copied_at.setdefault(log.topic_partition.topic, self._site.world.now)
            end = header.next_offset

    def _note_alarm(self, _: LostRecords, partitions: Iterable[TopicPartition]) -> None:
        self.announced.update(each.topic for each in partitions)

    def _count(self, event: str, *_: object) -> None:
        self._site.counts[f"event {event}"] += 1

    def _check_damage(self, log: Log, path: str, found: object) -> None:
        for node in self._site.nodes.values():
            if node.fs is log.fs and (node, log.topic_partition.topic) not in self.damaged:
                self._site.world.violation(f"false damage: {path} on {node.broker_id}, {found}")
