"""The pages and API of transactions."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.console.brokers import write_hanging_transaction
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import running_broker
from tests.support.browser import Browser
from tests.support.console_pages import cells, submit
from tests.support.record_samples import transaction
from tests.support.wire import WireClient

API = "/api/v1/transactions"


@pytest.fixture
def with_hanging(tmp_path: Path) -> Iterator[Browser]:
    """A console whose broker has a hanging transaction."""
    write_hanging_transaction(tmp_path / "data")
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        yield Browser(broker.console)


def test_an_open_transaction_is_shown_and_cannot_be_aborted(broker, browser) -> None:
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
