"""Times in the options of commands."""

import json
import time
from contextlib import nullcontext
from pathlib import Path
from typing import get_type_hints

import pytest

from kavka.management.api.topics import PurgeQuery
from kavka.management.http.time_parameters import as_timestamp
from kavka.management.problems import Problem
from kavka.management.web.messages import parse_time
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka, run

HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def set_local_zone():
    """Run in UTC, and yield a function that changes the local time zone."""
    with pytest.MonkeyPatch.context() as patch:

        def change(zone: str) -> None:
            patch.setenv("TZ", zone)
            time.tzset()

        change("UTC")
        yield change
    time.tzset()


@pytest.fixture(scope="module")
def aged(broker: BrokerProcess, tmp_path_factory: pytest.TempPathFactory) -> str:
    """A topic with a record from three hours ago and one from now."""
    now = int(time.time() * 1000)
    path = tmp_path_factory.mktemp("aged") / "records.jsonl"
    records = [{"timestamp": at, "value": "x"} for at in (now - 3 * HOUR_MS, now)]
    path.write_text("\n".join(map(json.dumps, records)))
    kavka(broker, "topics create aged -p 1").check_returncode()
    done = kavka(broker, "import aged", "--input", str(path))
    assert done.returncode == 0, done.stderr
    return "aged"


@pytest.mark.parametrize(
    ("text", "understood"),
    [
        ("1600000000000", "2020-09-13T12:26:40.000Z"),
        ("2001010100000", "2033-05-"),
        ("0", "1970-01-01T00:00:00.000Z"),
        ("100y", "1970-01-01T00:00:00.000Z"),
        ("2020-09-13T14:26:40+02:00", "2020-09-13T12:26:40.000Z"),
    ],
)
def test_the_time_is_named(broker: BrokerProcess, aged: str, text: str, understood: str) -> None:
    done = kavka(broker, f"records delete {aged} --before-time {text}")
    assert done.returncode == 0
    assert f"--before-time {text} means {understood}" in done.stderr


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("1600000000", "seconds. For that, write 2020-09-13T12:26:40"),
        ("20200101000000", "a date. For that, write 2020-01-01T00:00:00"),
        ("20200913", "a date. For that, write 2020-09-13T00:00:00"),
        ("1600000000000000", "microseconds. For that, write 2020-09-13"),
        ("1600000000000000000", "nanoseconds. For that, write 2020-09-13"),
        ("2020", "use the format"),
        ("2020-09-13T08-15", "use the format"),
        ("2020-09-13+08:00", "use the format"),
    ],
)
def test_a_doubtful_time_is_an_error_everywhere(
    broker: BrokerProcess, aged: str, tmp_path: Path, text: str, advice: str
) -> None:
    for line in (
        f"records delete {aged} -b {broker.bootstrap} --execute --before-time",
        f"records find {aged} -b {broker.bootstrap} --since",
        f"groups reset-offsets g -t {aged} -b {broker.bootstrap} --to-datetime",
        f"copy --from {broker.bootstrap} --to {tmp_path} --until",
        f"export {aged} -o {tmp_path}/out --console {broker.console} --until",
        f"audit list --console {broker.console} --since",
    ):
        done = run(*line.split(), text)
        assert done.returncode == 2 and advice in done.stderr, line
    with pytest.raises(Problem):
        parse_time(text, "at")
    assert kavka(broker, f"records offsets {aged} --time earliest").stdout.endswith(":0:0\n")


@pytest.mark.parametrize(
    ("line", "ending"),
    [
        ("records delete {} --before-time 2h", "to delete: 1"),
        ("records offsets {} --time 120min", ":0:1"),
        ("records offsets {} --time 1d", ":0:0"),
        ("records offsets {} --time 1969-12-31T23:59:59.999", ":0:0"),  # not -1, the latest
        ("groups reset-offsets g -t {} --export --to-datetime 2h", ",0,1"),
        ("groups reset-offsets g -t {} --export --to-datetime 1969-12-31T23:59:59.999", ",0,0"),
        ("groups reset-offsets g -t {} --export --by-duration PT2H", ",0,1"),
        ("groups reset-offsets g -t {} --export --by-duration P36500D", ",0,0"),
    ],
)
def test_a_time_selects_an_offset(broker: BrokerProcess, aged: str, line: str, ending: str) -> None:
    assert kavka(broker, line.format(aged)).stdout.endswith(f"{ending}\n")


def test_a_search_and_a_copy_take_an_age(broker: BrokerProcess, aged: str, tmp_path: Path) -> None:
    found = kavka(broker, f"records find {aged} --since 1w --until 2h --json")
    assert [each["offset"] for each in json.loads(found.stdout)] == [0]
    assert "--since 1w means 20" in found.stderr
    copied = run("copy", f"--from={broker.bootstrap}", f"--to={tmp_path}", "--until=2h", "--json")
    assert json.loads(copied.stdout)["topics"][aged]["records"] == 1
    assert "--until 2h means 20" in copied.stderr


@pytest.mark.parametrize("command", ["audit list", "export t -o out"])
def test_console_commands_name_the_time(
    command: str, closed_address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = run(*command.split(), f"--console=http://{closed_address}", "--since=1h", "--until=0")
    assert "--since 1h means 20" in done.stderr
    assert "--until 0 means 1970" in done.stderr


def test_the_console_takes_an_age() -> None:
    before = int(time.time() * 1000)
    parsed = parse_time("1h", "from")
    assert parsed is not None
    assert before <= parsed + HOUR_MS <= time.time() * 1000


def test_kafkas_option_mentions_only_doubtful_digits(broker: BrokerProcess, aged: str) -> None:
    assert kavka(broker, f"records offsets {aged} --time 1600000000000").stderr == ""
    done = kavka(broker, f"records offsets {aged} --time 1600000000")
    assert done.returncode == 0 and "like seconds" in done.stderr


def test_a_bare_m_is_rejected_in_one_line(broker: BrokerProcess) -> None:
    done = kavka(broker, "records find t --since 1y --until 6m")
    (line,) = done.stderr.splitlines()
    assert done.returncode == 2
    assert "min, h, d, w, mo" in line


def test_a_reset_takes_the_times_of_other_commands(broker: BrokerProcess, aged: str) -> None:
    reset = f"groups reset-offsets g -t {aged} --export"
    offsets = {"2020-09-13": 0, "2020-09-13 12:26:40.123": 0, "1600000000000": 0, "1h30m": 1}
    for text, offset in offsets.items():
        done = kavka(broker, reset, "--to-datetime", text)
        assert done.stdout.endswith(f",0,{offset}\n"), done.stderr
        assert f"{text} means 20" in done.stderr
    misread = ("2020", "2020-09-13 08-05", "2020-09-13-0815-20", "2020-09-13+08:00")
    for text in ("20200913122640", "9" * 30, *misread):
        assert kavka(broker, reset, "--to-datetime", text).returncode == 2


def in_an_hour(form: str) -> str:
    return time.strftime(form, time.gmtime(time.time() + 3600))


@pytest.mark.parametrize(
    ("zone", "text", "meant"),
    [
        ("CST-8", "2020-09-13 12:26:40.123", "local time. For that, write 2020-09-13T04:26:40.123"),
        ("EST+5", "2020-09-13 12:26:40.123", "local time. For that, write 2020-09-13T17:26:40.123"),
        ("CST-8", "{in_an_hour}", "local time"),
        ("UTC", "2020-09-13 08:00-05", None),
        ("UTC", "2020-09-13 12:26:40.123", None),
        ("UTC", "{in_an_hour}", None),
        ("CST-8", "2020-09-13 12:26:40.123 UTC", None),
        ("CST-8", "2020-09-13 12:26:40.123+08:00", None),
        ("CST-8", "2020-09-13 12:26", None),
        ("CST-8", "2100-01-01", None),
        ("CST-8", "9999-12-31 23:59", None),
    ],
)
def test_a_time_that_looks_local_is_an_error(
    broker: BrokerProcess, aged: str, set_local_zone, zone: str, text: str, meant: str | None
) -> None:
    set_local_zone(zone)
    text = text.format(in_an_hour=in_an_hour("%Y-%m-%d %H:%M"))
    for line, option in (
        (f"records find {aged}", "--since"),
        (f"records offsets {aged}", "--time"),
        (f"groups reset-offsets g -t {aged} --export", "--to-datetime"),
    ):
        done = kavka(broker, line, option, text)
        assert done.returncode == (2 if meant else 0), line
        assert f"like {meant}" in done.stderr if meant else "like" not in done.stderr


@pytest.mark.parametrize(
    ("zone", "text", "is_refused"),
    [
        ("CST-8", "2020-09-13T12:26", True),
        ("EST+5", "2020-09-13", True),
        ("UTC", "2020-09-13T12:26", False),
        ("CST-8", "2020-09-13T12:26Z", False),
        ("CST-8", "2020-09-13T12:26+08:00", False),
        ("CST-8", "1600000000000", False),
        ("CST-8", "1d", False),
    ],
)
def test_a_deletion_outside_utc_needs_a_zone(
    broker: BrokerProcess, aged: str, set_local_zone, zone: str, text: str, is_refused: bool
) -> None:
    set_local_zone(zone)
    done = kavka(broker, f"records delete {aged} --execute --before-time {text}")
    assert done.returncode == (2 if is_refused else 0)
    assert ("needs a zone" in done.stderr) == is_refused
    with pytest.raises(Problem, match="needs a zone") if is_refused else nullcontext():
        as_timestamp(text, get_type_hints(PurgeQuery, include_extras=True)["before_time"], "time")


def test_a_reset_takes_a_time_that_looks_local_in_kafkas_form(
    broker: BrokerProcess, aged: str, set_local_zone
) -> None:
    set_local_zone("CST-8")
    reset = f"groups reset-offsets g -t {aged} --export --dry-run"
    assert kavka(broker, reset, "--to-datetime", "2020-09-13T12:26:40.000").stderr == ""
    done = kavka(broker, reset, "--to-datetime", in_an_hour("%Y-%m-%dT%H:%M:%S.000"))
    assert done.returncode == 0 and "like local time" in done.stderr
