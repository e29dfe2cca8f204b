"""Entries of a log directory, and what a start makes of them."""

from pathlib import Path

from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.fs import FileSystem


def put(path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("damaged or foreign")


def scan(path: Path, topics=()):
    directory = LogDirectory(FileSystem(), str(path))
    try:
        directory.read_checkpoints()
        return directory.scan(topics)
    finally:
        directory.unlock()
