"""The order and grouping of alarms on the console's pages."""

import re

from tests.console.brokers import fill
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.console_pages import cells, submit
from tests.support.receivers import running_hook

API = "/api/v1"
LEVELS = ("info", "major", "critical")  # in the order in which they are raised


def test_one_row_for_each_rule_with_the_critical_one_first(broker, browser) -> None:
    for index in range(3):
        fill(broker, f"alarming.{index}", 2)

    def raised() -> list[dict]:
        return [e for e in browser.get(f"{API}/alarms").json["open"] if e["name"] == "Crowded"]

    def has_raised(level: str) -> bool:
        browser.request("POST", f"{API}/alarms:evaluate")
        return sum(each["level"] == level for each in raised()) == 3

    rule = {"name": "Crowded", "figure": "topic_messages", "comparison": ">", "threshold": 1}
    rule |= {"periods": 1, "where": {"topic": "alarming.*"}}
    try:
        for level in LEVELS:
            browser.send("PUT", f"{API}/alarm-rules/crowded-{level}", rule | {"level": level})
            wait_for("the alarms", lambda level=level: has_raised(level))
        assert [each["level"] for each in raised()[::3]] == list(reversed(LEVELS))
        assert raised()[0]["text"] == (
            "Crowded (topic alarming.0): Messages at 2, above the threshold of 1"
        )
        page = browser.get("/alarms")
        assert [each.count("topic alarming.") for each in cells(page) if "Crowded" in each] == [
            3
        ] * 3
        rows = [each for each in page.text.split("<tr>") if "Crowded" in each]
        colours = [re.search(r'class="badge([^"]*)"', each)[1] for each in rows]
        assert colours == [" is-critical", " is-warning", ""]
        submit(browser, "/alarms", alarm=re.search(r'name="alarm" value="([^"]+)"', rows[0])[1])
        assert [bool(each["acknowledged_by"]) for each in raised()] == [True] * 3 + [False] * 6
    finally:
        for level in LEVELS:
            browser.request("DELETE", f"{API}/alarm-rules/crowded-{level}")
        browser.request("POST", f"{API}/alarms:evaluate")


def test_a_channel_shows_its_days_and_its_last_result(browser) -> None:
    def row() -> str:
        rows = browser.get("/alarms/channels").text.split("<tr>")
        return next(each for each in rows if "Weekend" in each).partition("</tr>")[0]

    with running_hook() as hook:
        channel = {"name": "Weekend", "days": [6, 7], "enabled": False}
        channel["target"] = {"kind": "webhook", "url": hook.url}
        browser.send("PUT", f"{API}/channels/weekend", channel)
        try:
            assert "on days 6, 7" in row() and "not tried yet" in row()
            for status, words in ((404, "404 Not Found"), (204, "delivered")):
                hook.status = status
                browser.request("POST", f"{API}/channels/weekend:test")
                assert words in row()
        finally:
            browser.request("DELETE", f"{API}/channels/weekend")


def test_doctor_says_that_it_has_not_checked_the_channels(tmp_path):
    caveat = "checks passed; only the console checks its alarm channels\n"
    with running_broker(tmp_path / "data", ANYWHERE) as broker:
        assert "checks passed\n" in kavka(broker, "doctor").stdout  # the console starts on demand
        assert Browser(broker.console).get("/api/v1/channels").status == 200
        wait_for("the caveat", lambda: caveat in kavka(broker, "doctor").stdout)
