"""The schemas of a fixture with a ``folder``, in a file that a later fixture reads."""

import json
from collections.abc import Hashable, Sequence
from pathlib import Path

import msgspec

from kavka.broker.server import StartupError
from kavka.management.registry.records import Record
from kavka.management.registry.store import MemoryStore
from kavka.runtime.atomic_file import write_file


class SchemaFile(MemoryStore):
    """A store whose file holds what compaction would leave of ``_schemas``, as a JSON object.

    The topic itself would be offline during a broker's outage. Writes block the registry's own
    event loop, which keeps them in order.
    """

    def __init__(self, path: Path, default_level: str | None) -> None:
        """Load the file, if it exists. Raises StartupError."""
        super().__init__(default_level)
        self._path = path
        self._latest: dict[str, str] = {}  # the values by key, oldest first
        try:
            self._latest = msgspec.json.decode(path.read_bytes(), type=dict[str, str])
            for key, value in self._latest.items():
                self.state.apply(Record(key.encode(), value.encode()))
        except FileNotFoundError:
            pass
        except (OSError, msgspec.DecodeError) as error:
            raise StartupError(f"The schema registry cannot read {path}: {error}") from None

    def clear(self) -> None:
        self._path.unlink(missing_ok=True)
        self._latest = {}
        super().clear()

    async def append(
        self, records: Sequence[Record], position: Hashable, *, take_over: bool = False
    ) -> bool:
        if position != self.position:
            return False
        latest = self._latest.copy()
        for each in records:
            latest.pop(each.key.decode(), None)
            if each.value is not None:
                latest[each.key.decode()] = each.value.decode()
        write_file(self._path, json.dumps(latest, indent=0).encode())
        self._latest = latest
        return await super().append(records, position)
