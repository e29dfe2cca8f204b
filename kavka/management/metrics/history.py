"""Metric history in SQLite.

The database file holds nothing but the history, so losing it does no other harm. Each series keeps
1-minute points for two days, 5-minute means for two weeks and hourly means for 180 days. A row
holds 60 points, with NaN for a gap. At most :data:`SERIES_MAX` series are recorded. If there are
more, recently viewed series have priority, and ``ranking.py`` orders the rest.

New points go to ``pending_points.py``, and are merged into those rows four times a day.
"""

import math
import os
import sqlite3
import threading
import time
from array import array
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import islice, pairwise
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec

from kavka.management.metrics.names import (
    GROUP_PARTITION,
    GROUP_TOPIC,
    PARTITION,
)
from kavka.management.metrics.pending_points import PendingPoints
from kavka.management.metrics.ranking import Ranking, Series
from kavka.management.metrics.values import Key, Values
from kavka.runtime import platform
from kavka.runtime.clock_jumps import GuardedClock
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.management")

SERIES_MAX: Final = 3_000
_DAY: Final = 86_400
STEPS: Final = {60: 2 * _DAY, 300: 14 * _DAY, 3_600: 180 * _DAY}
"""Retention in seconds, by resolution (seconds between points)."""
_PER_ROW: Final = 60
_GAPS: Final = array("d", [math.nan] * _PER_ROW)
_DETAILS: Final = (GROUP_TOPIC, PARTITION, GROUP_PARTITION)
_VIEWED_SECONDS: Final = 14 * _DAY  # how long a viewed series keeps its priority
_VIEWED_PRECISION: Final = 3_600  # of the stored time, so that an open chart causes few writes
_MERGE_SECONDS: Final = 6 * 3_600  # longer periods write less, and keep more points in memory
_MERGE_SERIES: Final = 50  # per transaction, which bounds its journal and the wait of a chart
_TABLES: Final = """
    CREATE TABLE IF NOT EXISTS series (
        id INTEGER PRIMARY KEY, figure TEXT, key TEXT, looked INTEGER DEFAULT 0,
        UNIQUE (figure, key));
    CREATE TABLE IF NOT EXISTS points (
        series INTEGER, step INTEGER, start INTEGER, data BLOB,
        PRIMARY KEY (series, step, start)) WITHOUT ROWID;
"""

Point = tuple[int, float | None]


def step_for(age: int) -> int:
    """Return the finest resolution, in seconds, at which data ``age`` seconds old is still kept."""
    return next((step for step, retention in STEPS.items() if age <= retention), max(STEPS))


class History:
    """The SQLite database with the history of the metrics.

    All methods block, so call them in a worker thread. Concurrent calls are safe.
    """

    def __init__(self, path: str) -> None:
        self._clock = GuardedClock()
        self._lock = threading.Lock()  # for the database, and the copies of its tables in memory
        self._writing = threading.Lock()  # held throughout add(), which lets readers in meanwhile
        self._ranking = Ranking()
        self.is_full = False  # some series were left out of the last minute
        self._ids: dict[Series, int] = {}
        self._viewed_at: dict[Series, int] = {}
        self._open_error: str | None = None
        self._open(path)

    def _open(self, path: str) -> None:
        platform.create_for_owner(path)
        # SMB rejects SQLite's usual locks. unix-excl works there, but admits only one process.
        for vfs in ("unix", "unix-excl"):
            try:
                self._connect(f"file:{quote(os.fsencode(path), safe='')}?vfs={vfs}")
            except sqlite3.OperationalError as error:
                reason = str(error)
            except sqlite3.DatabaseError:  # corrupt file: start with an empty one
                Path(path).unlink()
                self._open(path)
                return
            else:
                return
        # Keep the file, which is intact, and keep running: operators need the console most when the
        # disk is full.
        log.warning(
            "Cannot open the metrics history file, so history is kept in memory only: %s path=%s",
            reason,
            path,
        )
        self._open_error = reason
        self._connect(":memory:")

    def _connect(self, uri: str) -> None:
        self._db = sqlite3.connect(uri, check_same_thread=False, isolation_level=None, uri=True)
        try:
            # Not WAL: its memory-mapped index raises SIGBUS on a full copy-on-write volume, and
            # SQLite does not support it on network file systems.
            self._db.execute("PRAGMA journal_mode = TRUNCATE")
            self._db.execute("PRAGMA synchronous = OFF")
            self._db.executescript(_TABLES)
            self._load()
        except sqlite3.Error:
            self._db.close()
            raise

    def _load(self) -> None:
        self._pending = PendingPoints(self._db)
        rows = self._db.execute("SELECT * FROM series ORDER BY looked").fetchall()
        for series_id, metric, key, viewed in rows:
            series = metric, tuple(msgspec.json.decode(key, type=list[str]))
            self._ids[series] = series_id
            if viewed:
                self._viewed_at[series] = viewed

    def close(self) -> None:
        """Close the database."""
        with self._writing, self._lock:
            self._db.close()

    # -- writing --------------------------------------------------------------------------------

    def add(self, minute: int, values: Values) -> None:
        """Store the metrics of the minute that started at ``minute``."""
        if self._open_error is not None:  # the repetition makes it a standing problem
            log.error("The metrics history is not saved until a restart: %s", self._open_error)
        minute -= minute % 60
        with self._writing:
            pending = self._pending.times(60)
            is_new_period = any(at // _MERGE_SECONDS != minute // _MERGE_SECONDS for at in pending)
            was_clock_set_back = any(at >= minute for at in pending)
            if is_new_period or was_clock_set_back:
                self._merge(minute)
            with self._lock:
                self._add(minute, values)

    def _add(self, minute: int, values: Values) -> None:
        chosen = self._choose(minute, values)
        by_id = {self._ids[metric, key]: values[metric][key] for metric, key in chosen}
        self._pending.add(60, minute, by_id)
        end = minute + 60
        for finer, step in pairwise(STEPS):
            if end % step == 0:
                self._pending.add(step, end - step, self._means(by_id, finer, end - step, end))

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        self._db.execute("BEGIN")
        with self._db:  # commits, or rolls back
            yield

    def _choose(self, minute: int, values: Values) -> list[Series]:
        """Choose which of the series in ``values`` to record, and return them in priority order.

        At most SERIES_MAX series are chosen. Any chosen series that is new is added to the
        database.
        """
        since = int(time.time()) - _VIEWED_SECONDS
        viewed = [
            each
            for each, at in self._viewed_at.items()
            if at > since and each[1] in values.get(each[0], ())
        ]
        ranked = islice(self._ranking.ranked(minute, values, _DETAILS), SERIES_MAX + 1)
        wanted = list(dict.fromkeys([*viewed, *ranked]))
        chosen, self.is_full = wanted[:SERIES_MAX], len(wanted) > SERIES_MAX
        with self._transaction():
            new = {series: self._new(series) for series in chosen if series not in self._ids}
        self._ids |= new
        return chosen

    def _new(self, series: Series) -> int:
        metric, key = series
        cursor = self._db.execute(
            "INSERT INTO series (figure, key) VALUES (?, ?)",
            (metric, msgspec.json.encode(key).decode()),
        )
        assert cursor.lastrowid is not None
        return cursor.lastrowid

    def _means(self, ids: Iterable[int], step: int, since: int, until: int) -> dict[int, float]:
        means = {}
        for series in ids:
            known = [v for _, v in self._points(series, step, since, until) if v is not None]
            if known:
                means[series] = sum(known) / len(known)
        return means

    def _merge(self, now: int) -> None:
        """Move the pending points into their series' rows, and delete what has expired.

        The points stay pending until all are stored, so an interrupted merge is simply repeated.
        """
        now -= self._clock.jump_ms() // 1000
        with self._lock:
            ids = sorted(self._ids.values())
        for first in range(0, len(ids), _MERGE_SERIES):
            batch = [
                (series, step, self._pending.of(series, step))
                for series in ids[first : first + _MERGE_SERIES]
                for step in STEPS
            ]
            with self._lock, self._transaction():
                for series, step, values in batch:
                    self._put(series, step, values)
                    self._db.execute(
                        "DELETE FROM points WHERE series = ? AND step = ? AND start < ?",
                        (series, step, now - STEPS[step] - step * _PER_ROW),
                    )
        with self._lock:
            self._pending.clear()
            self._delete_empty_series()

    def _put(self, series: int, step: int, values: dict[int, float]) -> None:
        rows: dict[int, array[float]] = {}
        for at, value in values.items():
            start = at - at % (step * _PER_ROW)
            if start not in rows:
                rows[start] = self._row(series, step, start) or array("d", _GAPS)
            rows[start][(at - start) // step] = value
        self._db.executemany(
            "INSERT OR REPLACE INTO points VALUES (?, ?, ?, ?)",
            [(series, step, start, row.tobytes()) for start, row in rows.items()],
        )

    def _row(self, series: int, step: int, start: int) -> "array[float] | None":
        row = self._db.execute(
            "SELECT data FROM points WHERE series = ? AND step = ? AND start = ?",
            (series, step, start),
        ).fetchone()
        return None if row is None else array("d", row[0])

    def _delete_empty_series(self) -> None:
        self._db.execute("DELETE FROM series WHERE id NOT IN (SELECT series FROM points)")
        left = {series_id for (series_id,) in self._db.execute("SELECT id FROM series")}
        self._ids = {
            series: series_id for series, series_id in self._ids.items() if series_id in left
        }

    # -- reading --------------------------------------------------------------------------------

    def points(
        self,
        metric: str,
        key: Key,
        since: int,
        until: int,
        step: int | None = None,
        *,
        may_add: bool = True,
    ) -> tuple[int, list[Point]]:
        """Return one metric series in a time range, as (seconds between points, points).

        A point's value is None if nothing was recorded. ``step`` selects the resolution, in seconds
        between points. The default is the finest resolution that is retained long enough to cover
        the start of the range. The range is clipped to the retention period of the resolution.

        The history records only a limited number of series. Reading a series gives that series
        priority for being recorded from now on, unless it is new and ``may_add`` is false.
        """
        now = int(time.time())
        if step is None:
            step = step_for(now - since)
        since, until = max(since, now - STEPS[step]), min(until, now + step)
        series = metric, key
        with self._lock:
            if series not in self._ids and not may_add:
                return step, _gaps(step, since, until)
            # Even without room in the table, so that the next minute records the series.
            self._viewed_at.pop(series, None)
            self._viewed_at[series] = now
            if len(self._viewed_at) > SERIES_MAX:
                del self._viewed_at[next(iter(self._viewed_at))]
            series_id = self._ids.get(series)
            if series_id is None:
                if len(self._ids) >= 2 * SERIES_MAX:
                    return step, _gaps(step, since, until)
                series_id = self._ids[series] = self._new(series)
            self._db.execute(
                "UPDATE series SET looked = ? WHERE id = ? AND abs(looked - ?) > ?",
                (now, series_id, now, _VIEWED_PRECISION),
            )
            return step, self._points(series_id, step, since - since % step, until)

    def minutes(self, since: int, until: int) -> dict[int, Values]:
        """Return the values of all series by the start of their minute, oldest first."""
        found: dict[int, Values] = {}
        with self._lock:
            for (metric, key), series in self._ids.items():
                for at, value in self._points(series, 60, since - since % 60, until):
                    if value is not None:
                        found.setdefault(at, {}).setdefault(metric, {})[key] = value
        return dict(sorted(found.items()))

    def _points(self, series: int, step: int, since: int, until: int) -> list[Point]:
        width = step * _PER_ROW
        first = since - since % width
        rows = dict(
            self._db.execute(
                "SELECT start, data FROM points WHERE series = ? AND step = ? AND start >= ? "
                "AND start < ?",
                (series, step, first, until),
            )
        )
        values = array("d", b"".join(rows.get(at, _GAPS) for at in range(first, until, width)))
        del values[: (since - first) // step]
        times = range(since, until, step)
        merged = map(self._pending.of(series, step, since).get, times, values, strict=False)
        return [
            (at, None if math.isnan(value) else value)
            for at, value in zip(times, merged, strict=True)
        ]


def _gaps(step: int, since: int, until: int) -> list[Point]:
    """Return the points of a series that is not recorded."""
    return [(at, None) for at in range(since - since % step, until, step)]
