"""The search that runs by itself, and the message table, in a real browser."""

import re
from collections.abc import Iterator

import pytest
from confluent_kafka import Producer
from playwright.sync_api import Browser, Page, Route, expect

from tests.chromium.session import UserSession, accessibility_faults, is_too_wide
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.record_samples import write

pytestmark = pytest.mark.long

RECORDS = 1_000_000
MESSAGES = "/topics/orders/messages"
LATER_PAGES = re.compile(r"cursor=")


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    settings = {"management.listener": "127.0.0.1:0"}
    with running_broker(tmp_path_factory.mktemp("search") / "data", settings) as running:
        write(running, "orders", *[[]] * 12)
        options = {"compression.type": "lz4", "batch.size": 16_384, "linger.ms": 50}
        options["queue.buffering.max.messages"] = RECORDS
        producer = Producer({"bootstrap.servers": running.bootstrap, **options})
        for number in range(RECORDS):
            value = f'{{"id": {number}, "reference": "R-{number:07}", "note": "{"x" * 140}"}}'
            producer.produce("orders", value, partition=number % 12)
        assert producer.flush(300) == 0
        yield running


@pytest.fixture
def page(broker: BrokerProcess, browser: Browser) -> Iterator[Page]:
    user = UserSession(browser, broker.console)
    yield user.page
    assert not user.page_errors
    user.context.close()


def test_one_click_finds_one_record_among_a_million(page: Page) -> None:
    page.goto(MESSAGES)
    page.get_by_label("Contains").fill("R-0000007")  # among the last that the search reads
    page.get_by_role("button", name="Search", exact=True).click()
    expect(page.locator("#progress")).to_contain_text("100 %", timeout=400_000)
    expect(page.locator("td.value")).to_contain_text(['{"id": 7,'])
    expect(page.locator("#progress")).to_contain_text("Matches: 1 ")
    expect(page.get_by_role("button", name="Stop")).to_be_hidden()
    link = page.get_by_role("link", name="Add the column reference").get_attribute("href")
    assert link.endswith("columns=reference") and "cursor" not in link
    page.locator("td.value").click()
    expect(page.get_by_role("dialog")).to_contain_text("R-0000007")


def test_a_search_can_be_stopped_and_continued(page: Page) -> None:
    held: list[Route] = []  # or the search could end before the click
    page.route(LATER_PAGES, lambda route: held.append(route))
    with page.expect_request(LATER_PAGES):
        page.goto(f"{MESSAGES}?contains=R-0999")
    with page.expect_event("requestfailed"):
        page.get_by_role("button", name="Stop").click()
    expect(page.get_by_text("Stopped.")).to_be_visible()
    assert 0 < page.locator("td.value").count() < 500
    assert not accessibility_faults(page)
    assert len(held) == 1
    page.unroute(LATER_PAGES)
    page.get_by_role("button", name="Continue").click()

    # The 1,000 matches fill two pages.
    expect(page.get_by_text("This page is full")).to_be_visible()
    values = page.locator("td.value").all_inner_texts()
    assert len(values) == 500
    page.get_by_role("link", name="Continue").click()
    expect(page.locator("#progress")).to_contain_text("Matches: 1,000")
    values += page.locator("td.value").all_inner_texts()
    assert len(values) == len(set(values)) == 1_000


def test_a_failed_request_interrupts_the_search_visibly(page: Page) -> None:
    page.route(LATER_PAGES, lambda route: route.abort())
    page.goto(f"{MESSAGES}?contains=R-09999")
    expect(page.get_by_text("The search was interrupted.")).to_be_visible()
    page.unroute(LATER_PAGES)
    page.route(LATER_PAGES, lambda route: route.continue_(url=f"{page.url}&cursor=bad"))
    page.get_by_role("button", name="Continue").click()
    expect(page.locator(".search-status")).to_contain_text("Invalid page cursor")
    page.unroute(LATER_PAGES)
    page.get_by_role("button", name="Continue").click()
    expect(page.locator("td.value")).to_have_count(100)


@pytest.mark.parametrize("locale", ["en-US", "zh-CN"])
def test_timestamps_show_their_seconds_at_every_width(
    broker: BrokerProcess, browser: Browser, locale: str
) -> None:
    page = UserSession(browser, broker.console, locale=locale).page
    page.add_init_script("localStorage.setItem('zone', 'utc')")  # the longest form
    page.goto(MESSAGES)
    cell = page.locator("td.timestamp").first
    expect(cell).to_contain_text(re.compile(r"\d\d:\d\d:\d\d UTC"))
    for width in (320, 360, 768, 1025, 1440):
        page.set_viewport_size({"width": width, "height": 800})
        box, time = cell.bounding_box(), cell.locator("time").bounding_box()
        assert time["x"] + time["width"] <= min(box["x"] + box["width"], width), width
        assert not is_too_wide(page)


def test_changing_the_columns_keeps_the_results(page: Page) -> None:
    page.goto(f"{MESSAGES}?contains=r-0999&ignore_case=true")
    expect(page.get_by_text("This page is full")).to_be_visible()
    values = page.locator("td.value").all_inner_texts()
    searches = re.compile(r"/messages\?")
    page.route(searches, lambda route: route.abort())
    page.get_by_role("link", name="Add the column reference").click()
    expect(page.locator("td.field")).to_have_count(500)
    page.get_by_text("More options").click()
    page.get_by_role("textbox", name="Columns").fill("reference, id")
    page.keyboard.press("Enter")
    expect(page.locator("td.field")).to_have_count(1_000)
    assert page.locator("td.value").all_inner_texts() == values
    page.unroute(searches)
    page.get_by_role("link", name="Continue").click()
    page.get_by_role("link", name="Remove the column id").click()  # while the search runs
    expect(page.locator("#progress")).to_contain_text("Matches: 1,000")
    expect(page.locator("th.field")).to_have_text(["reference"])
    expect(page.locator("td.field")).to_have_count(500)


def test_a_purge_names_its_time_zone(broker: BrokerProcess, browser: Browser) -> None:
    with browser.new_context(base_url=broker.console, timezone_id="Asia/Tokyo") as context:
        page = context.new_page()
        page.goto("/topics/orders")
        page.get_by_role("button", name="Purge").click()
        page.locator("[name=how]").select_option("time")
        page.get_by_label("Time (Asia/Tokyo)").fill("2020-03-01T12:00:01")
        page.get_by_role("button", name="Preview").click()
        expect(page.locator('time[datetime="2020-03-01T03:00:01.000Z"]')).to_contain_text(
            "12:00:01 (Asia/Tokyo)"
        )


def test_an_age_in_the_url_leaves_the_form_in_local_time(
    broker: BrokerProcess, browser: Browser
) -> None:
    with browser.new_context(base_url=broker.console, timezone_id="Asia/Tokyo") as context:
        page = context.new_page()
        page.goto("/topics/orders/messages?from=1h&to=2090-03-01T03:00:01")
        expect(page.locator("[name=to]")).to_have_value("2090-03-01T12:00:01")
