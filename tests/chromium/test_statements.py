"""The statements of pages about figures, changes and states, as a user reads them."""

import signal
import time
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect

from kavka.config.volumes import HISTORY_FILE
from kavka.management.instances.process import find
from kavka.management.metrics.history import History
from kavka.protocol.records.batch import Record, build_batch
from tests.chromium.session import UserSession
from tests.console.brokers import commit, fill
from tests.support import secured
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.wire import WireClient

ANYWHERE = {"management.listener": "127.0.0.1:0"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {**secured.settings(["ann"]), **ANYWHERE}
    settings["super.users"] += ";User:ANONYMOUS"
    settings["schema.registry.listener"] = f"127.0.0.1:{free_port()}"
    with running_broker(tmp_path_factory.mktemp("statements") / "data", settings) as running:
        yield running


def logged_in(browser, broker, name):
    session = UserSession(browser, broker.console)
    assert session.log_in(name, secured.secret(name))
    return session


@pytest.fixture(scope="module")
def admin(browser, broker):
    session = logged_in(browser, broker, secured.ADMIN)
    yield session
    assert session.page_errors == []


def test_a_user_with_one_topic_sees_no_other_figures_or_pages(browser, broker, admin):
    fill(broker, "mine", 1)
    fill(broker, "theirs", 777)
    commit(broker, "foreign", ("theirs", 0, 0))
    acl = {"resource": "TOPIC", "name": "mine", "principal": "User:ann", "operation": "READ"}
    admin.api("POST", "/acls", {"acls": [acl]})
    admin.api("POST", "/alarms:evaluate")  # takes a new sample
    ann = logged_in(browser, broker, "ann")
    expect(ann.page.locator(".tile", has_text="Total lag").locator("b")).to_have_text("0")
    assert "Throughput" not in ann.text
    menu = ann.page.get_by_role("navigation", name="Menu")
    assert "Topics" in menu.inner_text()
    assert not {"Alarms", "Users", "Audit"}.intersection(menu.inner_text().split())


def test_the_audit_log_names_a_setting_and_includes_the_last_second(broker, admin):
    fill(broker, "audited", 0)
    admin.api("PATCH", "/topics/audited/configs", {"configs": {"retention.ms": "7654321"}})
    [entry] = admin.api("GET", "/audit?contains=AlterConfigs")["entries"]
    second = datetime.fromtimestamp(entry["time_ms"] // 1000, UTC).replace(tzinfo=None)
    admin.page.goto("/audit")
    admin.press("Search", to=second.isoformat().removesuffix(":00"), contains="AlterConfigs")
    assert "Topic:audited settings=retention.ms" in admin.text


def test_a_search_includes_the_second_that_it_names(broker, admin):
    noon = int(datetime(2026, 3, 1, 12, tzinfo=UTC).timestamp() * 1000)
    records = [
        Record(0, noon + 5_999, None, b"inside", ()),
        Record(1, noon + 6_000, None, b"beyond", ()),
    ]
    with WireClient(broker.port) as client:
        client.create_topics("timed", **{"retention.ms": "-1"})
        client.produce("timed", build_batch(records, base_offset=0))
    admin.page.goto("/topics/timed/messages?to=2026-03-01T12:00:05")
    assert "inside" in admin.text and "beyond" not in admin.text
    for end, count in (("05Z", 1), ("05.998Z", 0), ("06Z", 2)):
        found = admin.api("GET", f"/topics/timed/records?to=2026-03-01T12:00:{end}")
        assert len(found["records"]) == count


def test_a_lag_says_how_much_of_it_is_deleted(broker, admin):
    fill(broker, "purged", 50)
    commit(broker, "overtaken", ("purged", 0, 8))
    admin.page.goto("/consumers/overtaken")
    assert "deleted" not in admin.text
    admin.api("POST", "/topics/purged/records:purge")
    admin.api("POST", "/alarms:evaluate")
    admin.page.reload()
    assert "The lag includes 42 messages that are already deleted" in admin.text
    for path in ("/consumers", "/"):
        admin.page.goto(path)
        expect(admin.page.get_by_role("row", name="overtaken")).to_contain_text(
            "includes 42 deleted"
        )
    assert admin.api("GET", "/groups/overtaken/lag")["deleted"] == 42


def test_only_a_new_version_is_reported_as_created(admin):
    for note in ("Created.", "The subject already has this schema, so no version was added."):
        admin.page.goto("/schemas:new")
        admin.press("=register", subject="twice-value", schema='"string"')
        assert admin.text.startswith(note)


def test_a_live_tail_notices_that_its_topic_is_deleted_and_created_again(broker, admin):
    fill(broker, "followed", 0)
    admin.page.goto("/topics/followed/messages:follow")
    waiting = admin.page.get_by_text("Messages appear here as they are produced.")
    expect(waiting).to_be_visible()
    admin.api("DELETE", "/topics/followed")
    expect(admin.page.get_by_text("The topic no longer exists.")).to_be_visible()
    fill(broker, "followed", 2)
    expect(waiting).to_be_visible()
    expect(admin.page.locator("[data-received]")).to_have_text("2")


def test_charts_show_the_minutes_before_a_restart(browser, tmp_path):
    with running_broker(tmp_path / "data", ANYWHERE):
        pass
    history = History(str(tmp_path / "data" / HISTORY_FILE))
    for age in (240, 180, 120):
        values = {"broker_alive": {("1",): 1.0}, "broker_messages_in_rate": {("1",): 70_000.0}}
        history.add(int(time.time()) - age, values)
    history.close()
    with running_broker(tmp_path / "data", ANYWHERE) as restarted:
        page = UserSession(browser, restarted.console).page
        page.goto("/")
        plot = page.locator("figure", has_text="Messages in").inner_html()
        assert "No values yet" not in plot
        assert "70,000" in plot or "70k" in plot


@pytest.mark.long
def test_a_broker_down_is_an_outage_only_if_partitions_fail(instance, alice):
    def says(verdict):
        alice.page.goto("/")
        return alice.page.locator("main .badge", has_text=verdict).count() == 1

    topics = [{"name": f"copies-{n}", "partitions": 3, "replicas": n} for n in (1, 3)]
    alice.api("POST", "/topics", {"topics": topics})
    dead = max({2, 3} - {alice.api("GET", "/cluster")["controller_id"]})
    supervisor = find(instance.path / "supervisor.pid")
    supervisor.signal(signal.SIGSTOP)  # otherwise it would restart the broker
    try:
        find(instance.path / f"broker-{dead}.pid").signal(signal.SIGTERM)
        wait_for("the outage", lambda: says("Outage") and "Unreachable" in alice.text, 60)
        alice.request("DELETE", "/topics/copies-1")
        wait_for("working partitions", lambda: says("Degraded"), 60)
        assert f"{dead}\tUnreachable" in alice.text
    finally:
        supervisor.signal(signal.SIGCONT)
