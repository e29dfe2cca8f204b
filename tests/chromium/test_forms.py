"""Stale pages, double clicks, stray spaces and errors, as a user meets them."""

import pytest
from playwright.sync_api import expect

from tests.chromium.session import PASSWORD, UserSession, accessibility_faults
from tests.support import secured
from tests.support.broker_process import free_port, running_broker

RULE = {"name": "Late", "figure": "topic_messages_remained", "comparison": ">", "threshold": 5}


@pytest.fixture(scope="module")
def console(tmp_path_factory):
    settings = {**secured.settings([]), "management.listener": "127.0.0.1:0"}
    with running_broker(tmp_path_factory.mktemp("forms") / "data", settings) as broker:
        yield broker.console


def logged_in(browser, console):
    session = UserSession(browser, console)
    assert session.log_in(secured.ADMIN, secured.secret(secured.ADMIN))
    return session


@pytest.fixture(scope="module")
def user(browser, console):
    session = logged_in(browser, console)
    session.api("POST", "/topics", {"topics": [{"name": "orders", "partitions": 1}]})
    yield session
    assert session.page_errors == []


def button(page, name):
    return page.get_by_role("button", name=name, exact=True).last


def rules_named(user, name):
    return [e for e in user.api("GET", "/alarm-rules")["rules"].values() if e["name"] == name]


def test_a_stale_form_saves_only_what_its_user_changed(user):
    user.api("PUT", "/alarm-rules/stale", RULE | {"advice": "one\ntwo"})
    user.page.goto("/alarms/rule?id=stale")
    user.api("PUT", "/alarm-rules/stale", RULE | {"advice": "three", "threshold": 7})
    user.press("Save", threshold=9, description="mine")
    assert "Threshold: This was changed after the page was loaded" in user.text
    user.press("Save", threshold=5)
    [rule] = rules_named(user, "Late")
    assert (rule["advice"], rule["threshold"], rule["description"]) == ("three", 7, "mine")


def test_a_stale_dialog_saves_only_what_its_user_changed(user):
    def save(**values):
        user.api("PUT", "/quotas", {"entity": {"user": "q"}, "values": values})

    save(producer_byte_rate=2048)
    user.page.goto("/access/quotas")
    save(producer_byte_rate=4096)
    user.press("=change", request_percentage=10)
    [quota] = user.api("GET", "/quotas")["items"]
    assert quota["values"] == {"producer_byte_rate": 4096, "request_percentage": 10}


def test_a_second_click_acts_once_and_back_sends_again(user):
    page = user.page
    page.goto("/topics/orders/messages:new")
    page.fill("[name=value]", "once")
    # A slow next page leaves the form on the screen, after the server has acted.
    page.route(
        "**/orders/messages", lambda route: (route.fetch(), route.fulfill(status=204)), times=1
    )
    with page.expect_response("**/orders/messages"):
        button(page, "Send").click()
    user.press("Send")
    assert "/messages/0/0" in page.url
    page.go_back()
    user.press("Send", value="once")
    assert "/messages/0/1" in page.url


def test_a_double_click_creates_one_rule_whose_filter_is_trimmed(user):
    page = user.page
    page.goto("/alarms/rule?figure=topic_messages_remained")
    for name, text in {"name": "Double", "threshold": "1", "topic": "orders "}.items():
        page.fill(f"[name={name}]", text)
    button(page, "Save").dblclick(delay=30)
    expect(page.get_by_text("Changes saved.")).to_be_visible()
    assert [each["where"] for each in rules_named(user, "Double")] == [{"topic": "orders"}]


def test_the_second_click_of_a_double_click_confirms_nothing(user):
    page = user.page
    page.goto("/topics/orders")
    user.press("Preview")
    page.evaluate("addEventListener('submit', (e) => { e.preventDefault(); window.sent = true; })")
    box = button(page, "Purge").bounding_box()
    page.mouse.move(box["x"] + 5, box["y"] + 5)
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    assert not page.evaluate("window.sent")


def test_an_error_names_its_field_and_the_retry_works(user):
    page = user.page
    page.goto("/alarms/channels#channel")
    page.fill("#channel [name=name]", "Log")
    page.select_option("[name=kind]", "log")
    page.fill("[name=hours]", "8 to 18")
    page.locator("#channel").get_by_role("button", name="Save").click()
    expect(page.locator("#channel [data-error]")).to_have_text(
        "Active hours: Enter a range such as 08:00-18:00"
    )
    user.press("=save", hours="08:00-18:00")
    assert "08:00-18:00" in user.text


def test_a_channel_can_be_added_after_a_failed_test(user):
    target = {"kind": "webhook", "url": f"http://127.0.0.1:{free_port()}/"}
    user.api("PUT", "/channels/closed", {"name": "Closed", "target": target, "enabled": False})
    page = user.page
    page.goto("/alarms/channels")
    page.get_by_role("row", name="Closed").get_by_role("button", name="Send test").click()
    expect(page.get_by_role("alert")).to_contain_text("could not be delivered")
    page.get_by_text("Add channel").first.click()
    assert page.locator("#channel").is_visible()
    assert page.input_value("#channel [name=id]") == ""


def test_reloading_a_preview_returns_to_the_topic(user):
    user.page.goto("/topics/orders")
    user.press("Preview")
    expect(user.page.locator("h1")).to_contain_text("Delete all messages")
    user.page.reload()
    expect(user.page.locator("h1")).to_have_text("orders")


def test_a_new_user_does_not_inherit_a_removed_admins_role(user):
    page = user.page
    page.goto("/access/users")
    user.press("Save user", user="bob", password=PASSWORD, role="admin")
    denial = {"resource": "TOPIC", "name": "pay", "principal": "User:bob", "operation": "READ"}
    user.api("POST", "/acls", {"acls": [denial | {"permission": "DENY"}]})
    user.press("Remove user")
    expect(page.locator("#kept")).to_have_text("TOPIC pay User:bob READ DENY * LITERAL")
    assert accessibility_faults(page) == []
    user.press("Remove user")
    user.press("Save user", user="bob", password=PASSWORD)
    expect(page.get_by_text("The name bob already has ACLs")).to_be_visible()
    assert PASSWORD not in page.content()
    user.press("Add user", password=PASSWORD)
    expect(page.get_by_role("row").filter(has_text="bob")).to_contain_text("no role")


def test_an_ended_session_says_so(browser, console):
    user = logged_in(browser, console)
    page = user.page
    page.goto("/topics:create")
    user.api("DELETE", "/session")
    page.evaluate("kavka.reload(() => [])")
    expect(page.locator("#logged-out")).to_be_visible()
    expect(page.locator("#stale")).to_be_hidden()
    user.press("Create")
    assert "Your session has ended, so nothing was changed." in user.text
