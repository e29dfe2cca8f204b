"""Property test: each pass over a random log leaves what a plain cleaner leaves."""

import os
import random
import struct
from threading import Event

import pytest

from kavka.protocol.errors import KafkaError
from kavka.protocol.records import legacy
from kavka.protocol.records.batch import Record, assemble_batch, build_batch
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.runtime.clock import ManualClock
from kavka.storage.compaction.job import (
    CleanerControl,
    CleaningJob,
    ProducerLastBatch,
    SourceSegment,
    Throttle,
)
from kavka.storage.compaction.offset_map import OffsetMap
from kavka.storage.compaction.rewrite import Rewriter
from kavka.storage.encryption.batches import decrypt, encrypt
from kavka.storage.encryption.keys import KEY_BYTES, Key, Keyring
from kavka.storage.fs import FileSystem
from tests.support.scale import scaled
from tests.unit.storage.compaction.reference_cleaner import ReferencePass, decode

RETENTION_MS = 1_000
# Sizes around the limits of a key's name and of a varint, and keys that padding would confuse.
KEYS = [b"", b"a", *(b"a" + bytes(size) for size in (1, 14, 15, 16, 17, 62, 63, 200))]
KEYS += [b"\0\0\0\0", b"\0\0\0\1"]  # those of transaction markers
TIMES = [-1, 0, 5, 70, 9_000, 2**41, 2**63 - 1, -(2**63)]


class UnsyncedFileSystem(FileSystem):
    def fdatasync(self, file):
        pass

    def sync_dir(self, path):
        pass


class RandomLog:
    """The segments of a log, and the state that the cleaner's jobs are made from."""

    def __init__(self, directory, seed):
        self.directory = directory
        self.rng = rng = random.Random(seed)
        self.keys = KEYS + [b"%d" % n * rng.choice([1, 9]) for n in range(rng.choice([0, 20, 90]))]
        self.nulls = rng.choice([0, 0.03, 0.3])
        self.has_gaps, self.has_wrong_offsets = rng.random() < 0.3, rng.random() < 0.15
        self.keyring = Keyring()
        if rng.random() < 0.25:
            self.keyring.add((Key(b"k" * KEY_BYTES),))
        self.end = self.first_dirty = rng.choice([0, 2**40])
        self.now_ms = 10_000
        self.open, self.aborted, self.producers = {}, [], {}
        self.segments = {}
        has_old_formats = not len(self.keyring) and rng.random() < 0.2
        for number in range(5):
            base = self.end
            make = self.message_set if has_old_formats and number < 2 else self.batch
            self.segments[base] = b"".join(make() for _ in range(rng.randint(1, 10)))
        self.mtimes = {base: rng.choice([1_000, 5_000]) for base in self.segments}

    def records(self, count):
        rng, records = self.rng, []
        for _ in range(count):
            self.end += self.has_gaps and rng.random() < 0.1
            key = None if rng.random() < self.nulls / 4 else rng.choice(self.keys)
            size = 9_000 if rng.random() < 0.005 else rng.choice([0, 1, 70])
            value = None if rng.random() < self.nulls else bytes(size)
            headers = rng.choice([(), (), (("h", None), ("", b"x"))])
            records.append(Record(self.end, rng.choice(TIMES), key, value, headers))
            self.end += 1
        return records

    def message_set(self):
        rng = self.rng
        records = [each._replace(timestamp=5) for each in self.records(rng.randint(1, 5))]
        return legacy.build_message_set(records, rng.randrange(2), codec=rng.randrange(4))

    def batch(self):
        rng, base, fields = self.rng, self.end, {}
        producer = rng.choice([None, None, 1, 2])
        if producer in self.open and rng.random() < 0.6:
            return self.marker(producer)
        records = self.records(80 if rng.random() < 0.04 else rng.randint(1, 6))
        if self.has_wrong_offsets and rng.random() < 0.2:
            index = rng.randrange(len(records))
            offset = base if index == len(records) - 1 else base + rng.choice([0, 9, 500])
            records[index] = records[index]._replace(offset=offset)
        if producer:
            self.open.setdefault(producer, base)
            self.producers[producer] = ProducerLastBatch(producer, 0, self.end - 1)
            fields = {"producer_id": producer, "producer_epoch": 0, "transactional": True}
        return build_batch(
            records,
            base_offset=base,
            last_offset=self.end - 1,
            codec=rng.randrange(5),
            timestamp_type=rng.random() < 0.1,
            delete_horizon=self.now_ms if rng.random() < 0.1 else None,  # copied from a leader
            **fields,
        )

    def marker(self, producer):
        kind = self.rng.choice([ControlType.COMMIT, ControlType.ABORT])
        first, offset = self.open.pop(producer), self.end
        if kind is ControlType.ABORT:
            self.aborted.append((producer, first, offset, first))
        self.end += 1
        marker = EndTxnMarker(kind, 0)
        data = build_end_txn_marker(marker, producer_id=producer, producer_epoch=0, timestamp=5)
        return struct.pack(">q", offset) + data[8:]

    def job(self, end):
        """Write the segments below ``end``, and return a job for them."""
        rng, keyring, sources = self.rng, self.keyring, []
        for base, data in self.segments.items():
            if base < end:
                path = self.directory / f"{base:020}.log"
                parts = encrypt([data], keyring, keyring.newest) if len(keyring) else [data]
                sources.append(SourceSegment(base, path.write_bytes(b"".join(parts))))
                os.utime(path, ns=(0, self.mtimes[base] * 10**6))
        markers = {entry.header.base_offset for entry in self.entries(self.end) if entry.marker}
        aborted = [struct.pack(">hqqqq", 0, *each) for each in self.aborted if each[2] in markers]
        return CleaningJob(
            name="orders-0",
            directory=str(self.directory),
            segments=tuple(sources),
            first_dirty=self.first_dirty,
            first_uncleanable=end,
            last_stable_offset=self.end,
            aborted=b"".join(aborted),
            producers=tuple(self.producers.values()),
            now_ms=self.now_ms,
            delete_retention_ms=RETENTION_MS,
            hold_ms=rng.choice([0, 0, 500]),
            segment_bytes=-1,  # merges no segments
            segment_index_bytes=4096,
            index_interval_bytes=4096,
            map_bytes=rng.choice([200, 1 << 16]),  # with 200, the marks run out
            map_load=rng.choice([0, 0.04, 0.9, 0.9]),  # from one key per pass to all of them
            buffer_bytes=0,
            bytes_per_second=1e30,
            keys=keyring,
            encrypts=len(keyring) > 0,
        )

    def entries(self, end):
        return [e for base, data in self.segments.items() if base < end for e in decode(data)]

    def clean(self, job):
        """Run the job, and return its result and its ``purged_to``."""
        control = CleanerControl(Throttle(job.bytes_per_second, ManualClock()), Event())
        *groups, result = Rewriter(job, UnsyncedFileSystem(), control).run()
        for group in groups:
            [base] = group.sources
            data = (self.directory / f"{base:020}.log.cleaned").read_bytes()
            self.segments[base] = decrypt(data, self.keyring) if job.encrypts else data
        self.first_dirty = result.end_offset
        return result, groups[-1].purged_to

    def reference(self, job):
        bases = [each.base_offset for each in job.segments]
        clean = [self.mtimes[base] for base in bases if base < job.first_dirty]
        horizon = clean[-1] - RETENTION_MS - job.hold_ms if clean else 0
        most = OffsetMap(job.map_bytes, job.map_load, job.first_dirty, job.first_uncleanable)._most
        segments = {base: [*decode(self.segments[base])] for base in bases}
        return ReferencePass(job, segments, most, lambda base: self.mtimes[base] > horizon)


@pytest.mark.parametrize("seed", sorted({*range(scaled(1_000, default=15)), 339}))
def test_each_pass_matches_the_reference(tmp_path, seed):
    """With seed 339, expired tombstones have offsets that are out of order."""
    log = RandomLog(tmp_path, seed)
    for end in [*log.segments, log.end][log.rng.randint(1, 3) :]:  # transactions span these ends
        while log.first_dirty < end:
            job = log.job(end)
            expected = log.reference(job)
            result, purged_to = log.clean(job)
            assert job.first_dirty < result.end_offset == expected.end
            assert log.entries(end) == expected.entries
            assert (result.keys, result.keyless) == (len(expected.latest), expected.keyless)
            assert expected.least_purged_to <= purged_to <= expected.purged_to
            log.now_ms += log.rng.choice([0, 0, RETENTION_MS])


RECORD = b"\x10\0\0\0\x02k\x02v\0"  # length, attributes, two deltas, key, value, no headers
DAMAGE = {
    "too few records": (3, RECORD * 2),
    "too many records": (1, RECORD * 2),
    "cut short": (2, RECORD + RECORD[:-1]),
    "negative length": (2, b"\x11" + RECORD[1:] + RECORD),
    "negative key size": (1, RECORD.replace(b"\x02k", b"\x03k")),
    "key fills the record": (2, RECORD.replace(b"\x02k", b"\x08k") + RECORD),
    "endless timestamp": (1, b"\x24\0" + b"\x80" * 10 + RECORD[2:]),
    "checksum": (1, RECORD),
}


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("first_dirty", [0, 3])
def test_a_damaged_batch_fails_the_pass_and_leaves_no_file(tmp_path, damage, first_dirty):
    count, payload = DAMAGE[damage]
    fields = {"attributes": 0, "first_timestamp": 5, "max_timestamp": 5, "last_offset_delta": 2}
    data = assemble_batch(payload, base_offset=0, records_count=count, **fields)
    if damage == "checksum":
        data = data[:-2] + b"w\0"
    data += build_batch([Record(3, 5, b"k", b"new")], base_offset=3)
    (tmp_path / f"{0:020}.log").write_bytes(data)
    log = RandomLog(tmp_path, 0)
    job = log.job(0)._replace(
        segments=(SourceSegment(0, len(data)),), first_dirty=first_dirty, first_uncleanable=4
    )
    with pytest.raises(KafkaError, match=r"record|key|varint|checksum"):
        log.clean(job)
    assert not [*tmp_path.glob("*.cleaned")]
