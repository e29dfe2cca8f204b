"""The pages and API of transactions."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException

from kavka.client.admin.transactions import describe_transactions, terminate_transaction
from tests.console.brokers import log_in, write_hanging_transaction
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.admin import run_admin
from tests.support.broker_process import running_broker, wait_for
from tests.support.browser import Browser
from tests.support.console_pages import cells, submit
from tests.support.open_transactions import open_transaction
from tests.support.record_samples import transaction
from tests.support.wire import WireClient

API = "/api/v1/transactions"


@pytest.fixture
def with_hanging(tmp_path: Path) -> Iterator[Browser]:
    """A console whose broker has a hanging transaction."""
    write_hanging_transaction(tmp_path / "data")
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        yield Browser(broker.console)


def test_an_open_transaction_is_shown_and_does_not_count_as_hanging(broker, browser) -> None:
    with WireClient(broker.port) as client:
        client.create_topics("ledger")
    with transaction(broker, "ledger", b"entry", commit=True):
        (row,) = browser.get(f"{API}?filter=ledger&states=Ongoing").json["items"]
        name = row["transactional_id"]
        assert browser.get(f"{API}?filter=ledger&states=Empty").json["total"] == 0
        described = browser.get(f"{API}/{name}").json
        assert described["partitions"] == [{"topic": "ledger", "partition": 0, "start_offset": 0}]
        assert cells(browser.get("/transactions?filter=ledger"))[:2] == [name, "Ongoing"]
        assert cells(browser.get(f"/transactions/{name}")) == ["ledger", "0", "0"]
        assert browser.get(f"{API}:hanging?topic=ledger&minutes=0").json["transactions"] == []
        target = {"topic": "ledger", "partition": 0, "start_offset": 0}
        refused = browser.send("POST", f"{API}:abort", target)
        assert (refused.status, "not hanging" in refused.text) == (409, True)
    assert browser.get(f"{API}/nobody").status == 404


def test_a_hanging_transaction_is_found_and_aborted(with_hanging) -> None:
    browser = with_hanging
    page = "/transactions:hanging?topic=stuck"
    target = {"topic": "stuck", "partition": 0, "start_offset": 0}

    def hanging(minutes: int = 15) -> list[int]:
        found = browser.get(f"{API}:hanging?minutes={minutes}").json["transactions"]
        return [each["producer_id"] for each in found if each["topic"] == "stuck"]

    assert hanging(minutes=30) == []
    assert cells(browser.get(page))[:4] == ["stuck", "0", "0", "987654"]
    assert browser.send("POST", f"{API}:abort", {**target, "start_offset": 1}).status == 404
    assert browser.send("POST", f"{API}:abort?dry_run=true", target).status == 200
    assert 'name="sure"' in submit(browser, page, **target).text
    assert hanging() == [987_654]
    assert "Transaction aborted." in submit(browser, page, **target, sure="yes").text
    assert hanging() == []
    entries = browser.get("/api/v1/audit?contains=AbortTransaction").json["entries"]
    assert [each["result"] for each in entries if "stuck-0@0" in each["resource"]] == ["done"]


def opened(broker, name: str, **fields):
    """Create a topic, and open a transaction in it whose ID is the topic's name."""
    with WireClient(broker.port) as client:
        client.create_topics(name)
    return open_transaction(broker.bootstrap, name, name, **fields)


def terminate(browser: Browser, name: str, started_ms: int | None = None) -> int:
    started_ms = started_ms or browser.get(f"{API}/{name}").json["started_ms"]
    return browser.send("POST", f"{API}/{name}:terminate", {"started_ms": started_ms}).status


def test_an_open_transaction_is_aborted_and_its_producer_is_fenced(broker, browser) -> None:
    producer = opened(broker, "fenced")
    assert terminate(browser, "fenced") == 204
    (record,) = browser.get("/api/v1/topics/fenced/records").json["records"]
    assert record["transaction"] == "aborted"
    with pytest.raises(KafkaException) as raised:
        producer.commit_transaction(30)
    assert raised.value.args[0].fatal()


def test_a_later_transaction_of_the_same_producer_is_not_aborted(broker, browser) -> None:
    producer = opened(broker, "later")
    first = browser.get(f"{API}/later").json["started_ms"]
    producer.commit_transaction(30)
    assert terminate(browser, "later", first) == 409
    producer.begin_transaction()
    producer.produce("later", b"second", partition=0)
    assert producer.flush(30) == 0
    assert terminate(browser, "later", first) == 409
    producer.commit_transaction(30)


def test_a_producer_that_takes_over_after_the_check_is_not_fenced(tmp_path: Path) -> None:
    with running_broker(tmp_path / "data", {}) as broker:
        opened(broker, "raced")
        checked = run_admin(broker, lambda c: describe_transactions(c, ["raced"]))["raced"]
        successor = open_transaction(broker.bootstrap, "raced", "raced")
        assert not run_admin(broker, lambda c: terminate_transaction(c, checked))
        successor.commit_transaction(30)


def test_aborting_needs_write_on_the_transactional_id(closed_broker) -> None:
    opened(closed_broker, "guarded")
    admin, alice = log_in(closed_broker, secured.ADMIN), log_in(closed_broker, "alice")
    acl = {"resource": "TRANSACTIONAL_ID", "name": "guarded", "principal": "User:alice"}
    for operation, status in (("DESCRIBE", 403), ("WRITE", 204)):
        assert admin.get(f"{API}/guarded").json["state"] == "Ongoing"
        admin.send("POST", "/api/v1/acls", {"acls": [{**acl, "operation": operation}]})
        assert terminate(alice, "guarded") == status


@pytest.mark.parametrize(("timestamp", "good"), [(0, None), (1_000, False)], ids=["new", "old"])
def test_the_diagnosis_of_a_group_without_commits_finds_the_transaction(
    broker, browser, timestamp: int, good: bool | None
) -> None:
    name = f"blocked-{timestamp}"
    opened(broker, name, timestamp=timestamp)
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name})
    consumer.subscribe([name])
    wait_for("the assignment", lambda: consumer.poll(0.1) or consumer.assignment())

    def answer() -> dict:
        answers = browser.get(f"/api/v1/groups/{name}/diagnosis").json["answers"]
        return next(each for each in answers if "open transaction" in each["question"])

    blocked = answer()
    assert (blocked["good"], f"{name}-0" in blocked["text"]) == (good, True)
    assert "Transactions page" in blocked["advice"]
    assert terminate(browser, name) == 204
    assert answer()["text"] == "No"
    consumer.close()
