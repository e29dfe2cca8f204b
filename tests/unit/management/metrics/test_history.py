"""Storage, downsampling and retention of the metric history."""

import sqlite3
import sys
import time
from array import array
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from kavka.management.metrics import history as subject
from kavka.management.metrics.history import History

HOUR = 3_600


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "figures.db")


@pytest.fixture
def history(path: str) -> Iterator[History]:
    made = History(path)
    yield made
    made.close()


def last_hour() -> int:
    return int(time.time()) // HOUR * HOUR - HOUR


def test_points_gaps_and_means_survive_a_reopen(path: str, history: History) -> None:
    start = last_hour()
    for minute in range(60):
        if minute != 7:
            history.add(start + 60 * minute, {"group_msgs": {(): float(minute)}})
    history.close()
    again = History(path)
    step, points = again.points("group_msgs", (), start, start + HOUR)
    assert step == 60
    assert points == [(start + 60 * m, None if m == 7 else float(m)) for m in range(60)]
    _, means = again.points("group_msgs", (), start, start + HOUR, 300)
    assert means[0] == (start, 2.0)
    assert means[1] == (start + 300, (5 + 6 + 8 + 9) / 4)
    _, hours = again.points("group_msgs", (), start, start + HOUR, HOUR)
    assert hours == [(start, pytest.approx(29.5, abs=0.1))]
    again.close()


def test_viewed_series_have_priority(monkeypatch: pytest.MonkeyPatch, history: History) -> None:
    monkeypatch.setattr(subject, "SERIES_MAX", 2)
    start = last_hour()
    history.points("partition_messages", ("t", "5"), start, start + 60)
    values = {
        "partition_messages": {("t", str(n)): 1.0 for n in range(9)},
        "group_msgs": {(): 2.0},
    }
    history.add(start, values)
    kept = {
        (name, key)
        for name, series in values.items()
        for key in series
        if history.points(name, key, start, start + 60)[1] != [(start, None)]
    }
    assert kept == {("partition_messages", ("t", "5")), ("group_msgs", ())}


def test_expired_points_are_deleted(history: History) -> None:
    old = last_hour() - 4 * 86_400
    history.add(old, {"group_msgs": {(): 1.0}})
    recent = last_hour() - 6 * HOUR
    history.add(recent, {"group_msgs": {(): 2.0}})
    history.add(last_hour(), {"group_msgs": {(): 3.0}})  # expiry runs with each merge
    rows = history._db.execute("SELECT start FROM points WHERE step = 60").fetchall()
    assert rows == [(recent,)]


def test_a_corrupt_file_is_recreated(path: str) -> None:
    Path(path).write_bytes(b"SQLite format 3\0" + b"nonsense" * 500)
    made = History(path)
    made.add(last_hour(), {"group_msgs": {(): 1.0}})
    assert made.points("group_msgs", (), last_hour(), last_hour() + 60)[1] == [(last_hour(), 1.0)]
    made.close()


def test_abandoned_groups_crowd_out_neither_topics_nor_a_group_in_use(tmp_path) -> None:
    history, start = History(str(tmp_path / "figures.db")), last_hour()
    for minute in (start, start + 60):
        offsets = {(f"job-{number}",): 1.0 for number in range(3_500)} | {("busy",): minute}
        history.add(minute, {"consumer_messages_consumed": offsets, "topic_messages": {("t",): 5}})
    assert history.is_full
    assert history.points("topic_messages", ("t",), minute, minute + 60)[1] == [(minute, 5)]
    _, points = history.points("consumer_messages_consumed", ("busy",), minute, minute + 60)
    assert points == [(minute, minute)]


def topics(count: int, minute: int) -> dict:
    return {"topic_messages": {(f"t{n}",): float(minute + n) for n in range(count)}}


def assert_whole(history: History, topic: int, since: int, until: int) -> None:
    """Check the points that :func:`topics` has given a topic, at all resolutions."""
    for step in subject.STEPS:
        _, points = history.points("topic_messages", (f"t{topic}",), since, until, step)
        assert points == [(at, at + topic + (step - 60) / 2) for at in range(since, until, step)]


def test_points_stay_whole_across_merges_and_restarts(path: str) -> None:
    end = last_hour()
    minutes = range(end - 14 * HOUR, end, 60)
    for first in range(0, len(minutes), 97):
        with closing(History(path)) as history:
            for minute in minutes[first : first + 97]:
                history.add(minute, topics(3, minute))
    with closing(History(path)) as history:
        assert_whole(history, 2, minutes.start, end)


def test_a_merge_that_runs_out_of_space_loses_nothing(path: str, history: History) -> None:
    start = last_hour() - 7 * HOUR
    for minute in range(start, start + HOUR, 60):
        history.add(minute, topics(120, minute))
    (pages,) = history._db.execute("PRAGMA page_count").fetchone()
    history._db.execute(f"PRAGMA max_page_count = {pages + 35}")
    with pytest.raises(sqlite3.OperationalError, match="full"):
        history.add(last_hour(), {})
    assert history._db.execute("SELECT count(*) FROM points").fetchone() == (150,)
    assert_whole(history, 119, start, start + HOUR)
    history._db.execute("PRAGMA max_page_count = 100000")
    history.add(last_hour(), {})
    with closing(History(path)) as again:
        for topic in (0, 119):
            assert_whole(again, topic, start, start + HOUR)


def test_a_history_of_kavka_0_9_is_continued_within_its_row(path: str) -> None:
    start = last_hour() - 7 * HOUR
    row = array("d", [start, start + 60, *[float("nan")] * 58])
    with closing(sqlite3.connect(path, isolation_level=None)) as old:
        old.executescript("""
            CREATE TABLE series (id INTEGER PRIMARY KEY, figure TEXT, key TEXT,
                looked INTEGER DEFAULT 0, UNIQUE (figure, key));
            CREATE TABLE points (series INTEGER, step INTEGER, start INTEGER, data BLOB,
                PRIMARY KEY (series, step, start)) WITHOUT ROWID;
            INSERT INTO series VALUES (5, 'topic_messages', '["t0"]', 0);
        """)
        old.execute("INSERT INTO points VALUES (5, 60, ?, ?)", (start, row.tobytes()))
    before = Path(path).read_bytes()
    with closing(History(path)) as history:
        assert Path(path).read_bytes() == before, "it must open on a full disk too"
        for minute in range(start + 120, start + HOUR, 60):
            history.add(minute, topics(1, minute))
        assert_whole(history, 0, start, start + HOUR)
        history.add(last_hour(), {})
        assert_whole(history, 0, start, start + HOUR)


def record_hour(path: str, start: int) -> None:
    with closing(History(path)) as history:
        for minute in range(start, start + HOUR, 60):
            history.add(minute, topics(1, minute))


def test_damage_to_the_pending_points_spares_the_rest(path: str) -> None:
    merged, pending, later, last = (last_hour() - hours * HOUR for hours in (18, 12, 6, 0))
    record_hour(path, merged)
    record_hour(path, pending)
    with closing(sqlite3.connect(path)) as db:
        [(page,)] = db.execute("SELECT rootpage FROM sqlite_master WHERE name = 'pending'")
    with Path(path).open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(bytes(4096))
    record_hour(path, later)
    record_hour(path, last)
    with closing(History(path)) as history:
        for start in (merged, later, last):
            assert_whole(history, 0, start, start + HOUR)


def test_series_without_points_are_forgotten(history: History) -> None:
    history.add(last_hour() - 200 * 24 * HOUR, topics(3, 0))
    history.add(last_hour(), {})
    assert history._db.execute("SELECT * FROM series").fetchall() == []


@pytest.mark.skipif(sys.platform != "linux", reason="counts the bytes passed to write calls")
@pytest.mark.parametrize(
    ("series", "days"), [(200, 1), pytest.param(820, 3, marks=pytest.mark.long)]
)
def test_an_aged_history_writes_little(history: History, series: int, days: int) -> None:
    start = last_hour() - 6 * HOUR
    for minute in range(start - days * 24 * HOUR - 60, start, HOUR):
        history.add(minute, topics(series, minute))
    before = psutil.Process().io_counters().write_chars
    for minute in range(start, start + 6 * HOUR, 60):
        history.add(minute, topics(series, minute))
    per_day = 4 * (psutil.Process().io_counters().write_chars - before)
    assert per_day < 500e6 * series / 820


def test_series_that_come_and_go_survive_a_clock_that_is_set_back(history: History) -> None:
    start = last_hour()
    for minute, count in ((1, 3), (2, 1), (3, 2), (4, 2), (0, 3), (3, 3)):
        history.add(start + 60 * minute, topics(count, 10 * count))
    _, points = history.points("topic_messages", ("t1",), start, start + 300)
    assert [value for _, value in points] == [31, 31, None, 31, 21]
