"""A file for the alarms that the metadata store cannot take, which stays writable on a full disk.

Its space is reserved in advance, and it is overwritten in place. A torn write fails zlib's
checksum, and reads as empty.
"""

import asyncio
import os
import zlib
from typing import Final

from kavka.runtime.loggers import get_logger
from kavka.runtime.platform import open_file, sync_data
from kavka.runtime.supervision import start_logged

log = get_logger("kavka.alarms")

_NAME: Final = ".kavka_alarms"
_RESERVED_BYTES: Final = 64 * 1024


class SpareFile:
    """The spare file of one console. The event loop owns it."""

    def __init__(self, directory: str) -> None:
        self._path = os.path.join(directory, _NAME)
        self._wanted = b""
        self._written: bytes | None = None
        self._writing: asyncio.Task[None] | None = None

    def read(self) -> bytes:
        """Return the content, which is empty if the file is missing or damaged. *Blocks.*"""
        try:
            with open(self._path, "rb") as file:
                return zlib.decompress(file.read())
        except OSError, zlib.error:
            return b""

    def replace(self, content: bytes) -> None:
        """Write ``content`` in the background, so that a stalled disk delays no alarm."""
        self._wanted = content
        if self._writing is None or self._writing.done():
            self._writing = start_logged(self._write_wanted())

    async def _write_wanted(self) -> None:
        while (content := self._wanted) != self._written:
            try:
                await asyncio.to_thread(self._write, content)
            except OSError as error:
                log.warning("Failed to write the spare file of the alarms: %s", error)
                return
            self._written = content

    def _write(self, content: bytes) -> None:
        with open(open_file(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.write(zlib.compress(content).ljust(_RESERVED_BYTES, b"\0"))
            file.flush()
            sync_data(file.fileno())
