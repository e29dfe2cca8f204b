"""One cell of the damage matrix: damage one file, and then read, move, rewrite and expire the log.

``python -m tests.unit.storage.damage_matrix FIRST LAST`` runs all cells with those seeds. Odd seeds
take a savepoint every few batches. In every cell, the broker, ``kavka check`` and
``kavka salvage`` must name the same offsets.

Kafka's format cannot reveal the following, so no log line is required for them:

* A wrong offset beside an offset gap, or in a last batch that no checkpoint covers.
* A wrong leader epoch in a segment's first or last batch, or beside an epoch change.
* Missing records above the checkpointed high watermark, or unflushed ones after a power loss.
* A compacted segment that was cut at a batch boundary after its last index entry.
* A wrong number in a checkpoint that stays plausible, and a wrong inner entry of the time index.
"""

import asyncio
import errno
import itertools
import logging
import random
import re
import shutil
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import crc_ok, iter_batches, read_header
from kavka.runtime.clock import ManualClock
from kavka.storage.checkpoints import HIGH_WATERMARKS, RECOVERY_POINTS
from kavka.storage.compaction.workers import ThreadWorker
from kavka.storage.directories.log_directory import CHECKPOINTS
from kavka.storage.directories.meta import (
    BOOT,
    LogDirectoryError,
    boot_id,
    read_boot_id,
    was_clean_shutdown,
)
from kavka.storage.encryption.keys import Key, Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.loading.losses import skip_lost_tail
from kavka.storage.log.queries import aborted_transactions
from kavka.storage.log.savepoint import SAVEPOINT_FILES
from kavka.storage.reencryption import ReencryptionError, reencrypt
from tests.support.logs import DAY_MS, TP, new_manager, offset_for_timestamp, records, topic_config
from tests.unit.storage.cleaner_support import end_transaction, put
from tests.unit.storage.judges import by_broker, by_check, by_salvage
from tests.unit.storage.manager_support import crash, disk_done, flushed

SEGMENTS = ("oldest.log", "middle.log", "newest.log")
FILES = (
    *SEGMENTS,
    *(".index", ".timeindex", ".txnindex", ".txncrc", ".snapshot"),
    *("leader-epoch-checkpoint", "partition.metadata", *CHECKPOINTS),
    *("meta.properties", ".kavka_boot", ".kavka_generation", ".kafka_cleanshutdown"),
    *SAVEPOINT_FILES,
)
KINDS = ("flipped", "zeroed", "cut", "emptied", "missing")
MOMENTS = ("running", "stop", "kill", "power-loss")
CELLS = [*itertools.product(FILES, KINDS, MOMENTS)]
START = 12  # records below this offset are deleted on purpose
_VALUE = re.compile(rb"<(\d+):\1>v{300}")


def value_of(offset):
    return b"<%d:%d>" % (offset, offset) + b"v" * 300


class QuickFileSystem(FileSystem):
    """Real files without syncs, and without mappings, which a cut file would turn into SIGBUS."""

    def fdatasync(self, file):
        pass

    def sync_dir(self, path):
        pass

    def map(self, file, length, *, offset=0, write=False):
        raise OSError(errno.ENODEV, "no mappings")


class Cell(logging.Handler):
    def __init__(self, root, seed):
        super().__init__(logging.WARNING)
        self.root, self.rng, self.said = Path(root), random.Random(seed), []
        self.fs, self.clock, self.boot = QuickFileSystem(), ManualClock(), b"first"
        self.paths = [str(self.root / name) for name in "ab"]
        self.config = BrokerConfig(
            {
                "log.dirs": ",".join(self.paths),
                "log.cleaner.threads": "0",
                "log.scrub.bytes.per.second": str(1 << 40),
            }
        )
        self.policy = "delete"
        self.takes_savepoints = False
        self.aborted, self.latest, self.spans = set(), {}, []

    def emit(self, record):
        self.said.append(record.getMessage())

    def topic(self, _=""):
        return topic_config(
            segment_bytes=16_000,
            segment_ms=100 * DAY_MS,
            index_interval_bytes=1_500,
            file_delete_delay_ms=0,
            cleanup_policy=tuple(self.policy.split(",")),
        )

    @property
    def log(self):
        return self.manager.get(TP)

    async def load(self):
        self.manager = new_manager(self.config, self.fs, self.clock, boot=self.boot)
        self.manager.directories.open(lambda path: "mount")
        self.manager.directories.claim(1, "cluster")
        await self.manager.start(self.topic)

    async def start(self):
        await self.load()
        await self.manager.directories.clear_data_loss()
        if self.log is None:
            self.manager.get_or_create(TP, self.topic(), bytes(range(16)))
        skip_lost_tail(self.log)
        self.log.lost_tail = None
        self.log.advance_high_watermark(self.log.log_end_offset)

    def write(self, *, aborts=False, **producer):
        first = self.log.log_end_offset
        offsets = range(first, first + self.rng.randint(1, 3))
        keys = [b"%d" % self.rng.randrange(150) for _ in offsets]
        # The old timestamps make a segment look expired if its time index loses entries.
        timestamp = self.clock.wall_ms() + first - 30 * DAY_MS * (first < START + 10)
        put(
            self.log,
            *zip(keys, map(value_of, offsets), strict=True),
            timestamp=timestamp,
            **producer,
        )
        if aborts:
            self.aborted.update(offsets)
        else:
            self.latest.update(zip(keys, offsets, strict=True))

    async def fill(self, rounds):
        for _ in range(rounds):
            aborts = self.log.log_end_offset % 3 > 0
            entry = self.log.producers.get(7)
            sequence = entry.last_sequence + 1 if entry else 0
            self.write(
                aborts=aborts,
                producer_id=7,
                producer_epoch=0,
                base_sequence=sequence,
                transactional=True,
            )
            self.write()
            if self.takes_savepoints and self.rng.random() < 0.7:
                self.log.savepoints.request()
                await self.manager.flush(self.log)
            end_transaction(
                self.log, 7, commit=not aborts, timestamp=self.clock.wall_ms() - 30 * DAY_MS
            )
            self.write()
        await flushed(self.manager)

    async def checkpoint(self, name):
        list(self.manager.directories.checkpoint_all(name))
        await disk_done(self.manager)

    def compact(self):
        self.policy = "compact,delete"
        self.log.update_config(self.topic())
        cleaner = self.manager.cleaner
        found = cleaner.dirty_range(self.log)
        if found and (begun := cleaner.begin(self.log, found, ThreadWorker(self.fs, self.clock))):
            try:
                outcome = begun.run(lambda step: step())
            except Exception as error:
                outcome = error
            cleaner.end(begun, outcome)

    def on_disk(self):
        paths = (each for each in self.root.rglob("*.log*") if "-delete" not in str(each))
        kept = (each for each in paths if each.suffix != ".deleted" and "-future" not in str(each))
        return {int(number) for each in kept for number in _VALUE.findall(each.read_bytes())}

    def damage(self, name, kind):
        """Damage one file; return whether the change is one that no checksum covers."""
        rng, home = self.rng, self.root / "a"
        if name in SEGMENTS:
            logs = sorted(home.rglob("*.log"))
            path = (logs[0], rng.choice(logs[1:-1]), logs[-1])[SEGMENTS.index(name)]
        elif found := sorted(home.rglob(f"*{name}")):
            path = rng.choice(found)
        else:
            return False  # a running broker has no clean shutdown marker
        data = path.read_bytes()
        at = rng.randrange(len(data.rstrip(b"\0")) or 1)
        starts = [
            each.start() - 16 for each in re.finditer(rb"(?s)(?<=\0{6}..\0\0..\0{4})\x02", data)
        ]
        if name in SEGMENTS and rng.random() < 0.5:
            at = rng.choice(starts) + rng.randrange(61) * (kind != "cut")
        with path.open("r+b") as file:
            if kind == "flipped" and data:
                file.seek(at)
                file.write(bytes([data[at] ^ 1 << rng.randrange(8)]))
            elif kind == "zeroed":
                file.seek(at - at % 4096)
                file.write(bytes(min(4096, len(data) - file.tell())))
            elif kind in ("cut", "emptied"):
                file.truncate(at if kind == "cut" else 0)
        if kind == "missing":
            path.unlink()
        return name in SEGMENTS and kind == "flipped" and any(0 <= at - each < 8 for each in starts)

    def consume(self, *, checks_offsets=True):
        """Return the records that a read_committed client gets, which skips what it cannot read."""
        log, got, reached = self.log, set(), 0
        for offset in range(log.log_start_offset, min(log.last_stable_offset, 1_000)):
            if offset < reached:
                continue
            with suppress(KafkaError):
                part = log.read(offset, self.rng.choice((1, 3_000, 20_000)), log.last_stable_offset)
                aborted = aborted_transactions(log, offset, part)
                for segment in log.segments:
                    for each in segment.damage if segment.path == part.file.path else ():
                        assert not part.position <= each.position < part.position + part.size
                data = part.view()
                for at, size, magic in iter_batches(data):
                    if magic != 2 or not crc_ok(data, at, size):
                        break
                    header = read_header(data, at)
                    reached = min(header.next_offset, offset + 50)
                    if header.is_control or (
                        header.is_transactional
                        and any(one[1] <= header.base_offset <= one[2] for one in aborted)
                    ):
                        continue
                    for record in records(data[at : at + size]):
                        number = int(_VALUE.fullmatch(record.value)[1])
                        if checks_offsets:
                            assert number == record.offset and number not in self.aborted
                        got.add(number)
        return got

    async def verify(self):
        scrub = self.manager.scrubber.directories[self.paths[0]]
        scrub.request()
        while scrub.is_running:
            await asyncio.sleep(0.001)

    async def judge(self):
        """Let all three judge a copy of the log directory, and return the offsets they agree on."""
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as root:
            copy, said = Cell(root, 0), len(self.said)
            copy.policy, copy.boot, home = self.policy, boot_id(self.fs), copy.paths[0]
            shutil.copytree(self.paths[0], home)
            has_cache = read_boot_id(self.fs, home) == self.boot
            Path(home, BOOT).write_bytes(copy.boot if has_cache else b"earlier")
            is_clean = was_clean_shutdown(self.fs, home)
            checked = by_check(self.fs, home)
            facts = {"is_clean": is_clean, "lost_writes": not (is_clean or has_cache)}
            salvaged = by_salvage(self.fs, home, **facts)
            try:
                await copy.load()
            except LogDirectoryError:
                return None
            await copy.verify()
            found, end = by_broker(copy.log), copy.log.log_end_offset
            await flushed(copy.manager)
            await crash(copy.manager)
            del self.said[said:]
        cut_at = checked.cut_at
        assert found.below(cut_at) == checked.below(cut_at) == salvaged.below(cut_at)
        assert cut_at in (None, end)
        return found.offsets

    async def prepare(self):
        await self.start()
        await self.fill(20)
        self.log.increment_log_start_offset(START)
        await self.manager.flush_and_checkpoint(self.log)
        self.manager.checkpoint_cleaned(TP, START)
        if self.rng.random() < 0.3:
            self.compact()
        await self.fill(15)
        await self.checkpoint(HIGH_WATERMARKS)
        if self.rng.random() < 0.5:
            await self.checkpoint(RECOVERY_POINTS)

    async def play(self, name, kind, moment):
        await self.prepare()
        readable, end = self.consume(), self.log.log_end_offset
        was_compacted = self.log.config.compact
        if moment == "stop":
            await self.manager.stop()
        elif moment != "running":
            await crash(self.manager)
            self.boot = moment.encode() if moment == "power-loss" else self.boot
        elif self.rng.random() < 0.5:
            for segment in self.log.segments[:-1]:
                segment.release()
        has_wrong_offset = self.damage(name, kind)
        await self.judge()
        intact = {each for each in self.on_disk() if each >= START}
        if moment != "running":
            try:
                await self.start()
            except LogDirectoryError:
                assert name == "meta.properties"
                return
        got = self.consume(checks_offsets=not has_wrong_offset)
        with suppress(KafkaError):
            offset_for_timestamp(self.log, self.clock.wall_ms() + end // 2)
        await self.manager.maintenance.check_retention()
        assert intact <= self.on_disk()
        if name not in (*SEGMENTS, "log-start-offset-checkpoint"):
            assert {each for each in readable if each >= START} <= got
        if moment != "power-loss" and not has_wrong_offset:
            assert self.log.log_end_offset >= end
        if self.rng.random() < 0.5:  # otherwise the next steps must find the damage themselves
            await self.verify()
            is_hidden = moment == "power-loss" or (was_compacted and kind == "cut")
            if readable - got - {*range(START)} and not (is_hidden or has_wrong_offset):
                assert any("file=" in line and "offset=" in line for line in self.said), self.said
        superseded = intact - {*self.latest.values()}
        for step in self.rng.sample((self.move, self.rewrite, self.encrypt), 3):
            await step()
            await disk_done(self.manager)
            assert not any(each.offline for each in self.manager.directories), self.said
            lost = intact - self.on_disk()
            assert lost <= (superseded if self.log.config.compact else set()), step.__name__
        self.consume(checks_offsets=not has_wrong_offset)
        await self.manager.stop()

    async def move(self):
        self.manager.mover.move(TP, self.paths[1])
        await asyncio.gather(*(each.task for each in self.manager.mover))

    async def rewrite(self):
        self.compact()
        await self.manager.cleaner._check_retention()

    async def encrypt(self):
        await self.manager.stop()
        keys = Keyring([Key(bytes(32))])
        for path, encrypt in itertools.product(self.paths, (True, False)):
            with suppress(ReencryptionError, LogDirectoryError):
                reencrypt(self.fs, path, keys, encrypt=encrypt, now_ms=0, warn=self.said.append)
        Path(self.paths[0], "meta.properties").unlink(missing_ok=True)  # it may be the damaged file
        await self.start()


def run_cell(name, kind, moment, seed):
    with tempfile.TemporaryDirectory() as root:
        cell = Cell(root, f"{name} {kind} {moment} {seed}")
        cell.takes_savepoints = seed % 2 == 1 or name in SAVEPOINT_FILES
        logging.getLogger("kavka").addHandler(cell)
        try:
            asyncio.run(cell.play(name, kind, moment))
        except Exception as error:
            error.add_note("\n".join([f"cell: {name} {kind} {moment} {seed}", *cell.said[:6]]))
            raise
        finally:
            logging.getLogger("kavka").removeHandler(cell)


if __name__ == "__main__":
    for number in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        for each_cell in CELLS:
            run_cell(*each_cell, number)
