"""No entrance switches to ``time_base`` unasked while it would delete more than it promises."""

import json

import pytest

from tests.process.disk_load import send
from tests.support import cli
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.confluent import create
from tests.support.console_pages import submit

POLICY = "capacity.policy"
REFUSAL = "can empty whole partitions. Nothing was changed"
SET = f"--add-config {POLICY}=time_base"


def start(directory):
    console = f"127.0.0.1:{free_port()}"
    settings = {"management.listener": console, "capacity.budget.bytes": "50000000"}
    return running_broker(directory, settings)


@pytest.fixture(scope="module")
def oversized(tmp_path_factory):
    with start(tmp_path_factory.mktemp("data")) as broker:
        create(broker, "orders", **{"segment.ms": "604800001"})
        assert not send(broker, "orders", 3000).errors
        yield broker


@pytest.fixture
def broker(oversized):
    yield oversized
    finish_tasks(oversized)
    for entity in ("--broker-defaults", "--broker 1"):
        alter(oversized, f"{entity} --delete-config {POLICY}")
    wait_for("the default", lambda: policy(oversized) == "produce_reject")


def alter(broker, line):
    done = cli.kavka(broker, f"configs alter {line}")
    assert done.returncode == 0, done.stderr


def policy(broker):
    return Browser(broker.console).get("/api/v1/capacity").json["brokers"][0]["policy"]


def command(line):
    def enter(broker, accepts):
        where = f"--console {broker.console}" if "capacity " in line else f"-b {broker.bootstrap}"
        done = cli.run(*f"{line} {where} {'--allow-loss' * accepts}".split())
        if done.returncode != 0:
            assert done.returncode == 1 and "add --allow-loss" in done.stderr, done.stderr
        return done.stderr

    return enter


def api(method, path, body):
    def enter(broker, accepts):
        consent = {"allow_loss": True} if accepts else {}
        response = Browser(broker.console).send(method, f"/api/v1{path}", body | consent)
        if response.status >= 400:
            assert (response.status, response.json["error"]["field"]) == (409, "allow_loss")
        return response.text

    return enter


def form(path, **fields):
    def enter(broker, accepts):
        consent = {"allow_loss": "true"} if accepts else {}
        response = submit(Browser(broker.console), path, **fields, **consent)
        assert response.status == 200
        assert REFUSAL not in response.text or 'name="allow_loss"' in response.text
        return response.text

    return enter


ENTRANCES = {
    "capacity policy": command("capacity policy time_base"),
    "configs of all brokers": command(f"configs alter --broker-defaults {SET}"),
    "configs of one broker": command(f"configs alter --broker 1 {SET}"),
    "task": api("POST", "/tasks", {"name": POLICY, "value": "time_base"}),
    "broker": api("PATCH", "/brokers/1/configs", {"configs": {POLICY: "time_base"}}),
    "capacity page": form("/capacity", policy="time_base", threshold="95"),
    "tasks page": form("/tasks", do="setting", name=POLICY, value="time_base"),
    "broker page": form("/brokers/1/settings", setting=POLICY, value="time_base"),
}


@pytest.mark.parametrize("name", ENTRANCES)
def test_only_the_switch_needs_consent(name, broker):
    enter = ENTRANCES[name]
    assert REFUSAL in enter(broker, accepts=False)
    assert policy(broker) == "produce_reject"
    assert REFUSAL not in enter(broker, accepts=True)
    wait_for("the policy", lambda: policy(broker) == "time_base")
    assert REFUSAL not in enter(broker, accepts=False)
    for task in tasks(broker):  # a 1.0.0 broker may resume it, and rejects unknown fields
        assert task["parameters"].keys() == {"name", "value"}


def tasks(broker):
    return json.loads(cli.run("tasks", "list", "--json", "--console", broker.console).stdout)


def finish_tasks(broker):
    wait_for("the tasks", lambda: all(each["state"] == "success" for each in tasks(broker)))


def test_small_segments_need_no_consent(tmp_path):
    with start(tmp_path) as broker:
        create(broker, "orders")
        assert not send(broker, "orders", 3000).errors
        assert REFUSAL not in ENTRANCES["task"](broker, accepts=False)
        wait_for("the policy", lambda: policy(broker) == "time_base")


def test_another_change_in_the_form_needs_no_consent(broker):
    enter = form("/capacity", policy="produce_reject", threshold="94")
    assert REFUSAL not in enter(broker, accepts=False)
    finish_tasks(broker)
    assert tasks(broker)[0]["parameters"]["value"] == "94"
    alter(broker, "--broker-defaults --delete-config capacity.threshold.percent")


def test_the_switch_is_the_removal_of_an_override_that_hides_the_policy(broker):
    alter(broker, f"--broker 1 --add-config {POLICY}=produce_reject")
    alter(broker, f"--broker-defaults {SET}")
    assert REFUSAL in command(f"configs alter --broker 1 --delete-config {POLICY}")(broker, False)
    assert policy(broker) == "produce_reject"


def test_kafkas_script_only_warns(broker, monkeypatch):
    monkeypatch.setattr("kavka.cli.commands.config_entities.is_script", lambda: True)
    done = cli.kavka(broker, f"configs alter --broker 1 {SET}")
    assert done.returncode == 0 and done.stderr.startswith("Warning: The segments on broker 1")
