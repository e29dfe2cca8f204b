"""The console's instance pages, used without JavaScript."""

from datetime import UTC, datetime, timedelta
from html import unescape

import pytest

from kavka.management.instances import operations
from kavka.management.instances.home import Folder
from tests.instances.conftest import created, finish
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_forms import form_in
from tests.support.console_pages import MARKUP, submit


@pytest.mark.long
def test_an_instance_is_created_edited_and_deleted(browser: Browser, instance: Folder) -> None:
    page = "/instances/made-here"
    fields = {"name": "made-here", "flavour": "100", "brokers": "1", "unit": "MB", "zones": "a, b"}
    made = submit(browser, "/instances", do="create", **fields)
    assert "made-here" in made.text and "2: a, b" in made.text
    wait_for("the instance", lambda: ">RUNNING<" in browser.get(page).text)
    assert (
        "made-here is already the name of an instance"
        in submit(browser, "/instances", do="create", **fields).text
    )

    before = {"name": "made-here", "maintain_begin": "02:00", "maintain_end": "06:00"}
    same = {
        **before,
        "retention_policy": "produce_reject",
        "enable_auto_topic": "false",
        "tags": "a=b",
    }
    submit(browser, page, do="edit", description=MARKUP, **same)
    edited = browser.get(page)
    assert "<script>alert" not in edited.text
    assert MARKUP in unescape(edited.text)
    folder = instance.home.find("made-here")
    finish(folder)
    found = folder.read()
    assert (found.description, found.tags) == (MARKUP, {"a": "b"})
    assert '<option value="false" selected>' in browser.get(page).text

    def listed(query: str) -> bool:
        return f'href="{page}"' in browser.get(f"/instances?{query}").text

    assert [listed(q) for q in ("filter=a=b", "filter=made", "state=RUNNING")] == [True] * 3
    assert [listed(q) for q in ("filter=a=c", "filter=orders", "state=FROZEN")] == [False] * 3

    submit(browser, page, do="storage", storage="700")
    finish(folder)
    assert folder.read().storage == 700
    assert "which can only increase" in submit(browser, page, do="storage", storage="700").text

    confirmation = submit(browser, "/instances", do="delete", instance="made-here")
    assert "and all their data?" in confirmation.text
    wrong = submit(browser, "/instances", do="deleted", instance="made-here", confirm="orders")
    assert "Nothing was deleted" in wrong.text
    form_in(browser, "/instances", wrong.text).submit(confirm="made-here")
    wait_for("the end", lambda: browser.get(page).status == 404)
    assert "made-here" not in browser.get("/instances").text

    again = created(instance.home, "made-here", brokers=1)
    stale = form_in(browser, "/instances", confirmation.text)
    assert "Instance made-here was created again" in stale.submit(confirm="made-here")
    assert again.read().work is None


def test_a_restart_is_scheduled_and_cancelled(browser: Browser, instance: Folder) -> None:
    begin, end = (f"{datetime.now(UTC) + timedelta(hours=hours):%H:%M}" for hours in (6, 7))
    operations.edit(
        instance, operations.InstanceUpdate(maintain_begin=begin, maintain_end=end), "me"
    )
    assert 'name="in_window"' in browser.get("/instances/orders").text
    planned = submit(browser, "/instances/orders", do="restart", in_window="yes").text
    assert f"Restart, {begin}–{end} UTC" in planned and 'value="cancel"' in planned
    assert "Scheduled" not in submit(browser, "/instances/orders", do="cancel").text
    assert (instance.read().planned, instance.read().work) == (None, None)


def test_pages_show_the_current_settings_of_the_brokers(browser: Browser, instance: Folder) -> None:
    def reported() -> tuple[str, bool]:
        found = browser.get("/api/v1/instances/orders").json
        return found["retention_policy"], found["enable_auto_topic"]

    overrides = {"capacity.policy": "time_base", "auto.create.topics.enable": "false"}
    response = browser.send("PATCH", "/api/v1/brokers/1/configs", {"configs": overrides})
    assert response.status < 300, response.text
    assert reported() == ("time_base", False)
    assert '<option value="time_base" selected>' in browser.get("/instances/orders").text
    known = instance.read()
    same = {name: getattr(known, name) for name in ("name", "maintain_begin", "maintain_end")}
    chosen = {"retention_policy": "produce_reject", "enable_auto_topic": "true"}
    submit(browser, "/instances/orders", do="edit", **same, **chosen)
    finish(instance)
    assert reported() == ("produce_reject", True)


def test_the_registry_is_explained_for_an_instance(browser: Browser) -> None:
    page = browser.get("/schemas").text
    assert "kavka instance restart orders" in page
    assert "kavka serve" not in page


def test_the_creation_form_offers_and_validates_advanced_options(browser: Browser) -> None:
    form = browser.get("/instances").text
    assert "3 brokers with 2 vCPUs and 4 GB each, 300 partitions, 60 groups" in form
    for field, value, message in (
        ("host", "kafka.example.org", "a username and password are required"),
        ("profile", "strict", "requires storage in GB"),
        ("storage_spec", "slow", "Disk type: This value is not allowed"),
    ):
        assert f'name="{field}"' in form
        fields = {"name": "never", "unit": "MB", field: value}
        assert message in submit(browser, "/instances", do="create", **fields).text
