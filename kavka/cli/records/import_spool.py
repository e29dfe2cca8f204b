"""A temporary file for the records that ``kavka import`` has checked, which saves parsing twice."""

import tempfile
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Final

import msgspec

from kavka.client.producer import ProducerRecord

_BYTES_MAX: Final = 256 << 20  # the temporary directory may be in memory

type Batches = dict[int, list[ProducerRecord]]
"""The records of one request, by partition."""


class Spool:
    """The batches of an import. It gives up if they are too large, or cannot be stored."""

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._sizes: list[int] = []
        self._room = _BYTES_MAX
        with suppress(OSError):
            self._file = tempfile.TemporaryFile()  # noqa: SIM115

    @property
    def is_complete(self) -> bool:
        """Whether it holds all batches that were added."""
        return self._file is not None

    def add(self, batches: Batches) -> None:
        """Store the next batches."""
        if self._file is None:
            return
        try:
            data = msgspec.msgpack.encode(batches)
            self._room -= len(data)
            if self._room < 0:
                self.close()
                return
            self._file.write(data)
            self._file.flush()
        except OSError, UnicodeEncodeError:  # a header's name need not be UTF-8
            self.close()
        else:
            self._sizes.append(len(data))

    def __iter__(self) -> Iterator[Batches]:
        """Yield the batches in their order. The spool must be complete."""
        assert self._file is not None
        self._file.seek(0)
        decoder = msgspec.msgpack.Decoder(Batches)
        for size in self._sizes:
            yield decoder.decode(self._file.read(size))

    def close(self) -> None:
        """Delete the file."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):  # it repeats a write that has failed
                file.close()
