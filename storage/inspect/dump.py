"""``kavka dump-log``: the contents of log files, in the format of Kafka's ``DumpLogSegments``.

Differences from the tool in Kafka 4.x:

* Checkpoint files can be dumped too.
* Control characters in keys, values and header keys are escaped, so each record is one line.
* An unreadable file gives a one-line error and the other files are still dumped. Kafka exits with a
  stack trace.
* The preallocated zeros of an active segment are skipped, and other trailing zeros are reported as
  "invalid bytes". Kafka prints a stack trace for both.
* Records in formats v0 and v1 have no ``isValid`` and ``crc`` of their own. The preceding batch
  line has them.
* The first offset of a log is never reported as non-consecutive. Kafka reports it unless it is 0.
* A batch that compaction has emptied keeps its timestamp, which Kafka reports as a mismatch.
* An index that holds only zeros is shown as empty. Kafka shows one entry of zeros.
* An encrypted batch shows its on-disk size and CRC, followed by ``encrypted: true``.
* Records of share groups, streams groups and KRaft metadata are not decoded.
"""

import os
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import MAX_SEQUENCE, NO_TIMESTAMP
from kavka.storage import checkpoints
from kavka.storage.checkpoints import CorruptCheckpoint
from kavka.storage.directories.meta import CLEAN_SHUTDOWN
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.inspect.batches import LogReader
from kavka.storage.inspect.dump_log import LogDump, LogDumpOptions, OffsetJump, optional_long
from kavka.storage.log.index import CorruptIndex, OffsetIndex, TimeIndex
from kavka.storage.log.txn_index import TransactionIndex
from kavka.storage.names import (
    INDEX_SUFFIX,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    parse_segment_file,
    segment_file,
    split_suffix,
)
from kavka.storage.producers.entry import ProducerEntry
from kavka.storage.producers.snapshots import CorruptSnapshot, decode_snapshot

_RAFT_SNAPSHOT_SUFFIX: Final = ".checkpoint"  # a KRaft snapshot, which has the log format
_OFFSET_CHECKPOINTS: Final = frozenset(
    {
        checkpoints.RECOVERY_POINTS,
        checkpoints.LOG_START_OFFSETS,
        checkpoints.HIGH_WATERMARKS,
        checkpoints.CLEANER_OFFSETS,
    }
)


class DumpOptions(NamedTuple):
    """The options of ``kavka dump-log``."""

    log: LogDumpOptions = LogDumpOptions()
    # only check whether a broker would rebuild the index at startup
    index_sanity_only: bool = False
    verify_index_only: bool = False  # print only an index's mismatches, not its entries


class Mismatch(NamedTuple):
    """A value in an index, and the different value in the log."""

    indexed: int
    found: int


class Dumper:
    """Printer for a series of files.

    Output lines go to ``write`` and errors to ``warn``. ``failed`` is set if any file could not be
    read completely.
    """

    def __init__(
        self,
        fs: FileSystem,
        options: DumpOptions,
        write: Callable[[str], None],
        warn: Callable[[str], None],
        keys: Keyring = NO_KEYS,
    ) -> None:
        self._fs = fs
        self._options = options
        self._write = write
        self._warn = warn
        self._keys = keys
        self.failed = False
        self._jumps: dict[str, list[OffsetJump]] = {}
        self._offsets: dict[str, list[Mismatch]] = {}
        self._timestamps: dict[str, list[Mismatch]] = {}
        self._disorder: dict[str, list[Mismatch]] = {}
        self._not_found: list[Mismatch] = []

    def dump(self, path: str) -> None:
        """Dump one file. Its name determines its format."""
        name = os.path.basename(path)
        known = self._kind(name)
        self._write(f"Dumping {path}")
        if known is None:
            self._warn(f"Ignoring unknown file {path}")
            return
        try:
            for line in known(path):
                self._write(line)
        except BrokenPipeError:  # raised by ``write``
            raise
        except OSError as error:
            self._fail(f"{path} cannot be read: {error.strerror}")
        except (CorruptIndex, CorruptSnapshot, CorruptCheckpoint, KafkaError) as error:
            text = str(error)
            self._fail(text if path in text else f"{path}: {text}")

    def finish(self) -> None:
        """Report the mismatches found in all dumped files."""
        for path, pairs in self._offsets.items():
            self._warn(f"Mismatches in :{path}")
            for pair in pairs:
                self._warn(f"  Index offset: {pair.indexed}, log offset: {pair.found}")
        for path, pairs in self._timestamps.items():
            self._warn(f"Found timestamp mismatch in :{path}")
            for pair in pairs:
                self._warn(f"  Index timestamp: {pair.indexed}, log timestamp: {pair.found}")
        for path, pairs in self._disorder.items():
            self._warn(f"Found out of order timestamp in :{path}")
            for pair in pairs:
                self._warn(
                    f"  Index timestamp: {pair.indexed}, Previously indexed timestamp: {pair.found}"
                )
        if self._not_found:
            self._warn("The following indexed offsets are not found in the log.")
            for pair in self._not_found:
                self._warn(f"Indexed offset: {pair.indexed}, found log offset: {pair.found}")
        for path, jumps in self._jumps.items():
            self._warn(f"Non-consecutive offsets in {path}")
            for jump in jumps:
                self._warn(f"  {jump.offset} is followed by {jump.followed_by}")

    def _fail(self, sentence: str) -> None:
        self.failed = True
        self._warn(sentence)

    def _kind(self, name: str) -> Callable[[str], Iterator[str]] | None:
        if name in _OFFSET_CHECKPOINTS:
            return self._offset_checkpoint
        if name == checkpoints.LEADER_EPOCHS:
            return self._leader_epochs
        return {
            LOG_SUFFIX: self._log,
            _RAFT_SNAPSHOT_SUFFIX: self._log,
            INDEX_SUFFIX: self._offset_index,
            TIME_INDEX_SUFFIX: self._time_index,
            TXN_INDEX_SUFFIX: self._transaction_index,
            SNAPSHOT_SUFFIX: self._snapshot,
        }.get(split_suffix(name)[1])

    # -- logs ---------------------------------------------------------------------------------

    def _log(self, path: str) -> Iterator[str]:
        if path.endswith(LOG_SUFFIX):
            yield f"Log starting offset: {_base_offset(path)}"
        with LogReader(self._fs, path, self._keys) as reader:
            dump = LogDump(reader, self._options.log, self._warn, lambda: self._is_active(path))
            yield from dump.lines()
        self.failed |= dump.damaged
        if dump.jumps:
            self._jumps[os.path.abspath(path)] = dump.jumps

    def _is_active(self, path: str) -> bool:
        """Return whether a file is its partition's last segment, and no shutdown has closed it."""
        partition, name = os.path.split(os.path.abspath(path))
        try:
            if self._fs.exists(os.path.join(os.path.dirname(partition), CLEAN_SHUTDOWN)):
                return False
            logs = [each for each in self._fs.listdir(partition) if each.endswith(LOG_SUFFIX)]
        except OSError:  # the user may read only the file itself
            return False
        return name == max(filter(parse_segment_file, logs), default=None)

    # -- indexes ------------------------------------------------------------------------------

    def _offset_index(self, path: str) -> Iterator[str]:
        base = _base_offset(path)
        index = OffsetIndex(self._fs, path, base)
        if self._fs.stat(path) is not None and not len(index):
            yield f"{path} is empty."
            return
        if self._options.index_sanity_only:
            index.sanity_check()
            yield f"{path} passed sanity check."
            return
        with LogReader(self._fs, _log_path(path)) as log:
            for number, entry in enumerate(index.entries()):
                if number and entry.offset == base:
                    return  # unused space
                batch = log.batch_at(entry.position)
                found = -1 if batch is None else batch.last_offset
                if found != entry.offset:
                    _note(self._offsets, path, Mismatch(entry.offset, found))
                if not self._options.verify_index_only:
                    yield f"offset: {entry.offset} position: {entry.position}"

    def _time_index(self, path: str) -> Iterator[str]:
        base = _base_offset(path)
        index = TimeIndex(self._fs, path, base)
        if self._options.index_sanity_only:
            index.sanity_check()
            yield f"{path} passed sanity check."
            return
        offsets = OffsetIndex(self._fs, _index_path(path), base)
        previous = NO_TIMESTAMP
        with LogReader(self._fs, _log_path(path)) as log:
            for number, entry in enumerate(index.entries()):
                if number and entry.offset == base:
                    return
                position = offsets.lookup(entry.offset).position
                found = -1
                for batch in log.batches(position):
                    if batch.last_offset >= entry.offset:
                        found = batch.last_offset
                        break
                if found != entry.offset:
                    self._not_found.append(Mismatch(entry.offset, found))
                else:
                    if batch.max_timestamp != entry.timestamp:
                        _note(
                            self._timestamps, path, Mismatch(entry.timestamp, batch.max_timestamp)
                        )
                    if previous >= entry.timestamp:
                        _note(self._disorder, path, Mismatch(entry.timestamp, previous))
                if not self._options.verify_index_only:
                    yield f"timestamp: {entry.timestamp} offset: {entry.offset}"
                previous = entry.timestamp

    def _transaction_index(self, path: str) -> Iterator[str]:
        self._fs.open(path).close()  # the index treats a missing file as empty
        for entry in TransactionIndex(self._fs, path, _base_offset(path)).entries():
            yield (
                f"version: 0 producerId: {entry.producer_id} firstOffset: {entry.first_offset} "
                f"lastOffset: {entry.last_offset} lastStableOffset: {entry.last_stable_offset}"
            )

    # -- snapshots and checkpoints ------------------------------------------------------------

    def _snapshot(self, path: str) -> Iterator[str]:
        yield from map(_producer_line, decode_snapshot(self._fs.read_bytes(path)))

    def _offset_checkpoint(self, path: str) -> Iterator[str]:
        found = checkpoints.decode_offsets(self._fs.read_bytes(path), path)
        for (topic, partition), offset in found.items():
            yield f"topic: {topic} partition: {partition} offset: {offset}"

    def _leader_epochs(self, path: str) -> Iterator[str]:
        for entry in checkpoints.decode_epochs(self._fs.read_bytes(path), path):
            yield f"leaderEpoch: {entry.epoch} startOffset: {entry.start_offset}"


def _producer_line(entry: ProducerEntry) -> str:
    transaction = optional_long(entry.txn_first_offset if entry.txn_first_offset >= 0 else None)
    text = (
        f"producerId: {entry.producer_id} producerEpoch: {entry.epoch} "
        f"coordinatorEpoch: {entry.coordinator_epoch} currentTxnFirstOffset: {transaction} "
        f"lastTimestamp: {entry.last_timestamp} "
    )
    if entry.batches:
        batch = entry.batches[-1]
        first = batch.last_sequence - batch.offset_delta
        if batch.last_sequence < batch.offset_delta:  # wraps like Kafka, even for no sequence
            first = MAX_SEQUENCE - (batch.offset_delta - batch.last_sequence) + 1
        text += (
            f"firstSequence: {first} lastSequence: {batch.last_sequence} "
            f"lastOffset: {batch.last_offset} offsetDelta: {batch.offset_delta} "
            f"timestamp: {batch.timestamp}"
        )
    return text


def _note(into: dict[str, list[Mismatch]], path: str, pair: Mismatch) -> None:
    into.setdefault(os.path.abspath(path), []).append(pair)


def _base_offset(path: str) -> int:
    stem = os.path.basename(path).partition(".")[0]
    if not (stem.isascii() and stem.isdigit()):
        raise CorruptIndex(f"{path} is not named after its base offset")
    return int(stem)


def _log_path(path: str) -> str:
    return os.path.join(os.path.dirname(path), segment_file(_base_offset(path), LOG_SUFFIX))


def _index_path(path: str) -> str:
    return os.path.join(os.path.dirname(path), segment_file(_base_offset(path), INDEX_SUFFIX))
