"""Export of truncated records, as an archive with one segment, which ``kavka import`` reads."""

import os
import tarfile
from collections.abc import Sequence
from itertools import pairwise
from typing import IO

from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.inspect.batches import LogReader
from kavka.storage.log.truncated_files import FileRange, files_of, parse_tail
from kavka.storage.names import LOG_SUFFIX, parse_directory, segment_file

type _Place = tuple[str, int]  # a batch's file and position


def export_tails(
    fs: FileSystem, directories: Sequence[str], keys: Keyring, output: IO[bytes]
) -> list[str]:
    """Write the decrypted batches of consecutive tails to ``output``, which must be seekable.

    They form one segment, because an import looks for a transaction's marker only in the segment
    that holds its records. Returns what damage made it leave out. Raises ValueError, KafkaError and
    OSError.
    """
    name, paths = _in_order(directories)
    member = tarfile.TarInfo(name)
    output.write(member.tobuf(tarfile.GNU_FORMAT))  # its length does not depend on the size
    files = [file for path in paths for file in files_of(fs, path, with_damaged=True)]
    omitted = [f"the damaged bytes in {each.path}" for each in files if each.is_damaged]
    corrupt, undecided = _unusable(fs, files, keys)
    if corrupt:
        omitted.append(f"{len(corrupt)} batches with a wrong checksum")
    if undecided:
        omitted.append(f"{len(undecided)} batches of transactions that those may have aborted")
    left_out = corrupt | undecided
    for file in (each for each in files if not each.is_damaged):
        with LogReader(fs, file.path, keys) as reader:
            for batch in reader.batches():
                if (file.path, batch.position) not in left_out:
                    member.size += output.write(reader.read(batch))
            if not reader.only_zeros(reader.end):
                raise ValueError(f"{file.path} is damaged: {reader.reason}")
    if not member.size:
        raise ValueError(f"{paths[0]} holds no records" + ", apart from damage" * bool(omitted))
    output.write(bytes(-member.size % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE))
    output.seek(0)
    output.write(member.tobuf(tarfile.GNU_FORMAT))
    output.flush()
    return omitted


def _unusable(
    fs: FileSystem, files: list[FileRange], keys: Keyring
) -> tuple[set[_Place], set[_Place]]:
    """Return the batches with a wrong checksum, and those whose transaction is open at damage."""
    corrupt: set[_Place] = set()
    undecided: set[_Place] = set()
    ongoing: dict[int, list[_Place]] = {}
    for file in files:
        if file.is_damaged:
            undecided.update(*ongoing.values())
            continue
        with LogReader(fs, file.path, keys) as reader:
            for batch in reader.batches():
                place, header = (file.path, batch.position), batch.header
                if not reader.checksum_ok(batch):
                    corrupt.add(place)
                    undecided.update(*ongoing.values())
                elif header and header.is_control:
                    ongoing.pop(header.producer_id, None)
                elif header and header.is_transactional:
                    ongoing.setdefault(header.producer_id, []).append(place)
    return corrupt, undecided


def _in_order(directories: Sequence[str]) -> tuple[str, list[str]]:
    """Return the segment's name in the archive, and the directories in offset order."""
    found = []
    for path in map(os.path.abspath, directories):
        parent, name = os.path.split(path)
        owner, tail = parse_directory(os.path.basename(parent)), parse_tail(name)
        if owner is None or tail is None:
            raise ValueError(f"{path} is not a <topic>-<partition>/truncated-… directory")
        found.append((owner.topic_partition, tail.first_offset, tail, path))
    found.sort()
    for (partition, _, lower, before), (other, first, upper, path) in pairwise(found):
        # A log is truncated from its end. Higher offsets that went later were written again, and
        # their markers belong to other transactions.
        if (other, first) != (partition, lower.last_offset + 1) or upper.time_ms > lower.time_ms:
            raise ValueError(f"{path} does not continue {before}; export them separately")
    partition, first, _, _ = found[0]
    return f"{partition}/{segment_file(first, LOG_SUFFIX)}", [path for *_, path in found]
