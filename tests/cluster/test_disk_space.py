"""Reassignments between brokers whose ``capacity.budget.bytes`` is 70 % full."""

import json
import subprocess
import sys

import pytest
from confluent_kafka import Producer

from kavka.cli.script_mode import as_script
from kavka.client.admin import disk_space
from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.console_pages import submit
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

SETTINGS = {
    **LASTING_SESSIONS,
    "capacity.policy": "time_base",
    "capacity.budget.bytes": "20000000",
    "log.segment.bytes": "1048576",
}
PLACED = [[1], [2]] * 4
SWAPPED = [[2], [1]] * 4
SWAP = [{"topic": "t", "partition": n, "replicas": each} for n, each in enumerate(SWAPPED)]
REPLICATE = "cluster replicate --all --replication-factor 2"
DELETION = "Records deleted by capacity.policy"
API = "/api/v1/reassignments"


@pytest.fixture
def cluster(zookeeper, tmp_path):
    cluster = Cluster(zookeeper, tmp_path, 0, SETTINGS)
    cluster.add(1, ANYWHERE)
    cluster.add(2)
    try:
        cluster.start().create("t", replica_assignment=PLACED)
        write(cluster, 280)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def swap(tmp_path):
    """Return the command with which the brokers exchange all their partitions."""
    path = tmp_path / "plan.json"
    path.write_text(json.dumps({"version": 1, "partitions": SWAP}))
    return f"reassign --execute --reassignment-json-file {path}"


def write(cluster, count):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "batch.num.messages": 1})
    for number in range(count):
        producer.produce("t", bytes(100_000), partition=number % len(PLACED))
    assert producer.flush(60) == 0


def replicas(cluster):
    partitions = cluster.metadata(cluster.controller()).topics["t"].partitions
    return [partitions[index].replicas for index in sorted(partitions)]


def test_commands_refuse_what_does_not_fit_and_move_the_rest_in_waves(cluster, swap):
    broker = cluster[1]
    refused = kavka(broker, REPLICATE)
    assert refused.returncode == 1
    assert "(broker 2) would go from 13.4 MiB to 26.7 MiB" in refused.stderr
    assert "Add --wait" in kavka(broker, swap).stderr
    preview = kavka(broker, f"{swap} --wait --dry-run").stdout
    assert "70.1% 87.6% 70.1% 95.0% capacity.budget.bytes" in " ".join(preview.split())
    assert replicas(cluster) == PLACED
    moved = kavka(broker, f"{swap} --wait")
    assert moved.returncode == 0 and "Wave 4" in moved.stderr
    assert replicas(cluster) == SWAPPED and DELETION not in cluster.logs()
    assert kavka(broker, f"{REPLICATE} --force").returncode == 0
    wait_for("the deletion that was forced", lambda: DELETION in cluster.logs())


@pytest.mark.long
def test_the_console_refuses_cancels_and_moves_in_waves(cluster):
    browser = Browser(cluster[1].console)
    page = submit(browser, "/reassignments", do="plan", topics="t", replicas="2").text
    assert "need more disk space" in page and 'name="force"' in page and "26.7 MiB" in page
    assert "To fit on the disks" not in page
    doubled = [{**each, "replicas": [1, 2]} for each in SWAP]
    assert "POLICY_VIOLATION" in browser.send("POST", API, {"partitions": doubled}).text

    task = browser.send("POST", API, {"partitions": SWAP, "throttle": 1000}).json["task"]
    assert not browser.send("POST", f"{API}:progress", {"partitions": SWAP[-1:]}).json["done"]
    results = browser.send("POST", f"{API}:cancel", {}).json["results"]
    assert [each["done"] for each in results] == [True] * len(SWAP)
    wait_for("its end", lambda: browser.get(f"/api/v1/tasks/{task}").json["state"] == "failed")
    assert replicas(cluster) == PLACED

    started = browser.send("POST", API, {"partitions": SWAP}).json
    assert started["review"]["waves"] == 4
    path = f"/api/v1/tasks/{started['task']}"
    wait_for("the moves", lambda: browser.get(path).json["state"] != "executing")
    assert replicas(cluster) == SWAPPED and DELETION not in cluster.logs()


def test_the_console_lists_waiting_partitions_and_cancels_only_the_named_ones(cluster):
    browser = Browser(cluster[1].console)

    def listed():
        return {each["partition"]: each for each in browser.get(API).json["partitions"]}

    task = browser.send("POST", API, {"partitions": SWAP, "throttle": 1000}).json["task"]
    assert [each["adding"] for each in listed().values()] == SWAPPED
    assert [each["removing"] for each in listed().values()] == PLACED
    # The first wave has started, and the third and fourth wait.
    named = [{"topic": "t", "partition": index} for index in (0, 1, 4, 5, 6, 7)]
    results = browser.send("POST", f"{API}:cancel", {"partitions": named}).json["results"]
    assert all(each["done"] for each in results)
    wait_for("the second wave", lambda: replicas(cluster)[2:4] != PLACED[2:4])
    assert [*listed()] == [2, 3]
    faster = {"partitions": SWAP[2:4], "throttle": 10**9}
    assert browser.send("POST", API, faster).json["task"]
    wait_for("its end", lambda: browser.get(f"/api/v1/tasks/{task}").json["state"] == "failed")
    assert replicas(cluster) == PLACED[:2] + SWAPPED[2:4] + PLACED[4:]


@pytest.mark.long
def test_kafkas_script_is_not_refused(cluster, swap):
    with as_script():
        started = kavka(cluster[1], swap)
    assert (started.returncode, started.stderr) == (0, "")


@pytest.mark.long
def test_only_disks_that_time_base_has_trimmed_may_lose_more(cluster):
    write(cluster, 88)  # 92 %
    assert kavka(cluster[1], REPLICATE).returncode == 1
    write(cluster, 16)
    for member in cluster.running:
        wait_for("a deletion", lambda member=member: "Oldest records deleted" in member.log())
        member.stop()
    cluster.start().wait_for_topic("t", len(PLACED))
    done = kavka(cluster[1], REPLICATE)
    assert done.returncode == 0 and "time_base will delete about" in done.stderr, done.stderr


@pytest.mark.long
def test_a_later_wave_waits_for_brokers_that_stop_reporting(cluster, swap, monkeypatch):
    read = disk_space.capacity_reports
    failures = [{}] * 4

    async def unreliable(*arguments, **options):
        if failures and replicas(cluster) != PLACED:
            return failures.pop()
        return await read(*arguments, **options)

    monkeypatch.setattr(disk_space, "capacity_reports", unreliable)
    assert "Wave 4" in kavka(cluster[1], f"{swap} --wait").stderr
    assert not failures and replicas(cluster) == SWAPPED and DELETION not in cluster.logs()


@pytest.mark.long
def test_an_interrupted_command_finishes_when_it_is_run_again(cluster, swap):
    words = f"{swap} --wait --throttle 1000000 --bootstrap-server {cluster.bootstrap}".split()
    with subprocess.Popen(
        [sys.executable, "-m", "kavka", *words], stderr=subprocess.PIPE
    ) as command:
        assert any(b"Wave 2" in line for line in command.stderr)
        command.terminate()
        assert b"Run the command again" in command.stderr.read()
    assert replicas(cluster) not in (PLACED, SWAPPED)
    assert kavka(cluster[1], f"{swap} --wait").returncode == 0
    assert replicas(cluster) == SWAPPED and DELETION not in cluster.logs()
