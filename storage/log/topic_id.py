"""The ``partition.metadata`` file, which holds a partition's topic id (KIP-516, Kafka 2.8).

The id distinguishes a topic from an earlier one with the same name. Kafka 2.3 ignores the file.
"""

import base64
import os
from typing import Final

from kavka.runtime.loggers import get_logger
from kavka.storage.fs import FileSystem

log = get_logger("kavka.storage.log.topic_id")

PARTITION_METADATA: Final = "partition.metadata"
ZERO_TOPIC_ID: Final = bytes(16)  # no topic id


def read_topic_id(fs: FileSystem, directory: str) -> bytes:
    """Return the topic id that is stored in a partition directory.

    If the stored id is invalid, logs a warning and returns the all-zero id.
    """
    path = f"{directory}/{PARTITION_METADATA}"
    for line in fs.read_bytes(path).decode(errors="replace").splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "topic_id":
            try:
                found = base64.urlsafe_b64decode(value.strip() + "==")
            except ValueError:
                break
            if len(found) == len(ZERO_TOPIC_ID):
                return found
    log.warning("Found an invalid topic id and will rewrite it file=%s", path)
    return ZERO_TOPIC_ID


def creation_time_ms(fs: FileSystem, directory: str) -> int:
    """Return when a log stored its topic id, or 0 if it has not. Raises OSError."""
    stat = fs.stat(os.path.join(directory, PARTITION_METADATA))
    return 0 if stat is None else stat.mtime_ms


def write_topic_id(fs: FileSystem, directory: str, topic_id: bytes) -> None:
    """Write the topic id to ``partition.metadata``, unless the id is all zeros. Raises OSError.

    The file is not synced. If a power loss removes the file, the broker writes it again the next
    time that the broker learns the topic's id.
    """
    if topic_id != ZERO_TOPIC_ID:
        text = base64.urlsafe_b64encode(topic_id).rstrip(b"=").decode()
        fs.atomic_write(
            os.path.join(directory, PARTITION_METADATA),
            f"version: 0\ntopic_id: {text}\n".encode(),
            sync=False,
        )
