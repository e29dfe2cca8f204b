"""Helpers for tests of log recovery."""

import os
from pathlib import Path

from kavka.storage.fs import File, FileSystem
from kavka.storage.log.log import Log
from tests.support.logs import append


class CountingFileSystem(FileSystem):
    """A file system that counts the bytes read per file type, ignoring trailing zeros."""

    def __init__(self) -> None:
        self.read: dict[str, int] = {}

    def pread(self, file: File, size: int, offset: int) -> bytes:
        data = super().pread(file, size, offset)
        suffix = Path(file.path).suffix
        self.read[suffix] = self.read.get(suffix, 0) + len(data.rstrip(b"\0"))
        return data


def fill(log: Log, count: int, size: int = 100) -> dict[int, str]:
    values = {}
    for _ in range(count):
        value = f"{log.log_end_offset}".ljust(size, ".")
        values[append(log, value).first_offset] = value
    return values


def change(path: str, position: int, data: bytes) -> None:
    with open(path, "r+b") as file:
        file.seek(position, os.SEEK_END if position < 0 else os.SEEK_SET)
        file.write(data)
