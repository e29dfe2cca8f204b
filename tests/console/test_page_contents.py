"""The values on the topic, group, broker and token pages."""

import re
from pathlib import Path

import pytest

from kavka.management.web.traffic import mean_of_last
from tests.console.brokers import commit, fill, log_in
from tests.support.broker_process import running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.console_api import API
from tests.support.console_pages import cells, submit, table


def test_the_creation_dialog_offers_a_free_name_and_the_limits(browser: Browser) -> None:
    def offered() -> str:
        return re.findall(r'name="name" value="(topic-\d+)"', browser.get("/topics").text)[0]

    name = offered()
    shown = submit(browser, "/topics:create", name=name, synchronous_flush="true").text
    assert "Created." in shown and "A topic can have 1 to 10,000 partitions." in shown
    assert re.search(r"Synchronous flush</dt>\s*<dd>yes", shown)
    assert offered() != name


@pytest.mark.parametrize(
    ("profile", "partitions", "days"), [("default", 12, 30), ("managed", 3, 3)]
)
def test_the_untouched_creation_dialog_has_the_clusters_values(
    tmp_path: Path, profile: str, partitions: int, days: int
) -> None:
    settings = {"profile": profile, "num.partitions": "12", "log.retention.hours": "720"}
    settings |= {"management.listener": "127.0.0.1:0"}
    with running_broker(tmp_path / "data", settings) as broker:
        browser = Browser(broker.console)
        page = browser.get("/topics:create").text
        assert "default: 30 d" in page and "default: 12" in page
        fields = dict(re.findall(r'name="(partitions|retention_hours)" value="(\d*)"', page))
        submit(browser, "/topics:create", name="t", **fields)
        [topic] = browser.get(f"{API}/topics").json["items"]
        assert (topic["partitions"], topic["retention_ms"]) == (partitions, days * 86_400_000)
        kavka(broker, "configs --alter --broker-defaults", "--add-config", "log.retention.ms=-1")
        assert "default: unlimited" in browser.get("/topics:create").text


@pytest.mark.parametrize("field", ["partitions", "replicas", "retention_hours"])
def test_an_enormous_number_is_a_form_error(browser: Browser, field: str) -> None:
    shown = submit(browser, "/topics:create", name="enormous", **{field: "9" * 5000})
    assert (shown.status, "is not an integer between 1 and" in shown.text) == (400, True)


def test_the_topic_and_group_pages_agree_with_the_command_line(broker, browser) -> None:
    fill(broker, "compared", 7, 5)
    commit(broker, "comparing", ("compared", 0, 2), ("compared", 1, 5))
    lines = kavka(broker, "groups", "--describe", "--group", "comparing").stdout.splitlines()
    printed = [line.split()[2:6] for line in lines if line.startswith("comparing")]
    subtotal, *rows = table(browser.get("/consumers/comparing").text, "partition-rows")
    assert [[row[0], *row[2:]] for row in rows] == sorted(printed)
    assert sorted(printed) == [["0", "2", "7", "5"], ["1", "5", "5", "0"]]
    assert (subtotal[0], subtotal[-1]) == ("compared", "5")

    wait_for("the group", lambda: table(browser.get("/topics/compared").text, "readers"))
    page = browser.get("/topics/compared").text
    assert [row[:2] for row in table(page, "hosts")] == [["1", "0–1"]]
    assert [row[:7] for row in table(page, "partition-rows")] == [
        ["0", "1", "1", "1", "0", "7", "7"],
        ["1", "1", "1", "1", "0", "5", "5"],
    ]
    assert [row[0] for row in table(page, "readers")] == ["comparing"]
    assert "12 produced in total" in page and "Replication factor 1" in page


def test_an_id_does_not_read_as_a_count(broker, browser) -> None:
    fill(broker, "single", 1)
    for path in ("/topics/single", "/brokers/1?filter=single"):
        assert '<span data-noun="partition">0</span>' in browser.get(path).text
    page = browser.get("/topics/single?lang=zh").text
    assert '"分区">0<' in page and page.count('data-noun="Broker">1<') == 3  # leader, replicas, ISR


def test_an_english_page_needs_no_chinese_font(browser: Browser) -> None:
    page = browser.get("/").text
    assert "Chinese</a>" in page and not re.search("[\u2e80-\uffff]", page)


def test_the_broker_page_shows_scrubbing(tmp_path: Path) -> None:
    settings = {"management.listener": "127.0.0.1:0", "log.scrub.interval.ms": "-1"}
    with running_broker(tmp_path / "data", settings) as broker:
        browser = Browser(broker.console)

        def shows(pattern: str) -> bool:
            browser.request("POST", f"{API}/alarms:evaluate")  # takes a new sample
            return any(re.match(pattern, each) for each in cells(browser.get("/brokers/1")))

        assert shows(r"off\s+No pass completed yet")
        assert " off " in kavka(broker, "scrub --start --wait").stdout
        assert shows(r"off\s+Last pass ended 2")
        slow = "log.scrub.interval.ms=999999999,log.scrub.bytes.per.second=65536"
        kavka(broker, "configs --alter --broker-defaults", "--add-config", slow)
        wait_for("the setting", lambda: shows("Last pass ended 2"))
        fill(broker, "large", *[50_000] * 4)
        kavka(broker, "scrub --start").check_returncode()
        assert shows(r"running\s+Last pass ended 2")


def test_an_empty_group_with_lag_is_found_and_deleted_from_the_list(broker, browser) -> None:
    fill(broker, "backlog", 3)
    commit(broker, "backlog-left", ("backlog", 0, 1))
    commit(broker, "backlog-done", ("backlog", 0, 3))

    def listed() -> list[str]:
        page = browser.get("/consumers?filter=backlog&states=Empty&lagging=true").text
        return re.findall(r'<form method="post" action="/consumers/([^"]+)"', page)

    assert wait_for("the lag", listed) == ["backlog-left"]
    submit(browser, "/consumers", "/consumers/backlog-left", do="delete", sure="yes")
    assert listed() == []
    assert browser.get(f"{API}/groups?filter=backlog").json["total"] == 1


def test_the_overview_counts_the_topics(browser: Browser) -> None:
    count = browser.get(f"{API}/topics").json["total"]
    text = " ".join(re.sub(r"<[^>]*>", " ", browser.get("/").text).split())
    assert f"Topics {count} Partitions" in text and " 1 / 1 " in text  # brokers


@pytest.mark.parametrize(
    ("values", "mean"),
    [([9, 1, 2, 3], 2), ([1, 2, 3, None], 2), ([1, None, 3], None), ([2, 3], None), ([], None)],
)
def test_a_mean_needs_every_minute(values, mean) -> None:
    assert mean_of_last(values, 3) == mean


def test_a_token_is_created_and_revoked(closed_broker) -> None:
    browser, script = log_in(closed_broker, "alice"), Browser(closed_broker.console)
    shown = submit(browser, "/access/tokens", label="by page", days="1").text
    header = re.findall(r"Bearer kavka_[\w-]+", shown)[0]
    assert script.get(f"{API}/me", authorization=header).json["name"] == "alice"
    assert header not in browser.get("/access/tokens").text
    tokens = browser.get(f"{API}/tokens").json["tokens"]
    [token] = [each["id"] for each in tokens if each["label"] == "by page"]
    submit(browser, "/access/tokens", do="revoke", token=token, sure="yes")
    assert script.get(f"{API}/me", authorization=header).status == 401


def test_a_record_is_found_by_offset_with_all_its_fields(broker, browser) -> None:
    fill(broker, "by-offset", 3)
    path = f"{API}/topics/by-offset/records/0"
    record = browser.get(f"{path}/1").json
    assert (record["topic"], record["partition"], record["offset"]) == ("by-offset", 0, 1)
    assert {"key", "value", "headers", "size", "timestamp", "timestamp_type"} <= record.keys()
    assert "0 to 2" in browser.get(f"{path}/9").json["error"]["message"]
