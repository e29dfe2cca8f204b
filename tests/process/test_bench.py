"""The benchmarks' load generators, warm-up rule and chart."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

import pytest

from bench import chart
from bench.audience import Shape, listening
from bench.brokers import Kavka, running
from bench.clients import Load, java_clients
from bench.clusters import Cluster
from bench.results import ResultsFile
from bench.scenarios import state_growth
from bench.scenarios.workloads import CPU, ROWS, THROUGHPUT
from bench.table import ResultTable
from bench.warmup import WarmUp
from bench.wire import NEWEST_FETCH_VERSION, Client, batch_of, fetch_frame, produce_frame
from bench.workload import Target, Workload, driving
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k66_list_transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
)
from tests.drills import network
from tests.support.zookeeper import needs_zookeeper

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running(Kavka) as broker:
        yield Cluster([broker])


def test_frames_with_topic_ids_are_served_and_their_errors_noticed(cluster: Cluster) -> None:
    batch = batch_of(1100)
    with Client(cluster.bootstrap) as client:
        client.create_topic("by-id")
        topic = client.id_or_name("by-id")
        assert isinstance(topic, bytes)
        assert client.pump([produce_frame(topic, 0, batch)], 1, topic) == 1
        client.socket.sendall(fetch_frame(topic, [(0, 0)]))
        (fetched,) = client.receive(FetchResponse, NEWEST_FETCH_VERSION).responses
        assert (fetched.topic_id, len(fetched.partitions[0].records)) == (topic, len(batch))
        with pytest.raises(ValueError, match="has an error"):
            client.pump([produce_frame(topic, 1, batch)], 1, topic)


@pytest.mark.parametrize(
    "workload",
    [
        Workload("librdkafka", "librdkafka", Load(3, 200, 1000)),
        Workload("wire", "wire", Load(4, 200, keyed=False, consumed=False)),
    ],
    ids=lambda workload: workload.label,
)
def test_a_turn_counts_the_records_that_were_stored(cluster: Cluster, workload: Workload) -> None:
    partitions = workload.load.partitions
    with driving(workload, Target(cluster)) as driver:
        records = 0
        while not records:
            records += driver.turn(0.05).outcome.records
        cluster.await_records(driver.topic, partitions, partitions + records)


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("row", ["transactions", "streams"])
def test_a_transactional_load_reaches_its_consumer(cluster: Cluster, row: str) -> None:
    with java_clients() as jvm, driving(ROWS[row], Target(cluster, jvm)) as driver:
        assert driver.turn(1).outcome.records > 0
    with Client(cluster.bootstrap) as client:
        listed = client.call(ListTransactionsRequest(), ListTransactionsResponse, 0)
    assert any(each.transactional_id.startswith(driver.topic) for each in listed.transaction_states)


@pytest.mark.long
@pytest.mark.parametrize("client", ["librdkafka", "aiokafka"])
def test_every_consumer_reports_each_record_of_its_topic(cluster: Cluster, client: str) -> None:
    with listening(cluster, Shape(client, topics=2, partitions=3, consumers=2)) as audience:
        assert len(audience.turn(50, 0.1).latencies) == 10


@pytest.mark.parametrize(
    ("costs", "compiling", "is_level"),
    [
        ([50, 20, 21, 19, 20, 30, 20], 0.01, True),
        ([20, 20, 20, 20, 20], 0.01, False),
        ([25, 24, 23, 22, 21, 20], 0.01, False),
        ([20, 20, 20, 20, 20, 20], 0.3, False),
    ],
    ids=["level despite an outlier", "too few steps", "still falling", "still compiling"],
)
def test_warm_up_rule(costs: list[float], compiling: float, is_level: bool) -> None:
    assert WarmUp(10.0, costs, compiling).is_level == is_level


@pytest.mark.parametrize(
    ("ratios", "cell"),
    [([1.1] * 20, "1.10 [1.10–1.10]"), ([0.5, 2] * 10, "1.00 [0.76–1.32]"), ([1.1] * 3, "1.10")],
    ids=["a gain", "noise", "too few rounds"],
)
def test_a_ratio_has_an_interval_that_ignores_the_machines_speed(ratios, cell) -> None:
    table = ResultTable()
    for speed, ratio in enumerate(ratios, 1):
        table.add("records/s", "kavka", speed * ratio)
        table.add("records/s", "kafka", speed)
    assert table.table().split("|")[-2].strip() == cell


def test_chart_shows_the_saved_medians_and_marks_where_kafka_wins(tmp_path: Path) -> None:
    table = ResultTable()
    for label, ours, theirs in (
        (f"{ROWS['java-12'].label}: {CPU}", (99, 104.6, 140), 139.4),  # 105 / 139 is 0.76
        (f"{ROWS['wide-requests'].label}: {THROUGHPUT}", (100_000,), 200_000),
    ):
        for value in ours:
            table.add(label, "kavka", value)
        table.add(label, "kafka", theirs)
    results = ResultsFile(tmp_path / "results.md")
    results.replace("workloads", "Workloads.", table.table(), "a machine")

    svg = ElementTree.fromstring(chart.draw(chart.panels(results.medians("workloads"))))

    kinds = [(element.get("class"), element.text) for element in svg]
    assert [text for kind, text in kinds if kind == "ratio"] == ["0.75×", "0.50×"]
    assert [kind for kind, _ in kinds if kind in ("ahead", "behind")] == ["ahead", "behind"]


@pytest.mark.long
@pytest.mark.parametrize("row", state_growth.ROWS)
def test_each_kind_of_state_is_built_and_measured(row: str, tmp_path: Path) -> None:
    results = tmp_path / "results.md"
    options = ["--rows", row, "--scale", "0.01", "--peers", "", "--results", str(results)]
    command = [sys.executable, "-m", "bench", "state-growth", *options]
    subprocess.run(command, cwd=chart.HERE.parent, check=True)

    assert f"| {state_growth.ROWS[row].label}, 10×" in results.read_text()


@pytest.mark.long
@pytest.mark.java
@needs_zookeeper
def test_an_acknowledgement_crosses_both_links_of_the_zones(tmp_path: Path) -> None:
    if not network.is_available(with_zones=True):
        pytest.skip("only root can create network namespaces and TAP devices")
    results = tmp_path / "results.md"
    options = ["--rounds", "1", "--scale", "0.1", "--warm-up", "0", "--peers", ""]
    command = [sys.executable, "-m", "bench", "zones", *options, "--results", str(results)]
    subprocess.run(command, cwd=chart.HERE.parent, check=True)

    medians = ResultsFile(results).medians("zones")
    assert medians["one record at a time: acknowledgement p50, ms"]["kavka"] >= 42
    assert medians["a new replica's catch-up: MB/s"]["kavka"] > 0


def test_published_chart_matches_the_published_table() -> None:
    medians = ResultsFile(chart.HERE / "RESULTS.md").medians("workloads")
    published = (chart.HERE / "workloads.svg").read_text()
    assert published == chart.draw(chart.panels(medians)), "run python -m bench.chart"


def test_a_new_run_replaces_a_table_and_keeps_its_introduction(tmp_path: Path) -> None:
    path = tmp_path / "results.md"
    path.write_text("## startup\n\nWritten by hand.\n\n## copy\n\nAnother section.\n")
    for value in (100, 200):
        table = ResultTable()
        table.add("ready, ms", "kavka", value)
        ResultsFile(path).replace("startup", "Startup.", table.table(), f"machine {value}")

    assert ResultsFile(path).medians("startup") == {"ready, ms": {"kavka": 200}}
    text = path.read_text()
    assert text.startswith("## startup\n\nWritten by hand.\n\n| measurement")
    assert text.endswith("machine 200\n\n## copy\n\nAnother section.\n")
    assert "100" not in text
