"""Disk usage, deletions by the capacity policy, and the size calculator."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer

from kavka.client.admin.capacity import BrokerCapacity
from kavka.client.admin.sizing import StorageRequirement, size_of, space_of
from kavka.management.api.capacity import seconds_until_full
from tests.console.brokers import fill
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.browser import Browser
from tests.support.console_pages import submit

API = "/api/v1"
BUDGET = 1_000_000


@pytest.mark.parametrize(
    ("need", "disk", "flavour"),
    [
        (StorageRequirement(gb=100), 437, "100"),
        (StorageRequirement(mb_per_second=10), 9582, "100"),  # the example of docs/sizing.md
        (StorageRequirement(mb_per_second=100), 94_881, None),
        (StorageRequirement(mb_per_second=100, days=2), 63_289, "300"),
        (StorageRequirement(gb=1, replicas=1, brokers=1), 36, "100"),
        (StorageRequirement(gb=90_000), 299_274, None),
    ],
)
def test_the_calculator_estimates_disk_size_and_flavour(
    need: StorageRequirement, disk: int, flavour: str | None
) -> None:
    found = size_of(need)
    assert (found.disk, found.flavour) == (disk, flavour)
    assert space_of(disk, need.brokers).usable * 0.95 >= found.replicas  # below the threshold


@pytest.mark.parametrize(
    ("rate", "machines", "count"),
    [
        (None, 3, None),
        (10, 3, 1),
        (70, 3, 2),
        (210, 3, 4),
        (420, 4, 6),
        (840, 8, 6),
        (9000, 3, None),
    ],
)
def test_the_calculator_gives_the_brokers_per_machine_of_the_manual(rate, machines, count):
    need = StorageRequirement(gb=None if rate else 1, mb_per_second=rate, brokers=machines)
    assert size_of(need).brokers_per_machine == count


def set_policy(browser: Browser, policy: str, threshold: int) -> None:
    """Submit the page's form, and wait for the background tasks that apply its two settings."""

    def is_applied() -> bool:
        [found] = browser.get(f"{API}/capacity").json["brokers"]
        return (found["policy"], found["threshold_percent"]) == (policy, threshold)

    submit(browser, "/capacity", policy=policy, threshold=threshold)
    wait_for("the policy and its threshold", is_applied)


def test_deletions_for_a_full_budget_are_reported(broker: BrokerProcess, browser: Browser) -> None:
    settings = f"{API}/brokers/1/configs"
    topic = "full-budget"
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for _ in range(30):
        producer.produce(topic, bytes(50_000), partition=0)
    assert producer.flush(30) == 0
    try:
        set_policy(browser, "time_base", 90)
        small = {"capacity.budget.bytes": str(BUDGET)}
        assert browser.send("PATCH", settings, {"configs": small}).status == 204

        def deletions() -> list[dict]:
            found = browser.get(f"{API}/capacity").json["deletions"]
            # other topics lose records too
            return [each for each in found if each["topic"] == topic]

        deletion = wait_for("a deletion", deletions)[0]
        assert (deletion["partition"], deletion["broker"]) == (0, 1)
        assert deletion["first_offset"] == 0 <= deletion["last_offset"]
        [found] = browser.get(f"{API}/capacity").json["brokers"]
        [volume] = [each for each in found["volumes"] if each["name"] == "capacity.budget.bytes"]
        assert (volume["total"], volume["reserve"]) == (BUDGET, BUDGET // 10)
        assert topic in browser.get("/capacity").text
    finally:
        defaults = {"capacity.budget.bytes": None}
        assert browser.send("PATCH", settings, {"configs": defaults}).status == 204
        set_policy(browser, "produce_reject", 95)


def test_all_pages_agree_that_a_broker_is_full(broker: BrokerProcess, browser: Browser) -> None:
    def shows_full(expected: bool) -> bool:
        submit(browser, "/topics", topic="brimming", do="delete")  # takes a new sample
        return {
            "broker full" in browser.get("/topics?filter=brimming").text,
            "1 blocked" in browser.get("/topics/brimming").text,
            "full now" in browser.get("/").text,
            "full now" in browser.get("/brokers/1").text,
            ">now</span>" in browser.get("/capacity").text,
        } == {expected}

    fill(broker, "brimming", 500)
    settings = f"{API}/brokers/1/configs"
    browser.send("PATCH", settings, {"configs": {"capacity.budget.bytes": "1000"}})
    try:
        wait_for("a full broker", lambda: shows_full(True))
        assert browser.get(f"{API}/capacity").json["full_ms"]["1"] <= time.time() * 1000
    finally:
        browser.send("PATCH", settings, {"configs": {"capacity.budget.bytes": None}})
        wait_for("free space", lambda: shows_full(False))


def test_the_forecast_ends_at_the_threshold() -> None:
    async def points(metric: str, key: tuple, start: int, end: int) -> tuple[int, list]:
        """Return a usage that has grown by 1 % an hour, to 80 %."""
        return 3600, [(end - hours * 3600, 80.0 - hours) for hours in range(23, -1, -1)]

    async def sample() -> SimpleNamespace:
        return SimpleNamespace(reading=SimpleNamespace(brokers={}))

    call = SimpleNamespace(
        app=SimpleNamespace(metrics=SimpleNamespace(points=points)), sample=sample
    )
    brokers = [BrokerCapacity(1, threshold_percent=95), BrokerCapacity(2, threshold_percent=82)]
    found = asyncio.run(seconds_until_full(call, brokers))
    assert found == pytest.approx({1: 15 * 3600, 2: 2 * 3600})


def test_the_calculator_takes_its_inputs_from_the_query_string(browser: Browser) -> None:
    assert "437 GB" in browser.get("/capacity?gb=100&replicas=3&brokers=3").text
    assert "Message data (GB): Enter a number" in browser.get("/capacity?gb=-1").text
    response = browser.get(f"{API}/sizing")
    assert (response.status, response.json["error"]["field"]) == (400, "gb")
