"""The transaction markers that salvage writes in place of lost ones.

Without its marker, a transaction would stay open, or share the outcome of its producer's next one.
A *run* is a producer's batches with neither a marker nor a possibly lost marker between them. It
was committed if intact indexes list no abort for it, and the last producer snapshot does not show
it as open. Without such evidence, it is aborted.
"""

from heapq import merge
from typing import NamedTuple

from kavka.protocol.records.control import ControlType
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.integrity.survey import Damage
from kavka.storage.log.index import CorruptIndex
from kavka.storage.log.replay import marker_of
from kavka.storage.log.segment import Segment
from kavka.storage.log.txn_index import AbortedTxn, TransactionIndex
from kavka.storage.salvage.damaged_log import DamagedLog, Loss, intact_batches


class Marker(NamedTuple):
    """A marker to write."""

    producer_id: int
    producer_epoch: int
    type: ControlType
    guessed: range | None = None  # the offsets of its run, if their true outcome is unknown


class _Run(NamedTuple):
    first_offset: int
    epoch: int
    segment: Segment
    last: BatchPosition


class MarkerPlan:
    """The markers for one log's losses. Raises KafkaError and OSError."""

    def __init__(self, log: DamagedLog, losses: list[Loss]) -> None:
        self.markers: dict[int, Marker] = {}  # by offset
        self.displaced: list[Loss] = []  # aborted batches whose offsets a marker needs
        self.has_transactions = False
        self._log = log
        self._losses = [each for each in losses if each.may_hold_marker]
        self._runs: dict[int, list[_Run]] = {}  # of each producer since its last marker
        self._wanted: list[tuple[int, _Run, Marker]] = []  # with the offset that must follow
        self._aborts: list[AbortedTxn] = []
        self._has_indexes = all(
            log.fs.exists(each.time_index.path) for each in log.segments if each.size
        )
        for base, path in log.transaction_indexes():
            index = TransactionIndex(log.fs, path, base)
            try:
                if log.fs.exists(index.paths()[1]):
                    index.check_file()
                self._aborts += (
                    each
                    for each in index.entries()
                    if self._lost_between(each.first_offset, each.last_offset + 1)
                )
            except CorruptIndex, OSError:
                self._has_indexes = False
        self._replay()
        for before, run, marker in sorted(self._wanted, key=lambda each: each[0]):
            self._place(before, run, marker)

    def _lost_between(self, after: int, before: int) -> list[Loss]:
        return [
            each
            for each in self._losses
            if each.damage.last_offset > after and each.damage.base_offset < before
        ]

    def _replay(self) -> None:
        batches = (
            (batch.base_offset, batch.header.producer_id, (batch.header, segment, batch))
            for segment in self._log.segments
            for batch in intact_batches(segment)
            if batch.header and batch.header.is_transactional and batch.header.has_producer_id
        )
        lost_aborts = (
            (each.last_offset, each.producer_id, None)
            for each in self._aborts
            if any(each.last_offset in loss.offsets for loss in self._losses)
        )
        epochs: dict[int, int] = {}
        for offset, producer, found in merge(batches, lost_aborts, key=lambda each: each[0]):
            self.has_transactions = True
            if found is None:
                self.markers[offset] = Marker(producer, epochs.get(producer, 0), ControlType.ABORT)
                self._end(producer, offset, ControlType.ABORT)
                continue
            header, segment, batch = found
            epochs[producer] = header.producer_epoch
            if marker := marker_of(segment, batch):
                self._end(producer, offset, ControlType(marker.committed))
            elif header.records_count and not header.is_control:
                runs = self._runs.setdefault(producer, [])
                if runs and not self._lost_between(runs[-1].last.last_offset, offset):
                    offset = runs.pop().first_offset
                runs.append(_Run(offset, header.producer_epoch, segment, batch))
        for producer in [*self._runs]:
            self._end(producer, 2**63, None)

    def _end(self, producer: int, end: int, ending: ControlType | None) -> None:
        """Decide the runs before a marker, or before the end of the log if ``ending`` is None."""
        before, following, wanted = end, ending, len(self._wanted)
        entry = (self._log.producers or {}).get(producer)
        has_evidence = self._has_indexes and (ending, self._log.producers) != (None, None)
        for run in reversed(self._runs.pop(producer, [])):
            at, guessed = run.last.last_offset, None
            lost = self._lost_between(at, end)
            # An index that was rebuilt after a loss has missed its markers, and joins transactions.
            is_indexed = all(each.is_indexed for each in lost)
            if not lost:
                outcome = ending
            elif is_indexed and any(
                each.producer_id == producer and each.first_offset <= at < each.last_offset
                for each in self._aborts
            ):
                outcome = ControlType.ABORT
            elif not (is_indexed and has_evidence):
                outcome, guessed = ControlType.ABORT, range(run.first_offset, at + 1)
            elif ending is None and entry is not None and 0 <= entry.txn_first_offset <= at:
                outcome = None
            else:
                outcome = ControlType.COMMIT
            if outcome is not None and (guessed or outcome != following):
                self._wanted.append((before, run, Marker(producer, run.epoch, outcome, guessed)))
            elif len(self._wanted) > wanted:  # it shares that marker, which may become an abort
                limit, later, marker = self._wanted.pop()
                self._wanted.append((limit, later._replace(first_offset=run.first_offset), marker))
            before, following = run.first_offset, outcome

    def _place(self, before: int, run: _Run, marker: Marker) -> None:
        at = run.last.last_offset
        lost = (offset for each in self._lost_between(at, before) for offset in each.offsets)
        free = next((offset for offset in lost if offset not in self.markers), before)
        if free < before:
            self.markers[free] = marker
            return
        guessed = range(run.first_offset, at + 1)
        self.markers[at] = marker._replace(type=ControlType.ABORT, guessed=guessed)
        found = Damage(*run.last[:4], "intact, but their abort marker needs an offset")
        self.displaced.append(Loss(run.segment, found, may_hold_marker=False))
