"""Jobs that an operator finishes in the browser: transactions, retention, imports and restarts."""

import time

import pytest
from confluent_kafka import Producer
from playwright.sync_api import expect

from kavka.management.instances.home import Home
from tests.chromium.session import UserSession, accessibility_faults
from tests.instances.conftest import created, end_all
from tests.support.broker_process import running_broker
from tests.support.open_transactions import open_transaction

pytestmark = pytest.mark.long

DAY = 86_400_000


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"management.listener": "127.0.0.1:0"}
    with running_broker(tmp_path_factory.mktemp("jobs") / "data", settings) as running:
        yield running


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    found = Home(tmp_path_factory.mktemp("instances"))
    for name in ("own", "other"):
        created(found, name, brokers=1)
    yield found
    end_all(found)


@pytest.fixture(scope="module")
def operator(home, browser):
    """A session at the console of the instance "own". ``home`` comes first, to be deleted last."""
    session = UserSession(browser, home.folder("own").read().consoles[0])
    yield session
    assert session.page_errors == []


@pytest.fixture(scope="module")
def user(home, broker, browser):
    session = UserSession(browser, broker.console)
    yield session
    assert session.page_errors == []


def create(user, name, partitions=1):
    topic = {"name": name, "partitions": partitions}
    assert user.api("POST", "/topics", {"topics": [topic]})["results"][0]["done"]


def test_an_open_transaction_is_aborted_but_not_from_a_stale_page(user, broker):
    create(user, "ledger")
    open_transaction(broker.bootstrap, "teller", "ledger")
    user.page.goto("/transactions")
    user.follow("teller")
    user.press("Abort transaction")
    assert "Its producer is fenced" in user.text
    open_transaction(broker.bootstrap, "teller", "ledger")
    user.press("=yes")
    assert "This transaction has already ended" in user.text
    assert user.api("GET", "/transactions/teller")["state"] == "Ongoing"
    user.press("Abort transaction")
    user.page.locator("[name=sure]").dblclick()
    expect(user.page.locator("main")).to_contain_text("Transaction aborted.")
    assert "No transaction is open." in user.text


def test_the_retention_is_lowered_after_a_preview(user, broker):
    create(user, "history")
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce("history", b"old", timestamp=int(time.time() * 1000) - 2 * DAY)
    assert producer.flush(30) == 0
    user.page.goto("/topics")
    user.follow("Default retention")
    assert accessibility_faults(user.page) == []
    user.press("Save", value=1, unit="d")
    assert user.page.locator("tbody td").all_inner_texts() == ["history", "1"]
    assert user.api("GET", "/topics:retention")["retention_ms"] == 3 * DAY
    user.press("Change retention")
    user.follow("Topics")
    expect(user.page.get_by_role("row", name="history")).to_contain_text("1 d")


def test_an_export_imports_again_and_a_rejected_topic_is_reported(user, tmp_path):
    create(user, "wide", partitions=120)
    user.page.goto("/topics:transfer")
    with user.page.expect_download() as download:
        user.page.get_by_role("link", name="YAML").click()
    file = tmp_path / "topics.yaml"
    file.write_text(f"{download.value.path().read_text()}- name: triple\n  replicas: 3\n")
    user.api("DELETE", "/topics/wide")
    user.press("Import", file=file)
    assert "The import is incomplete: 1 of" in user.page.inner_text("[role=alert]")
    assert "triple" in user.page.inner_text("[role=alert]")
    assert len(user.api("GET", "/topics/wide")["partitions"]) == 120


def test_the_retention_of_another_instance_is_set(operator):
    operator.page.goto("/instances/other")
    operator.follow("Default retention")
    operator.press("Save", value=7, unit="d")
    assert operator.api("GET", "/instances/other/retention")["retention_ms"] == 7 * DAY
    assert operator.api("GET", "/instances/own/retention")["retention_ms"] == 3 * DAY


@pytest.mark.parametrize("start", ["/instances/own", "/instances"])
def test_a_restart_ends_on_a_page_that_waits_for_the_console(operator, home, start):
    page = operator.page
    before = len(home.folder("own").read().past)
    page.goto(start)
    if start == "/instances":
        page.check("[name=instance][value=own]")
        operator.press("=restart")
    else:
        operator.press("Restart", do="restart")
    # A restart can be over between two refreshes, so keep the console away until the page notices.
    # A route also turns the cache off, as a self-signed certificate does.
    page.route("**/progress", lambda route: route.abort())
    operator.press("=yes")
    expect(page.locator("#now")).to_contain_text("RESTARTING")
    expect(page.locator("#waiting")).to_be_visible()
    expect(page.locator("#stale")).to_be_hidden()
    page.unroute("**/progress")
    expect(page.locator("#now")).to_contain_text("restart: Done")
    expect(page.locator("#waiting")).to_be_hidden()
    page.reload()
    assert "restart: Done" in operator.text
    assert len(home.folder("own").read().past) == before + 1
