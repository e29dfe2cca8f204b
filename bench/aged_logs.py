"""Nearly full segments, written directly because producing them would take minutes each."""

import shutil
import struct
import time
from array import array
from pathlib import Path
from typing import Final

from bench.wire import dated
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from kavka.storage.producers.snapshots import encode_snapshot

BATCH_BYTES: Final = 200
_INDEXED: Final = 21  # batches per index entry, as with the default index.interval.bytes
_ENDS: Final = 1 << 16  # bytes that a hollow copy has at each end


def small_batch() -> bytes:
    """Return a batch of ``BATCH_BYTES`` bytes."""
    record = Record(0, int(time.time() * 1000), None, b"x" * 130)
    return build_batch([record], base_offset=0, leader_epoch=0)


def write_log(directory: Path, size: int) -> None:
    """Write the files that a clean stop leaves of about ``size`` bytes of small batches."""
    groups, batch = size // (_INDEXED * BATCH_BYTES), small_batch()
    began, stem = int(time.time() * 1000) - groups, directory / f"{0:020}"
    with (
        stem.with_suffix(".log").open("wb", 1 << 20) as log,
        stem.with_suffix(".index").open("wb") as index,
        stem.with_suffix(".timeindex").open("wb") as times,
    ):
        for group in range(groups):
            first, data = group * _INDEXED, array("q", dated(batch, began + group) * _INDEXED)
            offsets = struct.pack(f">{_INDEXED}q", *range(first, first + _INDEXED))
            data[:: BATCH_BYTES // 8] = array("q", offsets)
            log.write(data)
            if group:
                index.write(struct.pack(">ii", first, first * BATCH_BYTES))
                times.write(struct.pack(">qi", began + group, first))
    (directory / f"{groups * _INDEXED:020}.snapshot").write_bytes(encode_snapshot([]))
    (directory / "leader-epoch-checkpoint").write_text("0\n1\n0 0\n")


def install(source: Path, partition: Path, *, hollow: bool = False) -> None:
    """Copy a log into a stopped broker's empty partition. A hollow copy has only its ends."""
    for path in source.iterdir():
        if hollow and path.suffix == ".log":
            with path.open("rb") as whole, (partition / path.name).open("wb") as copy:
                copy.write(whole.read(_ENDS))
                copy.seek(whole.seek(-_ENDS, 2))
                copy.write(whole.read())
        else:
            shutil.copyfile(path, partition / path.name)


def end_offset(source: Path) -> int:
    """Return the end offset of a log from :func:`write_log`."""
    return int(next(source.glob("*.snapshot")).stem)
