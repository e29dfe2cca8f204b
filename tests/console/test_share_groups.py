"""Share groups and group settings in the REST API, the pages and the metrics."""

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer

from tests.console.conftest import ANYWHERE
from tests.support.admin import produce_numbers
from tests.support.broker_process import running_broker, wait_for
from tests.support.browser import Browser
from tests.support.console_pages import cells, submit

API = "/api/v1/groups"


@pytest.mark.skipif("compatibility" in ANYWHERE, reason="old releases have no share groups")
def test_a_share_group_from_its_first_reset_to_its_deletion(tmp_path) -> None:
    settings = {**ANYWHERE, "share.coordinator.state.topic.num.partitions": "1"}
    with running_broker(tmp_path / "data", {**settings, "num.partitions": "1"}) as broker:
        browser = Browser(broker.console)
        produce_numbers(broker, "jobs", 5)
        reset = {"to": {"how": "earliest"}, "topics": {"jobs": None}, "share": True}
        assert browser.send("POST", f"{API}/workers/offsets:reset", reset).status == 200
        config = {"bootstrap.servers": broker.bootstrap, "group.id": "workers", "client.id": "one"}
        with ShareConsumer(config | {"share.acknowledgement.mode": "explicit"}) as consumer:
            consumer.subscribe(["jobs"])
            acknowledged = 0
            while acknowledged < 5:
                for message in wait_for("records", lambda: consumer.poll(0.1)):
                    is_stuck = message.offset() == 1
                    outcome = AcknowledgeType.RELEASE if is_stuck else AcknowledgeType.ACCEPT
                    consumer.acknowledge(message, outcome)
                    acknowledged += 1
            consumer.commit_sync()

            # This takes a new sample. One from the start of a minute could still be cached.
            assert browser.request("POST", "/api/v1/alarms:evaluate").status == 204
            (row,) = browser.get(f"{API}?types=Share").json["items"]
            assert (row["name"], row["state"], row["lag"]) == ("workers", "Stable", 1)
            labels = 'consumergroup="workers",topic="jobs",partition="0"'
            assert f"kafka_consumergroup_lag{{{labels}}} 1\n" in browser.get("/metrics").text
            page = browser.get("/consumers/workers")
            assert "Start offset" in page.text
            assert cells(page)[:8] == ["jobs", "", "", "1", "0", "1", "5", "1"]
            assert "jobs: 0" in page.text
            assert "workers" in browser.get("/topics/jobs").text
            assert browser.request("DELETE", f"{API}/workers").status == 409

        submit(browser, "/consumers/workers", do="reset", how="offset", value="3")
        lag = browser.get(f"{API}/workers/lag").json
        assert (lag["total"], lag["partitions"][0]["offset"]) == (2, 3)
        deleted = browser.send("POST", f"{API}/workers/offsets:delete", {"topics": ["jobs"]})
        assert [each["error"] for each in deleted.json["results"]] == [None]
        assert "No start offsets." in browser.get("/consumers/workers").text
        assert "share.auto.offset.reset" in submit(browser, "/consumers/workers", do="delete").text
        assert browser.request("DELETE", f"{API}/workers").status == 204
        assert browser.get(f"{API}/workers").json["state"] == "Dead"


@pytest.mark.skipif("compatibility" in ANYWHERE, reason="old releases have no share groups")
def test_a_share_group_links_to_its_dead_letters(tmp_path) -> None:
    settings = {**ANYWHERE, "share.coordinator.state.topic.num.partitions": "1"}
    with running_broker(tmp_path / "data", {**settings, "num.partitions": "1"}) as broker:
        browser, link = Browser(broker.console), "/topics/dlq.jobs/messages"
        produce_numbers(broker, "dlq.jobs", 1)
        reset = {"to": {"how": "earliest"}, "topics": {"dlq.jobs": None}, "share": True}
        assert browser.send("POST", f"{API}/workers/offsets:reset", reset).status == 200
        assert "Dead letters" not in browser.get("/consumers/workers").text
        name = "errors.deadletterqueue.topic.name"
        submit(browser, "/consumers/workers/settings", setting=name, value="dlq.jobs")
        assert f'href="{link}"' in browser.get("/consumers/workers").text
        assert browser.get(link).status == 200


def test_group_settings_are_edited_on_their_page(browser) -> None:
    page, limit = "/consumers/not-yet/settings", "share.delivery.count.limit"

    def current() -> tuple[str, bool]:
        settings = browser.get(f"{API}/not-yet/configs").json["settings"]
        return next(
            (each["value"], each["is_default"]) for each in settings if each["name"] == limit
        )

    assert cells(submit(browser, page, setting=limit, value="3"))[1:3] == ["3", "this group"]
    assert current() == ("3", False)
    rejected = submit(browser, page, setting=limit, value="99").text
    assert 'role="alert"' in rejected
    assert current() == ("3", False)
    submit(browser, page, setting=limit, do="reset")
    assert current() == ("5", True)


@pytest.mark.parametrize(("value", "status"), [("earliest", 204), ("sometimes", 400)])
def test_a_dry_run_only_validates_group_settings(browser, value, status) -> None:
    body = {"configs": {"share.auto.offset.reset": value}}
    assert browser.send("PATCH", f"{API}/dry/configs?dry_run=true", body).status == status
    assert all(
        each["is_default"]
        for each in browser.get(f"{API}/dry/configs").json["settings"]
        if each["name"] in body["configs"]
    )
