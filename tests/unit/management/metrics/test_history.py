"""Storage, downsampling and retention of the metric history."""

import time
from collections.abc import Iterator
from pathlib import Path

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
    # expiry runs at the end of each hour
    history.add(last_hour() + HOUR - 60, {"group_msgs": {(): 2.0}})
    rows = history._db.execute("SELECT start FROM points WHERE step = 60").fetchall()
    assert len(rows) == 1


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
