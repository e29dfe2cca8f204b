"""The API, the console and the CLI reject changes that would break an internal topic."""

import json
import re

import pytest

from kavka.management.http.routes import FORM_TOKEN
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.wire import WireClient

OFFSETS, STATE = "__consumer_offsets", "__transaction_state"
REJECTED = "is an internal topic: "
SETTINGS = {
    **ANYWHERE,
    "schema.registry.listener": f"127.0.0.1:{free_port()}",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("internal") / "data", SETTINGS) as running:
        with WireClient(running.port) as client:
            for key_type in (0, 1):
                request = FindCoordinatorRequest(key="k", key_type=key_type)
                wait_for(
                    "a coordinator",
                    lambda r=request: not client.call(r, FindCoordinatorResponse, 1).error_code,
                )
        assert Browser(f"http://{SETTINGS['schema.registry.listener']}").get("/subjects").json == []
        yield running


@pytest.fixture(params=[OFFSETS, STATE, "_schemas"])
def topic(request, browser: Browser):
    """An internal topic, which must be unchanged after the test."""
    path = f"/api/v1/topics/{request.param}"
    before = browser.get(path).json, browser.get(f"{path}/configs").json
    yield request.param
    assert (browser.get(path).json, browser.get(f"{path}/configs").json) == before


def test_the_api_rejects_harmful_changes_with_a_reason(browser: Browser, topic: str) -> None:
    path = f"/api/v1/topics/{topic}"
    harmful = [
        ("cleanup.policy", "delete"),
        ("cleanup.policy", "compact, delete"),
        ("cleanup.policy", ""),
        ("cleanup.policy", None),
        ("retention.ms", "1000"),
        ("retention.bytes", "1"),
        ("max.message.bytes", "10"),
        ("segment.bytes", "100"),
        ("delete.retention.ms", "0"),
        ("unclean.leader.election.enable", "TRUE"),
    ]
    responses = [
        browser.send("POST", f"{path}/partitions", {"partitions": 3}),
        browser.send("POST", f"{path}/partitions?dry_run=true", {"partitions": 3}),
        browser.send("POST", f"{path}/records", {"key": "k", "value": "v"}),
        browser.send("POST", f"{path}/records", {"key": "k", "value": "v", "partition": 0}),
        browser.request("DELETE", path),
        *(browser.send("PATCH", f"{path}/configs", {"configs": {n: v}}) for n, v in harmful),
    ]
    for response in responses:
        assert response.status == 400, response.text
        assert response.json["error"]["message"].startswith(f"{topic} {REJECTED}")


def test_a_batch_changes_only_the_other_topics(browser: Browser, topic: str) -> None:
    other = f"beside{topic}"
    both = [topic, other]
    batches = [
        ("POST", "/topics", {"topics": [{"name": name, "partitions": 1} for name in both]}),
        ("PATCH", "/topics", {"topics": both, "partitions": 3, "configs": {"flush.ms": "9"}}),
        ("PATCH", "/topics", {"topics": both, "retention_hours": 1}),
        ("POST", "/topics:delete", {"topics": both}),
    ]
    for method, path, body in batches:
        rejected, done = browser.send(method, f"/api/v1{path}", body).json["results"]
        assert REJECTED in rejected["error"]["message"]
        assert (done["name"], done["done"]) == (other, True)


def test_tuning_and_repair_stay_possible(browser: Browser, topic: str) -> None:
    for value in ("0.1", None):
        configs = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": value}
        response = browser.send("PATCH", f"/api/v1/topics/{topic}/configs", {"configs": configs})
        assert response.status == 204, response.text


def test_the_console_rejects_harmful_changes_in_both_languages(
    browser: Browser, topic: str
) -> None:
    page = browser.get("/topics:create").text
    token = {FORM_TOKEN: re.search(f'name="{FORM_TOKEN}" value="([^"]*)"', page)[1]}
    response = browser.form(f"/topics/{topic}", {**token, "partitions": "3"})
    assert f"{REJECTED}{'the schema' if topic == '_schemas' else 'its partition'}" in response.text
    fields = {**token, "topic": topic, "do": "deleted"}
    response = browser.form("/topics", fields, **{"Accept-Language": "zh"})
    assert "是内部 Topic：" in response.text
    fields = {**token, "setting": "cleanup.policy", "value": "delete"}
    response = browser.form(f"/topics/{topic}/settings", fields)
    assert re.search(f"{REJECTED}(this value of )?cleanup.policy", response.text)


def test_the_cli_rejects_harmful_changes(broker, topic: str, tmp_path) -> None:
    plan = tmp_path / "plan.json"
    partitions = [{"topic": topic, "partition": 0, "offset": -1}]
    plan.write_text(json.dumps({"version": 1, "partitions": partitions}))
    for command in (
        f"topics --alter --topic {topic} --partitions 3",
        f"topics --alter --topic {topic[:5]}.* --partitions 3",
        f"topics --delete --topic {topic}",
        f"configs --alter --topic {topic} --add-config cleanup.policy=delete",
        f"configs --alter --topic {topic} --delete-config cleanup.policy",
        f"records delete --offset-json-file {plan}",
        f"produce --topic {topic}",
    ):
        done = kavka(broker, command)
        assert done.returncode == 1, command
        assert f"{topic} {REJECTED}" in done.stderr, command


def test_the_topic_list_hides_internal_topics(browser: Browser, topic: str) -> None:
    assert f'"{topic}"' not in browser.get("/api/v1/topics").text
    assert f'"{topic}"' in browser.get("/api/v1/topics?internal=true").text
