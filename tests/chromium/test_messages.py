"""The side panel, the live tail and "Send a copy" in a real browser."""

from collections.abc import Iterator

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect

from kavka.client.producer import ProducerRecord
from tests.chromium.session import UserSession
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.record_samples import AWKWARD, content, finished_transaction, read, write

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    settings = {"management.listener": "127.0.0.1:0"}
    with running_broker(tmp_path_factory.mktemp("messages") / "data", settings) as running:
        yield running


@pytest.fixture(scope="module")
def page(broker: BrokerProcess, browser: Browser) -> Iterator[Page]:
    expect.set_options(timeout=60_000)
    user = UserSession(browser, broker.console, permissions=["clipboard-read", "clipboard-write"])
    user.page.set_default_timeout(60_000)
    yield user.page
    assert not user.page_errors


def serious_violations(page: Page) -> list[str]:
    violations = Axe().run(page).response["violations"]
    return [each["id"] for each in violations if each["impact"] in ("serious", "critical")]


def test_a_row_opens_the_side_panel(broker: BrokerProcess, page: Page) -> None:
    value = '{"state":\r\n"<b>paid</b>", "amount": 12345678901234567890}'
    write(broker, "panel", [ProducerRecord(value.encode(), b"\0\0\0*", (("trace", b"a1"),))])
    finished_transaction(broker, "panel", b"rolled back", commit=False)
    page.goto("/topics/panel/messages")
    page.get_by_text("More options").click()
    page.get_by_label("Key as").select_option("int")
    page.get_by_role("cell", name="42", exact=True).click()
    panel = page.get_by_role("dialog")
    expect(panel.locator(".json-string")).to_have_text('"<b>paid</b>"')
    expect(panel.locator(".json-number")).to_have_text("12345678901234567890")
    for button, copied in zip(panel.locator(".copy").all(), ("42", value, "a1"), strict=True):
        button.click()
        assert page.evaluate("navigator.clipboard.readText()") == copied
    panel.get_by_role("link", name="Next").click()
    expect(panel).to_contain_text("never see this message")
    expect(page.locator("tr[aria-current]")).to_contain_text("rolled back")
    assert not serious_violations(page)
    page.keyboard.press("Escape")
    expect(panel).to_be_hidden()


def test_the_live_tail_filters_and_pauses(broker: BrokerProcess, page: Page) -> None:
    def produce(*numbers: int) -> None:
        for each in numbers:
            body = {"value": f'{{"n": {each}}}'}
            assert page.request.post("/api/v1/topics/tail/records", data=body).ok

    write(broker, "tail", [])
    page.goto("/topics/tail/messages:follow")
    page.get_by_label("Filter", exact=True).fill("n > 10")
    with page.expect_navigation():
        page.get_by_role("button", name="Apply").click()
    expect(page.get_by_text("Messages appear here as")).to_be_visible()
    values = page.locator(".messages td.value")
    produce(1, 11)
    expect(values).to_have_text(['{"n": 11}'])
    page.get_by_role("button", name="Pause").click()
    produce(12, 2, 13)
    expect(page.locator("[data-received]")).to_have_text("3")
    assert values.count() == 1
    page.get_by_role("button", name="Resume").click()
    expect(values).to_have_text(['{"n": 13}', '{"n": 12}', '{"n": 11}'])
    values.first.click()
    expect(page.get_by_role("dialog").locator(".json-number")).to_have_text("13")
    assert not serious_violations(page)


def test_a_copy_keeps_every_byte(broker: BrokerProcess, page: Page) -> None:
    write(broker, "copied", AWKWARD)
    for offset in range(len(AWKWARD)):
        page.goto(f"/topics/copied/messages:new?partition=0&offset={offset}")
        page.get_by_role("button", name="Send", exact=True).click()
        expect(page.get_by_text("Message sent.")).to_be_visible()
    assert [content(each) for each in read(broker, "copied")] == [*map(content, AWKWARD)] * 2
