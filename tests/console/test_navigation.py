"""The menu, the search, the alarm badge and the monitoring page."""

import re

import pytest

from kavka.management.web.menu import entry_of
from tests.support.browser import Browser
from tests.support.console_api import log_in


def found(browser: Browser, text: str) -> list[str]:
    results = browser.get(f"/search?q={text}").text.partition('id="results"')[2]
    return re.findall(r'<a href="([^"]*)"', results)


def create(browser: Browser, *names: str) -> None:
    topics = [{"name": name, "partitions": 1} for name in names]
    assert browser.send("POST", "/api/v1/topics", {"topics": topics}).status == 200


@pytest.mark.parametrize(
    ("path", "entry"),
    [
        ("/", "/"),
        ("/topics:create", "/topics"),
        ("/topics/orders/messages", "/topics"),
        ("/access/listeners/SSL", "/access/listeners"),
        ("/topicsx", None),
    ],
)
def test_a_page_belongs_to_one_menu_entry(path, entry):
    assert getattr(entry_of(path), "path", None) == entry


def test_the_search_finds_topics_and_pages_with_prefixes_first(browser):
    create(browser, "a.Finch.eu", "finch.us")
    assert found(browser, "FINCH") == ["/topics/finch.us", "/topics/a.Finch.eu"]
    assert found(browser, "eu+finch") == ["/topics/a.Finch.eu"]
    assert "/capacity" in found(browser, "capac")
    assert found(browser, "") == []


def test_the_search_omits_what_the_user_may_not_see(closed_broker, logged_out):
    assert logged_out.get("/search?q=finch").status == 303
    assert logged_out.get("/alarms:count").status == 303
    admin = Browser(closed_broker.console)
    assert log_in(admin, "admin") == log_in(logged_out, "alice") == 204
    create(admin, "secret.finch")
    assert found(admin, "finch") == ["/topics/secret.finch"]
    assert found(logged_out, "finch") == []


def test_the_alarm_badge_gets_a_count(browser):
    assert browser.get("/alarms:count").json["raised"] >= 0


@pytest.mark.parametrize("period", ["range=15m", "range=15m&compare=true", "range=30d"])
def test_every_range_has_charts_with_short_titles(browser, period):
    text = browser.get(f"/monitoring?{period}").text
    assert re.findall(r"<figcaption>\s*<span[^>]*>([^<]*)", text) == [
        "Messages in",
        "Bytes in",
        "Bytes out",
        "Consumer lag",
        "Topics",
        "Partitions",
    ]


@pytest.mark.parametrize(
    ("period", "when"),
    [
        ("range=15m", "New activity appears here within 30 seconds."),
        ("range=15m&compare=true", "A point is added every 1 min."),
        ("range=30d", "A point is added every 60 min."),
    ],
)
def test_an_empty_chart_says_when_values_will_come(browser, period, when):
    text = browser.get(f"/monitoring?of=topic&topic=never-written&{period}").text
    notes = re.findall(r'class="no-data">([^<]*)', text)
    assert notes
    assert all(each.endswith(when) for each in notes)
