"""Deleting old records and copying offsets, in the console, the API and the commands."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer

from tests.console.brokers import commit, fill
from tests.support.broker_process import wait_for
from tests.support.cli import kavka
from tests.support.console_pages import cells, submit

API = "/api/v1"
NOON = 1_893_499_200_000  # 2030-01-01 12:00 UTC; a time in the past would expire


def fill_at(broker, topic: str, *partitions: list[int]) -> None:
    """Create a topic whose records have these timestamps, in seconds after NOON."""
    unchecked = {"message_timestamp_after_max_ms": str(2**62)}
    fill(broker, topic, *(0 for _ in partitions), **unchecked)
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for index, seconds in enumerate(partitions):
        for each in seconds:
            producer.produce(topic, b"v", partition=index, timestamp=NOON + each * 1000)
    assert producer.flush(30) == 0


def starts(broker, topic: str) -> list[int]:
    lines = kavka(broker, "records offsets", "--topic", topic, "--time", "earliest").stdout.split()
    return [int(line.rpartition(":")[2]) for line in lines]


def offsets(browser, group: str) -> list[tuple[str, int, int]]:
    rows = browser.get(f"{API}/groups/{group}/lag").json["partitions"]
    return sorted((each["topic"], each["partition"], each["offset"]) for each in rows)


def test_a_purge_by_time_deletes_no_newer_record(broker, browser) -> None:
    fill_at(broker, "aged", [-3, -2, 0, -9, 1], [-5, -4], [7], [])
    commit(broker, "aged-slow", ("aged", 0, 1), ("aged", 1, 0))
    commit(broker, "aged-fast", ("aged", 0, 5), ("aged", 1, 2))
    form = {"how": "time", "at": "2030-01-01T12:00:00"}
    preview = submit(browser, "/topics/aged", "/topics/aged/purge", **form)
    assert cells(preview)[1::3] == ["2", "2", "0", "0"]
    assert 'aged-slow <span class="badge is-warning">3<' in preview.text
    assert "aged-fast" not in preview.text
    assert 'name="at" value="2030-01-01T12:00:00"' in preview.text
    planned = browser.request(
        "POST", f"{API}/topics/aged/records:purge?before_time={NOON}&dry_run=true"
    )
    assert [each["start_offset"] for each in planned.json["partitions"]] == [2, 2, 0, 0]
    assert starts(broker, "aged") == [0, 0, 0, 0]
    submit(browser, "/topics/aged", "/topics/aged/purge", sure="yes", **form)
    assert starts(broker, "aged") == [2, 2, 0, 0]


def test_a_purge_by_offset_keeps_that_offset(broker, browser) -> None:
    fill(broker, "trimmed", 5, 5)
    path = f"{API}/topics/trimmed/records:purge"
    for query, reason in (
        ("before_offset=2", "Specify the partition"),
        ("before_offset=6&partition=1", "from 0 to 5"),
        ("before_offset=-1&partition=1", "before_offset"),
        ("before_time=-1", "before_time"),
        (f"before_time={NOON * 1000}", f"write {NOON}"),
        (f"before_time={NOON // 1000}", f"write {NOON}"),
        ("before_time=20300101120000", f"write {NOON}"),
        ("partition=null", "cannot be null"),
        ("before_time=null", "cannot be null"),
        ("before_offset=null&partition=1", "cannot be null"),
        (f"before_time={2**63}", "out of range"),
        ("before_offset=2&partition=1&before_time=5", "not both"),
    ):
        rejected = browser.request("POST", f"{path}?{query}")
        assert rejected.status == 400 and reason in rejected.json["error"]["message"], query
    for form in ({"how": "time"}, {"how": "offset"}, {"how": "time", "at": "1969-12-31"}):
        shown = submit(browser, "/topics/trimmed", "/topics/trimmed/purge", sure="yes", **form)
        assert "data-error" in shown.text
    assert starts(broker, "trimmed") == [0, 0]
    for offset, deleted in ((3, 3), (1, 0)):
        for dry_run in ("true", "false"):
            query = f"before_offset={offset}&partition=1&dry_run={dry_run}"
            [result] = browser.request("POST", f"{path}?{query}").json["partitions"]
            assert (result["start_offset"], result["deleted"]) == (3, deleted)
    assert starts(broker, "trimmed") == [0, 3]


def test_the_delete_command_shows_a_preview_unless_told_to_execute(broker) -> None:
    fill_at(broker, "clipped", [-1, 0, 1])
    command = "records delete --topic clipped"
    preview = kavka(broker, command, "--before-time", "2030-01-01T12:00:00")
    assert preview.stdout == "partition: clipped-0\tlow_watermark: 1\tto delete: 1\n"
    assert kavka(broker, command, "--execute").returncode != 0
    assert kavka(broker, command, "--before-offset", "-1", "--execute").returncode != 0
    assert starts(broker, "clipped") == [0]
    assert kavka(broker, command, "--before-offset", "2", "--execute").returncode == 0
    assert starts(broker, "clipped") == [2]


@pytest.fixture(scope="module")
def original(broker) -> list[tuple[str, int, int]]:
    """The offsets of the group ``original``."""
    fill(broker, "copied.a", 5, 5)
    fill(broker, "copied.b", 5)
    fill(broker, "copied.unread", 1)
    committed = [("copied.a", 0, 3), ("copied.b", 0, 4)]
    commit(broker, "original", *committed)
    return committed


def test_a_new_group_continues_where_another_one_stopped(broker, browser, original) -> None:
    preview = submit(browser, "/consumers", source="original", destination="heir")
    assert cells(preview)[3::4] == ["3", "4"]
    assert offsets(browser, "heir") == []
    submit(browser, "/consumers/heir", do="reset", how="group", source="original")
    assert offsets(browser, "heir") == offsets(browser, "original") == original
    settings = {"bootstrap.servers": broker.bootstrap, "enable.auto.commit": False}
    with closing(Consumer({**settings, "group.id": "heir"})) as consumer:
        consumer.subscribe(["copied.b"])
        assert wait_for("a record", lambda: consumer.consume(1, 0.2))[0].offset() == 4
        # Only the destination has to be inactive.
        copy = "groups --reset-offsets --execute"
        assert kavka(broker, copy, "--group", "heir", "--from-group", "original").returncode == 1
        assert kavka(broker, copy, "--group", "heir2", "--from-group", "heir").returncode == 0
    assert offsets(browser, "heir2") == original


def test_a_copy_changes_only_partitions_that_the_source_has(broker, browser, original) -> None:
    commit(broker, "partly", ("copied.a", 0, 0), ("copied.a", 1, 1), ("copied.b", 0, 1))
    path, to = f"{API}/groups/partly/offsets:reset", {"how": "group", "group": "original"}
    for body, status, reason in (
        ({"to": {"how": "group"}}, 400, "used together"),
        ({"to": {"how": "time", "value": NOON * 1000}}, 400, f"write {NOON}"),
        ({"to": {"how": "latest", "group": "original"}}, 400, "used together"),
        ({"to": to | {"group": "misspelt"}}, 404, "no offsets to copy"),
        ({"to": to, "topics": {"copied.a": None, "copied.unread": None}}, 400, "copied.unread"),
    ):
        rejected = browser.send("POST", path, body)
        assert rejected.status == status and reason in rejected.json["error"]["message"], body
    assert browser.send("POST", path, {"to": to, "topics": {"copied.a": None}}).json["done"]
    assert [offset for _, _, offset in offsets(browser, "partly")] == [3, 1, 1]


def test_query_parameters_take_the_times_of_commands(broker, browser) -> None:
    fill_at(broker, "dated", [-1, 0, 1])
    records = f"{API}/topics/dated/records"
    found = browser.get(f"{records}?from=1h30m&to=2030-01-01T12:00").json
    assert [each["offset"] for each in found["records"]] == [0, 1]
    doubtful = ("2030-01-01T12-15", "2030-01-01+12:00", "2030-01-01%2B12:00", "2030011512345.678")
    no_such_zones = ("2030-01-01T12:00-14", "2030-01-01T12:00-00:99")
    for text in (*doubtful, *no_such_zones, "2030-01-01%2012:00:00.123"):
        assert browser.get(f"{API}/tasks?begin_time={text}").status == 400, text
        assert browser.request("POST", f"{records}:purge?before_time={text}").status == 400, text
    for text, status in (("2030-01-01-12-15", 400), ("1969-12-31", 400), ("2030-01-01T12UTC", 200)):
        assert browser.request("POST", f"{records}:purge?before_time={text}").status == status
    assert starts(broker, "dated") == [1]
    for query in ("audit?from=1h&to=now", "tasks?begin_time=2020-01-01&end_time=now"):
        assert browser.get(f"{API}/{query}").status == 200


def test_a_search_counts_only_the_messages_up_to_its_next_page(broker, browser) -> None:
    fill_at(broker, "counted", [*range(200)])
    page = browser.get("/topics/counted/messages?contains=v")
    assert "Searched 50 messages" in page.text
