"""The newest points of the metric history, stored by time instead of by series.

A chart reads one series, so the history's main table is ordered by series. Adding a minute there
would rewrite a page for each series. Here a minute is one appended row.
"""

import sqlite3
from array import array
from bisect import bisect_left
from collections.abc import Mapping
from typing import Final, NamedTuple

# SQLite reuses the id of a deleted series. After a rollback, a release that does not know this
# table can delete a series, whose pending points must not go to the id's next owner.
_TABLE: Final = """
    CREATE TABLE IF NOT EXISTS pending (step INTEGER, at INTEGER, series BLOB, data BLOB);
    CREATE TRIGGER IF NOT EXISTS forget_pending AFTER DELETE ON series
        BEGIN DELETE FROM pending; END;
"""


class _Block(NamedTuple):
    """Successive rows that have the same series."""

    series: "array[int]"  # ascending
    times: list[int]
    values: "array[float]"  # row after row


class PendingPoints:
    """The table ``pending``, with a copy in memory that serves all reads."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._blocks: dict[int, list[_Block]] = {}  # by resolution
        db.executescript(_TABLE)
        for step, at, series, data in db.execute("SELECT * FROM pending ORDER BY rowid"):
            is_intact = len(series) == len(data) and len(data) % 8 == 0  # the file is never synced
            if is_intact:
                self._remember(step, at, array("q", series), array("d", data))

    def add(self, step: int, at: int, values: Mapping[int, float]) -> None:
        """Store ``values``, keyed by series id. The times of a resolution must ascend."""
        series = array("q", sorted(values))
        data = array("d", [values[each] for each in series])
        self._db.execute(
            "INSERT INTO pending VALUES (?, ?, ?, ?)", (step, at, series.tobytes(), data.tobytes())
        )
        self._remember(step, at, series, data)

    def _remember(self, step: int, at: int, series: "array[int]", data: "array[float]") -> None:
        blocks = self._blocks.setdefault(step, [])
        if not blocks or blocks[-1].series != series:
            blocks.append(_Block(series, [], array("d")))
        blocks[-1].times.append(at)
        blocks[-1].values.extend(data)

    def times(self, step: int) -> list[int]:
        """Return the times that have points of a resolution."""
        return [at for block in self._blocks.get(step, ()) for at in block.times]

    def of(self, series: int, step: int, since: int = 0) -> dict[int, float]:
        """Return the values of one series from ``since`` on, by time."""
        found: dict[int, float] = {}
        for ids, times, values in reversed(self._blocks.get(step, ())):
            if times[-1] < since:
                break
            column = bisect_left(ids, series)
            if column < len(ids) and ids[column] == series:
                row = bisect_left(times, since)
                first = row * len(ids) + column
                found.update(zip(times[row:], values[first :: len(ids)], strict=True))
        return found

    def clear(self) -> None:
        """Delete all points."""
        self._db.execute("DELETE FROM pending")
        self._blocks = {}
