"""The newest points of the metric history, stored by time instead of by series.

A chart reads one series, so the history's main table is ordered by series. Adding a minute there
would rewrite a page for each series. Here a minute is one appended row.
"""

import sqlite3
import time
from array import array
from bisect import bisect_left
from collections.abc import Mapping
from typing import Final, NamedTuple

from kavka.runtime.loggers import get_logger

log = get_logger("kavka.management")

# After a rollback, a release that does not know this table takes a series that has only pending
# points for empty. The trigger keeps that series, or its id and points would go to another series.
_TABLE: Final = """
    CREATE TABLE IF NOT EXISTS pending (
        step INTEGER, at INTEGER, last_series INTEGER, series BLOB, data BLOB);
    CREATE TRIGGER IF NOT EXISTS keep_pending_series BEFORE DELETE ON series
        WHEN EXISTS (SELECT 1 FROM pending WHERE last_series >= old.id)
        BEGIN SELECT RAISE(IGNORE); END;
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
        self._is_damaged = False
        try:
            self._load()
        except sqlite3.OperationalError:  # locked or unreadable, which may pass
            raise
        except sqlite3.DatabaseError as error:
            log.warning("Lost up to six hours of the metrics history: %s", error)
            self._is_damaged = True

    def _load(self) -> None:
        if not self._db.execute("PRAGMA table_info(pending)").fetchall():
            return
        for step, at, _, series, data in self._db.execute("SELECT * FROM pending ORDER BY rowid"):
            is_intact = len(series) == len(data) and len(data) % 8 == 0  # the file is never synced
            if is_intact:
                self._remember(step, at, array("q", series), array("d", data))

    def _ensure_table(self) -> None:
        """Create the table only for a write, so that a history opens on a full disk too."""
        if self._is_damaged:  # SQLite cannot drop a table whose pages it cannot read
            self._db.execute("DROP TRIGGER IF EXISTS keep_pending_series")
            self._db.execute(f"ALTER TABLE pending RENAME TO damaged_{time.time_ns()}")
            self._is_damaged = False
        self._db.executescript(_TABLE)

    def add(self, step: int, at: int, values: Mapping[int, float]) -> None:
        """Store ``values``, keyed by series id. The times of a resolution must ascend."""
        series = array("q", sorted(values))
        data = array("d", [values[each] for each in series])
        self._ensure_table()
        self._db.execute(
            "INSERT INTO pending VALUES (?, ?, ?, ?, ?)",
            (step, at, max(series, default=0), series.tobytes(), data.tobytes()),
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
        self._ensure_table()
        self._db.execute("DELETE FROM pending")
        self._blocks = {}
