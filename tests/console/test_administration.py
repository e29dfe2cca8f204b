"""Versions, the console restart, the password check, client files and hidden records."""

import asyncio
import socket
from pathlib import Path

import pytest
from confluent_kafka import Producer

from kavka import __version__
from kavka.client.admin.listeners import Address, Listener, host_lines
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.console.all_pages import NAME, create_samples
from tests.console.brokers import consoles
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.console_forms import open_form
from tests.support.console_pages import submit
from tests.support.wire import WireClient


def assert_versions_agree(broker: BrokerProcess, compatibility: str) -> dict[int, int]:
    """Compare the page, the API and ApiVersions, and return the highest version of each API."""
    browser = Browser(broker.console)
    with WireClient(broker.port, client_id="application") as wire:
        offered = wire.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
        highest = {each.api_key: each.max_version for each in offered.api_keys}
        request = ApiVersionsRequest(client_software_name="test", client_software_version="1")
        offered = wire.call(request, ApiVersionsResponse, min(highest[18], 3))
    features = {each.name: each.max_version_level for each in offered.finalized_features}
    expected = {"version": __version__, "compatibility": compatibility, "features": features}
    assert browser.get("/api/v1/cluster/versions").json == expected
    page = browser.get("/").text
    assert f"<dd>{compatibility}</dd>" in page and f"<dd>{__version__}</dd>" in page
    assert all(f"{name}={level}" in page for name, level in features.items())
    return highest


def test_page_api_and_protocol_report_the_same_versions(broker: BrokerProcess) -> None:
    assert_versions_agree(broker, ANYWHERE.get("compatibility", "latest"))


def test_a_console_with_an_old_level_and_hidden_records(tmp_path: Path) -> None:
    settings = {**ANYWHERE, "compatibility": "2.3.0", "management.records.visible": "false"}
    with running_broker(tmp_path / "data", settings) as broker:
        assert assert_versions_agree(broker, "2.3.0")[0] == 7  # Produce in Kafka 2.3
        browser = Browser(broker.console)
        create_samples(browser)
        for response in (
            browser.get(f"/api/v1/topics/{NAME}/records"),
            browser.get(f"/api/v1/topics/{NAME}/records/0/0"),
            browser.get(f"/topics/{NAME}/messages/0/0"),
            browser.get(f"/topics/{NAME}/messages:download"),
            browser.send("POST", "/api/v1/exports", {"topic": NAME}),
        ):
            assert (response.status, "records.visible" in response.text) == (403, True)
        assert "records.visible" in browser.get(f"/topics/{NAME}/messages").text
        assert browser.get(f"/topics/{NAME}").status == 200


def test_a_viewer_gets_403_for_records_and_a_console_restart(closed_broker: BrokerProcess) -> None:
    admin, viewer = Browser(closed_broker.console), Browser(closed_broker.console)
    for each, name in ((admin, secured.ADMIN), (viewer, "alice")):
        submit(each, "/login", name=name, password=secured.secret(name))
    admin.send("POST", "/api/v1/topics", {"topics": [{"name": "unread", "partitions": 1}]})
    admin.send("POST", "/api/v1/topics/unread/records", {"value": "v"})
    assert admin.send("PUT", "/api/v1/roles/alice", {"role": "viewer"}).status == 204
    try:
        for path in ("records", "records/0/0"):
            assert viewer.get(f"/api/v1/topics/unread/{path}").status == 403, path
        assert viewer.request("POST", "/api/v1/console:restart").status == 403
    finally:
        admin.request("DELETE", "/api/v1/roles/alice")
        admin.request("DELETE", "/api/v1/topics/unread")


def test_the_console_restarts_as_a_task_while_clients_continue(
    broker: BrokerProcess, browser: Browser
) -> None:
    errors: list[object] = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "error_cb": errors.append})
    assert browser.get("/livez").status == 200
    [before] = consoles(broker)
    task = browser.request("POST", "/api/v1/console:restart").json

    def state() -> str:
        producer.produce("bystander", b"v", on_delivery=lambda e, _: e and errors.append(e))
        assert producer.flush(30) == 0
        return browser.get(f"/api/v1/tasks/{task['id']}").json["state"]

    wait_for("the end of the task", lambda: state() != "executing", timeout=90)
    assert (state(), errors) == ("success", [])
    [after] = consoles(broker)
    assert after.pid != before.pid
    assert "restarting it: exit status 0" not in broker.log()
    assert browser.request("DELETE", f"/api/v1/tasks/{task['id']}").status == 204


@pytest.mark.parametrize(
    ("password", "verdict"),
    [
        ("Password1!", "little more than the word"),
        ("ecila-Rocks-9", "forwards or backwards"),
        ("Nests-in-9-chimneys", "meets the rules"),
    ],
)
def test_a_password_is_judged_before_it_is_set(browser: Browser, password, verdict) -> None:
    shown = submit(browser, "/tasks", "/password:check", password=password, user="alice")
    assert verdict in shown.text and password not in shown.text


def test_a_rule_is_marked_as_a_performance_limit(browser: Browser) -> None:
    def rules() -> dict[str, bool]:
        found = browser.get("/api/v1/alarm-rules").json["rules"]
        return {name: rule["near_limit"] for name, rule in found.items()}

    assert (rules()["cpu-core-load"], rules()["broker-down"]) == (True, False)
    badges = browser.get("/alarms/rules").text.count("performance limit")
    fields = {"name": "n", "figure": "current_topics", "comparison": ">", "threshold": 1e9}
    assert browser.send("PUT", "/api/v1/alarm-rules/limit", fields).status == 204
    saved = open_form(browser, "/alarms/rule?id=limit").submit(near_limit="true")
    assert (rules()["limit"], saved.count("performance limit")) == (True, badges + 1)
    assert browser.request("DELETE", "/api/v1/alarm-rules/limit").status == 204


def test_unresolvable_broker_names_get_their_listening_address(monkeypatch) -> None:
    def fail(*args: object, **options: object) -> None:
        raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    addresses = [
        Address(number, listens, f"{host}:9092", host, 9092)
        for number, (listens, host) in enumerate(
            [("192.0.2.1:9092", "server01"), ("[2001:db8::2]:9092", "server02"), (":9092", "s3")]
        )
    ]
    lines = asyncio.run(host_lines(Listener("L", "PLAINTEXT", False, addresses, [], [])))
    assert lines == "192.0.2.1 server01\n2001:db8::2 server02\n# the console cannot resolve s3\n"
