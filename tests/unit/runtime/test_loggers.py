"""The rate limit on log lines."""

import io
import logging
import re
from pathlib import Path

import pytest

from kavka.runtime import log_format, loggers
from kavka.runtime.loggers import BURST, SOURCE_BURST, RateLimit

ROOT = Path(__file__).resolve().parents[3]


def written(limit, count, *, at=1000.0, name="kavka.network", text="Closed n=%d", **fields):
    """Log ``count`` lines at one moment, and return those that pass."""
    common = {"name": name, "msg": text, "levelno": logging.WARNING, "created": at, **fields}
    records = [logging.makeLogRecord({**common, "args": (n,)}) for n in range(count)]
    return [record.getMessage() for record in records if limit.filter(record)]


def test_a_flood_is_cut_off_and_counted():
    limit = RateLimit()
    lines = written(limit, 5000)
    assert len(lines) == BURST
    assert lines[0] == "Closed n=0"
    assert lines[-1] == "Closed n=99 (further similar lines are rate-limited)"
    later = written(limit, 5000, at=1001.0)
    assert len(later) == 10
    assert later[:2] == ["Closed n=0 (similar lines suppressed: 4900)", "Closed n=1"]


def test_a_flood_does_not_hide_other_lines():
    limit = RateLimit()
    assert len(written(limit, 5000, source="noisy")) == SOURCE_BURST
    assert written(limit, 1, source="quiet") == ["Closed n=0"]
    written(limit, 5000)
    assert written(limit, 1, text="Rejected n=%d") == ["Rejected n=0"]


def test_many_sources_share_the_limit_and_take_bounded_memory():
    limit = RateLimit()
    assert sum(len(written(limit, 1, source=source)) for source in range(5000)) == BURST
    assert len(limit._by_source) == 1000


def test_debug_lines_and_one_line_per_partition_pass():
    assert len(written(RateLimit(), 5000, levelno=logging.DEBUG)) == 5000
    assert len(written(RateLimit(), 5000, name="kavka.storage.log.recovery")) == 5000
    assert len(written(RateLimit(), 20_000, name="kavka.storage.log.recovery")) == 10_000


def test_a_clock_that_steps_back_does_not_silence_the_log():
    limit = RateLimit()
    written(limit, 1, at=9000.0)
    assert written(limit, 1, at=1000.0) == ["Closed n=0"]


def test_the_lines_of_libraries_are_limited_too(monkeypatch: pytest.MonkeyPatch):
    for setting in ("_srcfile", "logThreads", "logProcesses", "logMultiprocessing"):
        monkeypatch.setattr(logging, setting, getattr(logging, setting))
    monkeypatch.setattr(logging.root, "handlers", [])
    monkeypatch.setattr(loggers, "LINES_PER_SECOND", 0.0)
    levels = {each: each.level for each in map(logging.getLogger, (None, "kavka", "kavka.audit"))}
    stream = io.StringIO()
    try:
        log_format.set_up("INFO", stream)
        for number in range(500):
            logging.getLogger("uvicorn.error").warning(f"Invalid HTTP request {number}")
    finally:
        for logger, level in levels.items():
            logger.setLevel(level)
    assert len(stream.getvalue().splitlines()) == BURST


def test_every_logger_of_the_broker_is_rate_limited():
    # The audit log has a bound of its own.
    plain = re.compile(r'logging\.getLogger\((__name__|"kavka\.(?!audit))')
    folders = (
        "broker",
        "replication",
        "storage",
        "kavka/management",
        "kavka/client",
        "kavka/security",
    )
    files = (file for folder in folders for file in (ROOT / folder).rglob("*.py"))
    assert [str(file) for file in files if plain.search(file.read_text())] == []


def test_a_traceback_has_no_control_characters() -> None:
    error = ValueError("billing\x1b]0;title\x07")
    record = logging.LogRecord(
        "kavka", logging.ERROR, "", 0, "Failed", (), (ValueError, error, None)
    )
    assert log_format.LineFormatter().format(record).endswith(r"billing\x1b]0;title\x07")
