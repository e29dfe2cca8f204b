"""The pages say whose load they show, and show one value for one thing."""

import re
import time

import psutil
import pytest

from kavka.management.web.charts import format_value
from kavka.protocol.records.batch import Record, build_batch
from tests.console.brokers import commit, fill
from tests.support.broker_process import wait_for
from tests.support.cli import kavka
from tests.support.console_api import API
from tests.support.console_pages import cells
from tests.support.record_samples import finished_transaction
from tests.support.wire import WireClient


def sample(browser) -> None:
    assert browser.request("POST", f"{API}/alarms:evaluate").status < 300


def tile(browser, path: str, label: str) -> str:
    page = browser.get(path).text
    return re.search(rf'(?s)class="label">\s*{label}\s*<.*?<b>(.*?)</b>', page)[1].strip()


def wait_until_behind(browser, group: str, age: str) -> None:
    """Wait for a group's time lag, which a page on a busy machine may give up measuring."""
    wait_for(age, lambda: tile(browser, f"/consumers/{group}", "Time behind").startswith(age))


def write_aged(broker, topic: str, *partitions: list[int]) -> None:
    """Create a topic with one batch per partition, of records that are this many hours old."""
    now = int(time.time() * 1000)
    with WireClient(broker.port) as client:
        client.create_topics(topic, partitions=len(partitions))
        for index, ages in enumerate(partitions):
            records = [Record(at, now - age * 3_600_000, None, b"v") for at, age in enumerate(ages)]
            client.produce(topic, build_batch(records, base_offset=0), partition=index)


def test_the_overview_names_the_host_as_the_header_does(browser) -> None:
    page = browser.get("/").text
    host = re.search(r'class="cluster-label" title=".*?@(.*?)"', page)[1]
    assert f"<h1>Cluster on {host}</h1>" in page


def test_the_overview_and_a_broker_count_topics_alike(broker, browser) -> None:
    write_aged(broker, "listed", [1])
    commit(broker, "listed", ("listed", 0, 1))
    count = tile(browser, "/", "Topics")
    heading = re.search(r"(?s)<h2>\s*Topics(.*?)</h2>", browser.get("/brokers/1").text)[1]
    assert re.search(r"\d+", heading)[0] == count
    assert re.search(r"and \d internal", heading)


def test_a_group_is_as_far_behind_as_its_oldest_waiting_record(broker, browser) -> None:
    write_aged(broker, "aged", [9, 5, 3], [2, 1, 1, 1])
    commit(broker, "aged", ("aged", 0, 1), ("aged", 1, 0))
    wait_until_behind(browser, "aged", "5 h")
    kavka(
        broker, "records delete aged --partition 0 --before-offset 2 --execute"
    ).check_returncode()
    wait_until_behind(browser, "aged", "3 h")
    commit(broker, "aged", ("aged", 0, 3), ("aged", 1, 4))
    wait_until_behind(browser, "aged", "0 s")


def test_an_expensive_time_lag_is_reused_until_the_group_is_reset(broker, browser) -> None:
    partitions = range(4)
    with WireClient(broker.port) as client:
        client.create_topics("bulky", partitions=len(partitions))
        for hours in (9, 5, 3):
            record = Record(0, int(time.time() * 1000) - hours * 3_600_000, None, bytes(1_000_000))
            for index in partitions:
                client.produce("bulky", build_batch([record], base_offset=0), partition=index)
    commit(broker, "bulky", *(("bulky", index, 1) for index in partitions))
    wait_for("the age", lambda: "5 h" in tile(browser, "/consumers/bulky", "Time behind"))
    commit(broker, "bulky", *(("bulky", index, 2) for index in partitions))
    assert "5 h" in tile(browser, "/consumers/bulky", "Time behind")
    commit(broker, "bulky", *(("bulky", index, 0) for index in partitions))
    assert "5 h" not in tile(browser, "/consumers/bulky", "Time behind")


def test_watching_a_stopped_group_adds_no_traffic(broker, browser) -> None:
    def bytes_out_after_a_view() -> str:
        wait_until_behind(browser, "stopped", "≥ 1 h")
        sample(browser)
        return re.search(r'bytesout_total\{topic="stopped"\} (.*)', browser.get("/metrics").text)[1]

    write_aged(broker, "stopped", [1], [2])
    commit(broker, "stopped", ("stopped", 0, 0))  # the other partition has no offset
    assert bytes_out_after_a_view() == bytes_out_after_a_view()


def test_markers_and_records_without_timestamps_have_no_age(broker, browser) -> None:
    fill(broker, "marked", 1)
    commit(broker, "marked", ("marked", 0, 0))
    assert tile(browser, "/consumers/marked", "Time behind") == "–"
    finished_transaction(broker, "marked", b"v", commit=True)
    commit(broker, "marked", ("marked", 0, 2))
    assert tile(browser, "/consumers/marked", "Total lag") == "1"
    wait_until_behind(browser, "marked", "0 s")


def test_a_chart_shows_no_second_lag(broker, browser) -> None:
    def page() -> str:
        return browser.get("/consumers/charted").text

    fill(broker, "charted", 514)
    commit(broker, "charted", ("charted", 0, 0))
    wait_for("the chart", lambda: 'class="plot"' in page())
    commit(broker, "charted", ("charted", 0, 9))
    assert re.findall(r"<b>\s*(505|514)\s*</b>", page()) == ["505"]


def test_the_overview_accounts_for_internal_partitions_and_folds_its_tiles(broker, browser) -> None:
    fill(broker, "counted", 1)
    commit(broker, "counted", ("counted", 0, 0))
    overview = browser.get("/")
    internal = int(re.search(r"plus (\d+) internal", overview.text)[1])
    leaders = int(tile(browser, "/", "Partitions")) + internal
    assert f"{leaders} ({internal} internal)" in [" ".join(c.split()) for c in cells(overview)]
    assert '<details class="all-well">' in overview.text
    assert f"另有 {internal} 个内部分区" in browser.get("/?lang=zh").text


def test_a_broker_shows_its_own_cpu_and_memory(broker, browser) -> None:
    wait_for("a rate", lambda: tile(browser, "/brokers/1", "Broker CPU").endswith("%"))
    resident = psutil.Process(broker.pid).memory_info().rss / 2**20
    shown = tile(browser, "/brokers/1", "Broker memory").removesuffix(" MiB")
    assert float(shown) == pytest.approx(resident, rel=0.3)
    assert browser.get(f"{API}/figures/broker_event_loop_usage?broker=1").json["unit"] == "%"
    titles = re.findall(
        r"<figcaption>\s*<span[^>]*>([^<]*)", browser.get("/monitoring?of=broker").text
    )
    assert {"Broker CPU", "Broker memory", "Host CPU", "Host memory"} <= set(titles)


def test_a_short_latency_is_not_rounded_to_zero() -> None:
    assert format_value(0.0412, "ms") == "0.041 ms"


def test_partition_and_start_are_not_folded_away(broker, browser) -> None:
    fill(broker, "browsed", 2)
    page = browser.get("/topics/browsed/messages?partition=0&offset=1").text
    shown, _ = page.split('<details class="more-fields">')
    assert {"partition", "offset", "from", "order"} <= set(re.findall(r'name="(\w+)"', shown))
