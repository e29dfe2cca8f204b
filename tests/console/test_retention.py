"""The default retention of a cluster, and the preview of the records that it deletes."""

import time

import pytest
from confluent_kafka import Producer

from tests.console.brokers import log_in
from tests.support import secured
from tests.support.console_forms import open_form

API = "/api/v1/topics:retention"
PAGE = "/topics:retention"
HOUR = 3_600_000


def create(broker, browser, name: str, ages_in_hours: list[int], **configs: str) -> None:
    configs = {key.replace("_", "."): value for key, value in configs.items()}
    topic = {"name": name, "partitions": 1, "configs": configs}
    assert browser.send("POST", "/api/v1/topics", {"topics": [topic]}).json["results"][0]["done"]
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for age in ages_in_hours:
        producer.produce(name, b"v", b"k", timestamp=int(time.time() * 1000) - age * HOUR)
    assert producer.flush(30) == 0


@pytest.fixture(autouse=True)
def three_days(browser):
    browser.send("PUT", API, {"retention_ms": 72 * HOUR, "allow_loss": True})


def test_a_lower_retention_names_the_topics_that_lose_records(broker, browser) -> None:
    create(broker, browser, "old", [30, 25, 1])
    create(broker, browser, "young", [1])
    create(broker, browser, "empty", [])
    create(broker, browser, "own", [30], retention_ms=str(72 * HOUR))
    create(broker, browser, "compacted", [30], cleanup_policy="compact")
    day = {"retention_ms": 24 * HOUR}
    losses = browser.send("PUT", f"{API}?dry_run=true", day).json["losses"]
    assert losses == [{"topic": "old", "records": 2}]
    error = browser.send("PUT", API, day).json["error"]
    assert (error["code"], "1 (old)" in error["message"]) == ("LOSS_NOT_ALLOWED", True)
    assert browser.get(API).json["retention_ms"] == 72 * HOUR
    assert browser.send("PUT", API, {"retention_ms": 48 * HOUR}).status == 200  # loses nothing
    assert browser.send("PUT", API, {**day, "allow_loss": True}).status == 200
    assert browser.send("PUT", API, {"retention_ms": 26 * HOUR}).json["losses"] == []  # longer
    rows = browser.get("/api/v1/topics?filter=o").json["items"]
    shown = {each["name"]: each["retention_ms"] // HOUR for each in rows}
    assert (shown["old"], shown["own"]) == (26, 72)
    browser.request("DELETE", "/api/v1/topics/old")


@pytest.mark.parametrize("value", ["0", "-2", "soon", "", "9" * 19])
def test_the_form_rejects_an_invalid_time(browser, value: str) -> None:
    assert "Value: " in open_form(browser, PAGE).submit(value=value).partition("data-error")[2]
    assert browser.get(API).json["retention_ms"] == 72 * HOUR


def test_a_stale_form_undoes_no_newer_change(browser) -> None:
    form = open_form(browser, PAGE)
    browser.send("PUT", API, {"retention_ms": -1})
    assert "no changes to save" in form.submit()
    assert "changed after the page was loaded" in form.submit(value="5")
    assert "Changes saved" in open_form(browser, PAGE).submit(value="5")
    assert browser.get(API).json["retention_ms"] == 5 * 24 * HOUR


def test_topics_that_the_user_may_not_see_count_as_losses(closed_broker) -> None:
    admin, alice = log_in(closed_broker, secured.ADMIN), log_in(closed_broker, "alice")
    create(closed_broker, admin, "secret", [30])
    acl = {"resource": "CLUSTER", "name": "kafka-cluster", "principal": "User:alice"}
    for operation, status in (("DESCRIBE_CONFIGS", 403), ("ALTER_CONFIGS", 409)):
        admin.send("POST", "/api/v1/acls", {"acls": [{**acl, "operation": operation}]})
        response = alice.send("PUT", API, {"retention_ms": HOUR})
        assert (response.status, "secret" in response.text) == (status, False)
