"""The scripts that all pages share, against one broker. This module is in the default suite."""

import re

import pytest
from playwright.sync_api import expect

from tests.chromium.session import UserSession, accessibility_faults, is_too_wide
from tests.support.broker_process import running_broker
from tests.support.browser import Browser

MARKUP = "<img src=x id=planted>"


@pytest.fixture(scope="module")
def console(tmp_path_factory):
    data = tmp_path_factory.mktemp("chromium") / "data"
    with running_broker(data, {"management.listener": "127.0.0.1:0"}) as broker:
        api = Browser(broker.console)
        topics = [{"name": name, "partitions": 1} for name in ("orders", "back-orders")]
        assert api.send("POST", "/api/v1/topics", {"topics": topics}).status == 200
        rule = {"name": MARKUP, "figure": "current_topics", "comparison": ">", "threshold": 99}
        assert api.send("PUT", "/api/v1/alarm-rules/markup", rule).status == 204
        assert api.get("/monitoring").status == 200  # starts the sampling for the charts
        yield broker.console


@pytest.fixture(scope="module")
def user(browser, console):
    return UserSession(browser, console)


@pytest.fixture
def page(user):
    yield user.page
    user.page.unroute_all()
    errors, user.page_errors[:] = user.page_errors[:], []
    assert errors == []
    assert all(url.startswith(f"{user.url}/") for url in user.requests)


def refresh(page):
    """Refresh now, as a page does when its tab becomes visible."""
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")


def test_the_search_is_used_with_the_keyboard(page):
    page.goto("/tasks")
    page.keyboard.press("Control+k")
    page.keyboard.insert_text("ORDER")
    expect(page.locator(".suggestions .name")).to_have_text(["orders", "back-orders"])
    for key in ("ArrowDown", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    expect(page.locator("h1")).to_have_text("back-orders")
    expect(page.locator(".side [aria-current]")).to_have_text("Topics")


def test_a_table_is_filtered_and_sorted(page):
    page.goto("/alarms/rules")
    names = page.locator("tbody tr:visible .name a")
    page.keyboard.press("/")
    page.keyboard.insert_text("planted")
    expect(names).to_have_text([MARKUP])
    page.keyboard.insert_text("!")
    expect(page.get_by_text("No rows match the filter.")).to_be_visible()
    page.get_by_placeholder("Filter rules").fill("usage")
    heading = page.get_by_role("button", name="Rule", exact=True)
    heading.click()
    ascending = names.all_inner_texts()
    assert len(ascending) > 2 and ascending == sorted(ascending, key=str.lower)
    heading.click()
    expect(names).to_have_text(ascending[::-1])


def test_a_rejected_dialog_keeps_its_input_and_an_accepted_one_closes(page):
    page.goto("/tasks")
    page.get_by_role("button", name="Export messages").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Format").select_option("csv")
    dialog.get_by_label("Topic").fill("missing")
    page.keyboard.press("Enter")
    expect(dialog.get_by_role("alert")).to_contain_text("missing")
    expect(dialog.get_by_label("Format")).to_have_value("csv")
    assert accessibility_faults(page) == []
    dialog.get_by_label("Topic").fill("orders")
    page.keyboard.press("Enter")
    expect(page.locator("#tasks")).to_contain_text("format: csv")
    expect(dialog).to_be_hidden()


def test_a_cancelled_dialog_sends_nothing_and_forgets_the_edit(page):
    page.goto("/capacity")
    posts = []
    page.on("request", lambda request: request.method == "POST" and posts.append(request.url))
    threshold = page.get_by_label("Threshold (percent)")
    stored = threshold.input_value()
    for cancel in (
        page.get_by_role("button", name="Cancel").click,
        lambda: page.keyboard.press("Escape"),
    ):
        page.get_by_role("button", name="Edit").click()
        expect(threshold).to_have_value(stored)
        threshold.fill("42")
        cancel()
        expect(threshold).to_be_hidden()
    assert posts == []


def test_a_task_appears_and_finishes_without_a_reload(user, page):
    page.goto("/tasks")
    user.api("POST", "/exports", {"topic": "back-orders"})
    expect(page.locator("tr", has_text="back-orders")).to_contain_text("success")


def test_a_dialog_leads_to_the_next_step(page):
    page.goto("/reassignments?topics=orders")
    page.get_by_role("button", name="Generate plan").click()
    expect(page.get_by_text("Nothing needs to move.")).to_be_visible()
    expect(page.get_by_role("dialog")).to_be_hidden()


def test_a_page_that_cannot_refresh_says_so(page):
    page.goto("/alarms")
    page.route("**/alarms", lambda route: route.abort())
    refresh(page)
    expect(page.locator("#stale")).to_contain_text("could not be refreshed")
    expect(page.locator("#stale")).to_be_visible()
    page.unroute_all()
    refresh(page)
    expect(page.locator("#stale")).to_be_hidden()


def test_the_alarm_badge_shows_a_count_or_that_it_is_unknown(page):
    badge = page.locator(".side .alarm-count")
    page.route("**/alarms:count", lambda route: route.fulfill(json={"raised": 2}))
    page.goto("/alarms")
    expect(badge).to_have_text("2")
    expect(badge).to_be_visible()
    page.route("**/alarms:count", lambda route: route.fulfill(status=503))
    refresh(page)
    expect(badge).to_have_text("?")


def test_a_chart_shows_the_value_under_the_pointer(page):
    page.goto("/monitoring")
    chart = page.locator(".chart", has=page.get_by_text("Topics", exact=True)).first
    chart.locator(".plot").hover()
    expect(chart.locator(".readout li")).to_have_text(re.compile(r"Topics\s*2"))
    expect(chart.locator(".crosshair")).to_have_count(1)


def test_a_phone_has_the_menu_in_a_drawer_and_remembers_the_theme(page):
    page.set_viewport_size({"width": 360, "height": 740})
    page.goto("/tasks")
    expect(page.locator(".side")).to_be_hidden()
    page.get_by_role("button", name="Switch between light and dark").click()
    page.get_by_role("button", name="Menu").click()
    page.get_by_role("link", name="Overview").click()
    page.wait_for_url("**/")
    expect(page.locator("html")).to_have_attribute("data-theme", "dark")
    assert not is_too_wide(page)
    assert accessibility_faults(page) == []


def test_a_weak_password_is_pointed_out_while_it_is_typed(page):
    page.goto("/access/users")
    page.get_by_role("button", name="Add user").click()
    dialog = page.get_by_role("dialog")
    dialog.locator("[name=password]").fill("Password1!")
    expect(dialog.get_by_role("status")).to_contain_text("little more than the word")
    dialog.locator("[name=password]").fill("Nests-in-9-chimneys")
    expect(dialog.get_by_role("status")).to_have_text("The password meets the rules.")
