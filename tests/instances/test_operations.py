"""Instance operations as the console reports them: batches, tasks, limits and addresses."""

import shutil
import signal

import pytest

from kavka.management.instances import operations
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import Folder, Home
from kavka.management.instances.process import find
from kavka.management.instances.states import Operation
from tests.instances.conftest import created, finish
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.console_api import INSTANCES, results
from tests.support.console_forms import open_form
from tests.support.console_pages import submit


def tasks_of(browser: Browser, name: str) -> list[tuple[str, str]]:
    found = browser.get("/api/v1/tasks?instances=true").json["items"]
    own = [each for each in found if each["parameters"].get("instance") == name]
    return [(each["parameters"]["operation"], each["state"]) for each in own]


@pytest.mark.long
def test_an_instance_is_scaled_restarted_in_a_batch_and_deleted_as_tasks(
    browser: Browser, instance: Folder
) -> None:
    folder = created(instance.home, "batch", brokers=1)
    own = Browser(folder.read().consoles[0])

    def limits() -> tuple[int, int]:
        found = own.get("/api/v1/topics:limits").json
        return found["max_partitions"], found["remain_partitions"]

    assert limits() == (300, 300)
    own.send("POST", "/api/v1/topics", {"topics": [{"name": "t", "partitions": 2}]})
    own.send("POST", "/api/v1/topics/t/partitions", {"partitions": 3})
    assert limits() == (300, 297)
    assert own.send("POST", f"{INSTANCES}/batch:extend", {"flavour": "300"}).status == 200
    finish(folder)
    assert limits() == (900, 897)
    overview = own.get("/").text
    assert "of at most 900" in overview and 'href="/instances/orders"' in overview

    # The console that handles the request is stopped by the first item.
    absent = [f"absent-{number}" for number in range(30)]
    body = {"action": "restart", "instances": ["batch", *absent, "orders"]}
    assert results(own.send("POST", f"{INSTANCES}:act", body)) == [
        ("batch", None),
        *((name, "NO_INSTANCE") for name in absent),
        ("orders", None),
    ]
    for each in (folder, instance):
        finish(each)
        assert (each.read().past[0].operation, each.read().past[0].error) == ("restart", None)
    done = [(each, "success") for each in ("restart", "extend", "create")]
    assert tasks_of(browser, "batch") == done

    operations.submit(folder, Operation.DELETE, "me")
    wait_for("the deletion", lambda: tasks_of(browser, "batch") == [("delete", "success")], 90)
    assert "batch: delete" in browser.get("/tasks").text
    assert "instance" not in {each["kind"] for each in browser.get("/api/v1/tasks").json["items"]}


def test_a_changed_capacity_policy_leads_to_its_task(browser: Browser, instance: Folder) -> None:
    known, pid = instance.read(), (instance.path / "broker-1.pid").read_text()
    same = {name: getattr(known, name) for name in ("name", "maintain_begin", "maintain_end")}
    policies = {"produce_reject", "time_base"}
    (other,) = policies - {browser.get(f"{INSTANCES}/orders").json["retention_policy"]}
    shown = submit(browser, "/instances/orders", do="edit", retention_policy=other, **same)
    assert "<h1>Tasks</h1>" in shown.text and "orders: configure" in shown.text
    finish(instance)
    assert tasks_of(browser, "orders")[0] == ("configure", "success")
    assert browser.get(f"{INSTANCES}/orders").json["retention_policy"] == other
    assert (instance.path / "broker-1.pid").read_text() == pid


def test_a_stale_page_keeps_the_newer_policy(browser: Browser, instance: Folder) -> None:
    path = f"{INSTANCES}/orders"
    form = open_form(browser, "/instances/orders", "settings")
    (other,) = {"produce_reject", "time_base"} - {form.fields["retention_policy"]}
    assert browser.send("PATCH", path, {"retention_policy": other}).status == 200
    finish(instance)
    form.submit(description="Orders\nand refunds")
    finish(instance)
    saved = browser.get(path).json
    assert (saved["retention_policy"], saved["description"]) == (other, "Orders\nand refunds")


def test_row_and_batch_actions_are_audited_alike(browser: Browser, lines) -> None:
    submit(browser, "/instances/orders", do="cancel")
    submit(browser, "/instances", do="cancel", instance="orders")
    browser.send("POST", f"{INSTANCES}:act", {"action": "cancel", "instances": ["orders"]})
    assert lines() == ["CancelInstance done Instance:orders"] * 3


@pytest.mark.long
def test_details_show_external_addresses_and_available_space(
    browser: Browser, instance: Folder
) -> None:
    console = free_port()
    spec = operations.InstanceSpec(name="exposed", brokers=1, storage=90_000)
    folder = operations.create(
        instance.home, spec, "me", settings={"management.listener": f"127.0.0.1:{console}"}
    )
    finish(folder)
    own, public, cross = Browser(f"http://127.0.0.1:{console}"), free_port(), free_port()

    def details() -> dict:
        return own.get(f"{INSTANCES}/exposed").json

    available = details()["available_storage_bytes"]
    assert (
        0 < available <= shutil.disk_usage(folder.path).total < details()["space"]["usable"] * 1e9
    )

    body = {"enabled": True, "addresses": {"1": f"127.0.0.1:{public}"}}
    assert own.send("PUT", "/api/v1/public-access", body).status == 200
    body = {"addresses": {"1": f"127.0.0.2:{cross}"}}
    assert own.send("PUT", "/api/v1/listeners/CROSS_VPC/addresses", body).status == 200
    [route] = wait_for("the listener", lambda: details().get("cross_vpc_info"))
    assert (route["port_id"], route["result"]) == (1, True)
    assert route["advertised_address"] == f"127.0.0.2:{cross}"
    assert f"<code>{route['listener_address']}</code>" in own.get("/instances/exposed").text
    assert details()["public_management_connect_address"] == [f"http://127.0.0.1:{console}"]

    operations.submit(folder, Operation.DELETE, "me")
    wait_for("the deletion", lambda: not folder.path.exists(), 90)


@pytest.mark.long
def test_the_route_of_a_dead_broker_is_shown_as_failed(instance: Folder) -> None:
    folder = created(instance.home, "halved", brokers=2, max_brokers=2)
    own = Browser(folder.read().consoles[0])

    def flags() -> list[bool]:
        routes = own.get(f"{INSTANCES}/halved").json.get("cross_vpc_info", [])
        return [each["result"] for each in routes]

    body = {"addresses": {str(id): f"127.0.0.2:{free_port()}" for id in (1, 2)}}
    assert own.send("PUT", "/api/v1/listeners/CROSS_VPC/addresses", body).status == 200
    wait_for("both routes", lambda: flags() == [True, True], 90)
    # The supervisor would restart a killed broker at once.
    second = find(folder.path / f"{folder.read().nodes[1].name}.pid")
    second.signal(signal.SIGSTOP)
    try:
        wait_for("the failed route", lambda: flags() == [True, False], 90)
    finally:
        second.signal(signal.SIGCONT)
    wait_for("both routes", lambda: flags() == [True, True], 120)
    operations.submit(folder, Operation.DELETE, "me")
    wait_for("the deletion", lambda: not folder.path.exists(), 90)


def test_the_strict_profile_rejects_two_zones(tmp_path) -> None:
    spec = operations.InstanceSpec(name="x", profile="strict", zones=["a", "b"])
    with pytest.raises(InstanceError, match="Use one zone, or three or more"):
        operations.create(Home(tmp_path), spec, "me")
