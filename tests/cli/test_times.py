"""Times in the options of commands."""

import json
import time
from pathlib import Path

import pytest

from kavka.management.web.messages import parse_time
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka, run

HOUR_MS = 3_600_000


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
    ("text", "understood", "likeness"),
    [
        ("1600000000", "1970-01-19T12:26:40.000Z", "seconds. For that, write 2020-09-13T12:26:40"),
        ("20200101000000", "2610-02-", "a date. For that, write 2020-01-01T00:00:00"),
        ("20200913", "1970-01-01T05:36:40.913Z", "a date. For that, write 2020-09-13T00:00:00"),
        ("1600000000000000", "1600000000000000 ms", "microseconds. For that, write 2020-09-13"),
        ("1600000000000", "2020-09-13T12:26:40.000Z", None),
        ("2001010100000", "2033-05-", None),
        ("20201399", "1970-01-01", None),
        ("0", "1970-01-01T00:00:00.000Z", None),
        ("100y", "1970-01-01T00:00:00.000Z", None),
        ("2020-09-13T14:26:40+02:00", "2020-09-13T12:26:40.000Z", None),
    ],
)
def test_the_time_is_named(
    broker: BrokerProcess, aged: str, text: str, understood: str, likeness: str | None
) -> None:
    done = kavka(broker, f"records delete {aged} --before-time {text}")
    assert done.returncode == 0
    assert f"--before-time {text} means {understood}" in done.stderr
    if likeness:
        assert f"look like {likeness}" in done.stderr
    else:
        assert "look like" not in done.stderr


@pytest.mark.parametrize(
    ("line", "ending"),
    [
        ("records delete {} --before-time 2h", "to delete: 1"),
        ("records offsets {} --time 120min", ":0:1"),
        ("records offsets {} --time 1d", ":0:0"),
        ("records offsets {} --time 1969-12-31T23:59:59.999", ":0:0"),  # not -1, the latest
        ("groups reset-offsets g -t {} --export --to-datetime 2h", ",0,1"),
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
    done = run(*command.split(), f"--console=http://{closed_address}", "--since=1h", "--until=5")
    assert "--since 1h means 20" in done.stderr
    assert "--until 5 means 1970" in done.stderr


def test_the_console_takes_an_age() -> None:
    before = int(time.time() * 1000)
    parsed = parse_time("1h", "from")
    assert parsed is not None
    assert before <= parsed + HOUR_MS <= time.time() * 1000


def test_kafkas_option_mentions_only_doubtful_digits(broker: BrokerProcess, aged: str) -> None:
    assert kavka(broker, f"records offsets {aged} --time 1600000000000").stderr == ""
    assert "like seconds" in kavka(broker, f"records offsets {aged} --time 1600000000").stderr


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
    for text in ("20200913122640", "9" * 30):
        assert kavka(broker, reset, "--to-datetime", text).returncode == 2
