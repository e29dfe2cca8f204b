"""Times in the options of commands."""

import json
import time
from collections import deque
from pathlib import Path

import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.client import purge
from kavka.client.consumer.batches import Fetched
from kavka.management.web.messages import parse_time
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import NO_TIMESTAMP, Record, build_batch
from kavka.testing import Kavka
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.cli import kavka, run
from tests.support.wire import WireClient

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
    misread = ("2020", "2020-09-13 08-05", "2020-09-13-0815-20", "2020-09-13+08:00")
    for text in ("20200913122640", "9" * 30, *misread):
        assert kavka(broker, reset, "--to-datetime", text).returncode == 2


@pytest.mark.parametrize(
    ("zone", "text", "meant"),
    [
        ("CST-8", "2020-09-13 12:26:40.123", "local time. For that, write 2020-09-13T04:26:40.123"),
        ("EST+5", "2020-09-13 12:26:40.123", "local time. For that, write 2020-09-13T17:26:40.123"),
        ("CST-8", "{in_an_hour}", "local time"),
        ("UTC", "2020-09-13 08-15", "hours and minutes. For that, write 2020-09-13T08:15:00"),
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
def test_a_doubtful_zone_gets_a_warning_and_stops_a_reset(
    broker: BrokerProcess, aged: str, set_local_zone, zone: str, text: str, meant: str | None
) -> None:
    set_local_zone(zone)
    text = text.format(in_an_hour=time.strftime("%Y-%m-%d %H:%M", time.gmtime(time.time() + 3600)))
    deletion = kavka(broker, f"records delete {aged}", "--before-time", text)
    reset = kavka(broker, f"groups reset-offsets g -t {aged} --export", "--to-datetime", text)
    assert deletion.returncode == 0
    assert reset.returncode == (2 if meant else 0)
    for done in (deletion, reset):
        assert f"like {meant}" in done.stderr if meant else "like" not in done.stderr


def test_a_reset_still_takes_a_doubtful_time_in_kafkas_form(
    broker: BrokerProcess, aged: str
) -> None:
    done = kavka(
        broker, f"groups reset-offsets g -t {aged} --export --to-datetime 2020-09-13T08-15"
    )
    assert done.returncode == 0
    assert "means 2020-09-13T23:00:00.000Z" in done.stderr
    assert "like hours and minutes" in done.stderr


def test_the_refusal_of_dashed_minutes_names_the_cause(broker: BrokerProcess) -> None:
    done = kavka(broker, "records delete t --before-time 2026-01-31-08-15")
    assert done.returncode == 2
    assert "minutes or a zone" in done.stderr


@pytest.mark.parametrize(
    ("text", "is_deleted"), [("1d", False), ("5min", False), ("now", True), ("2100-01-01", True)]
)
def test_records_without_timestamps_do_not_count_as_old(
    broker: BrokerProcess, text: str, is_deleted: bool
) -> None:
    topic = f"untimed-{text}"
    yesterday = int(time.time() * 1000) - 30 * HOUR_MS
    timestamps = [[NO_TIMESTAMP], [yesterday, NO_TIMESTAMP], [NO_TIMESTAMP, yesterday], []]
    with WireClient(broker.port) as client:
        client.create_topics(topic, partitions=len(timestamps))
        for partition, each in enumerate(timestamps):
            for timestamp in each:
                batch = build_batch([Record(0, timestamp, None, b"value")], base_offset=0)
                client.produce(topic, batch, partition=partition)
    done = kavka(broker, f"records delete {topic} --before-time {text} --execute")
    assert done.stdout.count("have no timestamps") == (0 if is_deleted else 2)
    assert done.returncode == (0 if is_deleted else 1)
    starts = kavka(broker, f"records offsets {topic} --time earliest").stdout.split()
    expected = [1, 2, 2, 0] if is_deleted else [0, 0, 2, 0]
    assert [int(each.rpartition(":")[2]) for each in starts] == expected


def test_a_user_who_may_not_read_cannot_delete_records_of_unknown_age(tmp_path: Path) -> None:
    settings = {"authorizer.class.name": "kafka.security.authorizer.AclAuthorizer"}
    settings["allow.everyone.if.no.acl.found"] = "true"
    an_hour_ago = int(time.time() * 1000) - HOUR_MS
    with running_broker(tmp_path / "data", settings) as broker:
        with WireClient(broker.port) as client:
            client.create_topics("t", partitions=2)
            for partition, timestamp in enumerate([NO_TIMESTAMP, an_hour_ago]):
                batch = build_batch([Record(0, timestamp, None, b"value")], base_offset=0)
                client.produce("t", batch, partition=partition)
        allow = "acls add --allow-principal User:ANONYMOUS --operation Delete --topic t"
        kavka(broker, allow).check_returncode()
        done = kavka(broker, "records delete t --before-time 5min --execute")
    untimed, old = done.stdout.splitlines()
    assert "have no timestamps" in untimed
    assert "deleted: 1" in old


def test_records_that_cannot_be_fetched_do_not_count_as_old() -> None:
    with Kavka() as fixture:
        address = fixture.bootstrap_servers
        with WireClient(int(address.rpartition(":")[2])) as client:
            client.create_topics("t")
            for timestamp in int(time.time() * 1000) - HOUR_MS, NO_TIMESTAMP:
                client.produce("t", build_batch([Record(0, timestamp, None, b"")], base_offset=0))
        fixture.faults.on(api="Fetch").error("UNKNOWN_SERVER_ERROR").always()
        done = run(*f"records delete t --before-time 5min --execute -b {address}".split())
        assert done.returncode == 1
        assert len(fixture.records("t")) == 2


def test_records_that_a_new_leader_does_not_serve_yet_do_not_count_as_old(
    broker: BrokerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nothing(cluster, positions, **_):
        return {tp: Fetched(b"", deque(), {}, at, at, at) for tp, at in positions.items()}

    now = int(time.time() * 1000)
    with WireClient(broker.port) as client:
        client.create_topics("lagging")
        for timestamp in now - 2 * HOUR_MS, NO_TIMESTAMP:
            client.produce("lagging", build_batch([Record(0, timestamp, None, b"")], base_offset=0))
    monkeypatch.setattr(purge, "fetch", nothing)
    results = ConnectionOptions(broker.bootstrap, None, {}).run(
        lambda cluster: purge.purge_topic(cluster, "lagging", before_time=now - HOUR_MS)
    )
    assert results[0].code is ErrorCode.OFFSET_NOT_AVAILABLE
