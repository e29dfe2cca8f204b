"""The instance routes of the REST API."""

import os
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from kavka.management.instances import operations, supervisor_status
from kavka.management.instances.home import Folder
from kavka.management.instances.instance import Instance
from kavka.management.instances.states import State
from tests.instances.conftest import finish
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser, HttpResponse
from tests.support.console_api import INSTANCES, results


def setting(browser: Browser, name: str) -> str:
    settings = browser.get("/api/v1/brokers/1/configs").json["settings"]
    return next(each["value"] for each in settings if each["name"] == name)


def test_products_list_the_flavours(browser: Browser) -> None:
    found = browser.get("/api/v1/products").json["products"]
    assert [(e["flavour"], e["brokers"], e["partitions"], e["storage_min"]) for e in found] == [
        ("100", 3, 300, 600),
        ("300", 3, 900, 1200),
        ("600", 4, 1800, 2400),
        ("1200", 8, 1800, 4800),
    ]
    assert found[0]["messages_per_second"] == 100_000
    assert found[0]["synchronous_messages_per_second"] == {"high": 60_000, "ultra": 80_000}


def test_instance_details_are_returned(browser: Browser, instance: Folder) -> None:
    found = browser.get(f"{INSTANCES}/orders").json
    known = instance.read()
    assert found["status"] == "RUNNING"
    assert found["own"]
    assert (found["storage_spec"], found["architecture"]) == ("high", os.uname().machine)
    assert found["connect_address"] == known.addresses
    assert (found["partition_num"], found["used_storage_bytes"]) == (0, 0)
    assert found["cluster_id"] == browser.get("/api/v1/cluster").json["cluster_id"]
    assert browser.get(f"{INSTANCES}/missing").status == 404


def test_public_addresses_are_reported_while_public_access_is_enabled(
    browser: Browser, instance: Folder
) -> None:
    def reported() -> dict[str, object]:
        found = browser.get(f"{INSTANCES}/orders").json
        return {name: value for name, value in found.items() if name.startswith("public")}

    access = {"enabled": True, "addresses": {"1": f"203.0.113.1:{free_port()}"}, "mbits": 8}
    assert reported() == {}
    assert browser.send("PUT", "/api/v1/public-access", access).status == 200
    wait_for("public access", reported)
    assert reported() == {
        "public_connect_address": access["addresses"]["1"],
        "public_bandwidth": 8,
        "public_management_connect_address": [],  # the console listens on loopback only
    }
    assert access["addresses"]["1"] in browser.get("/instances/orders").text
    browser.send("PUT", "/api/v1/public-access", {"enabled": False, "mbits": 0})
    wait_for("the end of it", lambda: not reported())


def test_a_rejected_access_request_changes_nothing(browser: Browser, instance: Folder) -> None:
    def request(path: str, port: int, **more: object) -> int:
        body = {"addresses": {"1": f"203.0.113.1:{port}"}, **more}
        return browser.send("PUT", f"/api/v1/{path}", body).status

    assert request("public-access", instance.read().nodes[0].clients, enabled=True, mbits=9) == 400
    instance.change(lambda now: replace(now, state=State.EXTENDEDFAILED))
    try:
        assert request("public-access", free_port(), enabled=True, mbits=9) == 409
        assert request("listeners/CROSS_VPC/addresses", free_port()) == 409
    finally:
        instance.change(lambda now: replace(now, state=State.RUNNING))
    assert setting(browser, "public.bandwidth.mbits") == "0"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can switch users")
def test_other_os_users_have_read_only_access(browser: Browser, instance: Folder) -> None:
    def request(path: str, *options: str) -> str:
        command = ["curl", "-s", *options, instance.read().consoles[0] + path]
        return subprocess.run(
            command, user=65534, capture_output=True, text=True, check=True
        ).stdout

    assert '"name":"orders"' in request(INSTANCES)
    json = ("-H", "Content-Type: application/json", "-d")
    delete = '{"action": "delete", "instances": ["orders"], "confirm": ["orders"]}'
    for reported in (
        request(INSTANCES, *json, '{"name": "mine", "brokers": 1}'),
        request(f"{INSTANCES}:act", *json, delete),
        request(f"{INSTANCES}/orders", "-X", "PATCH", *json, '{"description": "mine"}'),
        request("/api/v1/failed-instances", "-X", "DELETE"),
        request("/instances"),
        request("/instances/orders"),
    ):
        assert "who owns the instances" in reported
    assert "who owns the instances" not in browser.get("/instances").text
    assert [each.name for each in instance.home.all()] == ["orders"]


def test_instance_list_can_be_filtered(browser: Browser, instance: Folder) -> None:
    browser.send("PATCH", f"{INSTANCES}/orders", {"tags": {"team": "shop"}})
    port = instance.read().nodes[0].clients
    for query, count in (
        ("", 1),
        ("?state=RUNNING", 1),
        ("?state=FROZEN", 0),
        (f"?filter=:{port}", 1),
        ("?filter=ORD", 1),
        ("?filter=else", 0),
        ("?tag=team=shop", 1),
        ("?tag=team=other", 0),
    ):
        assert browser.get(f"{INSTANCES}{query}").json["total"] == count, query


def test_only_mutable_fields_can_be_edited(browser: Browser, instance: Folder) -> None:
    pid = (instance.path / "broker-1.pid").read_text()
    assert "<h1>orders</h1>" in browser.get("/").text
    at_once = {
        "name": "bills",
        "description": "=<b>of</b>\nthe shop",
        "tags": {"a": "b"},
        "maintain_begin": "22:00",
        "maintain_end": "02:00",
    }
    try:
        response = browser.send("PATCH", f"{INSTANCES}/orders", at_once)
        assert response.status == 200, response.text
        found = browser.get(f"{INSTANCES}/bills").json
        assert at_once.items() <= found.items()
        assert "<h1>bills</h1>" in browser.get("/").text
        for path in ("/topics", "/no-such-page"):
            title, _, body = browser.get(path).text.partition("</title>")
            assert "· bills@" in title and ">bills@" in body
        assert "edit" not in [each["operation"] for each in found["past"]]
    finally:
        browser.send("PATCH", f"{INSTANCES}/orders", {"name": "orders"})  # the id does not change
    by_task = {"retention_policy": "time_base", "enable_auto_topic": False}
    assert browser.send("PATCH", f"{INSTANCES}/orders", by_task).json["busy_with"] == "configure"
    finish(instance)
    found = browser.get(f"{INSTANCES}/orders").json
    assert by_task.items() <= found.items()
    assert (found["past"][0]["operation"], found["past"][0]["error"]) == ("configure", None)
    settings = browser.get("/api/v1/brokers/1/configs").json["settings"]
    assert ("capacity.policy", "time_base") in [(e["name"], e["value"]) for e in settings]
    assert (instance.path / "broker-1.pid").read_text() == pid
    for wrong in ({"port": 1}, {"description": "x" * 1025}, {"name": "../x"}, {"tags": {"": "x"}}):
        assert browser.send("PATCH", f"{INSTANCES}/orders", wrong).status == 400, wrong
    for fixed in (
        {"ssl_enable": True},
        {"connect_address": "a:1"},
        {"zones": ["a"]},
        {"compatibility": "2.3.0"},
    ):
        error = browser.send("PATCH", f"{INSTANCES}/orders", fixed)
        assert (error.status, "Create a new instance" in error.text) == (409, True), fixed


def test_storage_can_be_expanded_at_most_twenty_times(browser: Browser, instance: Folder) -> None:
    def grow(body: dict[str, object]) -> HttpResponse:
        return browser.send("POST", f"{INSTANCES}/orders:extend", body)

    before = instance.read()
    assert grow({"storage": before.storage}).status == 400
    assert grow({"storage": 1000, "flavour": "300"}).status == 400
    assert grow({"storage": before.storage + 1}).status == 200
    finish(instance)
    assert (instance.read().extended, instance.read().storage) == (1, before.storage + 1)
    space = {"total": 601, "reserved": 33, "formatting_loss": 30.05, "usable": 537.95}
    assert browser.get(f"{INSTANCES}/orders").json["space"] == space
    assert (
        "537.95 MB = 601 − 33 reserved − 30.05 file system overhead"
        in browser.get("/instances/orders").text
    )
    assert setting(browser, "capacity.budget.bytes") == "537950000"

    def aged(now: Instance) -> Instance:
        return replace(now, extended=20)

    instance.change(aged)
    assert "20 times" in grow({"storage": 2000}).json["error"]["message"]


def test_instance_lifecycle_from_creation_to_deletion(browser: Browser, instance: Folder) -> None:
    assert browser.send("POST", INSTANCES, {"name": "orders"}).status == 400
    assert browser.send("POST", INSTANCES, {"name": "x", "settings": {}}).status == 400
    spec = {"name": "second", "brokers": 1, "unit": "MB"}
    made = browser.send("POST", INSTANCES, spec).json
    assert made["status"] == "CREATING"

    def state() -> str:
        found = browser.get(f"{INSTANCES}/second").json
        assert found["status"] != "CREATEFAILED", found
        return str(found["status"])

    wait_for("the new instance", lambda: state() == "RUNNING")

    def act(action: str, *names: str, **more: object) -> HttpResponse:
        body = {"action": action, "instances": names, **more}
        return browser.send("POST", f"{INSTANCES}:act", body)

    assert results(act("freeze", "second", "missing")) == [
        ("second", None),
        ("missing", "NO_INSTANCE"),
    ]
    wait_for("the freeze", lambda: state() == "FROZEN")
    assert results(act("restart", "second")) == [("second", "STATE_NOT_ALLOWED")]
    assert results(act("delete", "second")) == [("second", "NOT_CONFIRMED")]
    assert results(act("delete", "second", confirm=["second"])) == [("second", None)]
    wait_for("the end", lambda: browser.get(f"{INSTANCES}/second").status == 404)


def test_a_scheduled_restart_waits_for_the_maintenance_window(
    browser: Browser, instance: Folder
) -> None:
    def act(**body: object) -> HttpResponse:
        return browser.send("POST", f"{INSTANCES}:act", {"instances": ["orders"], **body})

    now = datetime.now(UTC)
    later = [f"{now + timedelta(hours=hours):%H:%M}" for hours in (6, 7)]
    browser.send(
        "PATCH", f"{INSTANCES}/orders", {"maintain_begin": later[0], "maintain_end": later[1]}
    )
    assert results(act(action="restart", in_window=True)) == [("orders", None)]
    found = browser.get(f"{INSTANCES}/orders").json
    assert (found["status"], found["planned"]) == ("RUNNING", "restart")
    assert results(act(action="cancel")) == [("orders", None)]
    assert browser.get(f"{INSTANCES}/orders").json["planned"] is None
    assert act(action="delete", in_window=True).status == 400

    pid = (instance.path / "broker-1.pid").read_text()
    act(action="restart", in_window=True)
    window = operations.InstanceUpdate(maintain_begin=later[1], maintain_end=later[0])
    operations.edit(instance, window, "me")
    supervisor_status.wake(instance)

    def restarted() -> bool:
        known = instance.read()
        return known.past[0].operation == "restart" and known.past[0].error is None

    wait_for("the restart", restarted)
    assert (instance.path / "broker-1.pid").read_text() != pid


def test_a_failed_creation_is_listed_until_deleted(browser: Browser, instance: Folder) -> None:
    taken = instance.read().nodes[0].clients
    spec = operations.InstanceSpec(name="clash", brokers=1, unit="MB")
    folder = operations.create(instance.home, spec, "me", port=taken)
    wait_for("the failure", lambda: folder.read().state == "CREATEFAILED")
    found = browser.get("/api/v1/failed-instances").json
    assert found["count"] == 1
    assert found["instances"][0]["error"] == f"Port {taken} is in use by another process"
    assert "clash" not in browser.get(INSTANCES).text
    wait_for("that it is all", lambda: [e.name for e in folder.path.iterdir()] == ["instance.json"])
    assert browser.request("DELETE", "/api/v1/failed-instances/clash").status == 204
    assert browser.get("/api/v1/failed-instances").json["count"] == 0
    assert not folder.path.exists()
