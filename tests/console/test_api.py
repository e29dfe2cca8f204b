"""The REST API: its OpenAPI description, topics, records, groups, validation and authorization."""

import json
from itertools import count
from urllib.parse import quote

import pytest
from openapi_spec_validator import validate

from kavka.management.api.resources import RESOURCES
from tests.support import secured
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.browser import Browser

_NUMBERS = count()


def ok(response):
    assert response.status in (200, 204), response.text
    return response.json if response.text else None


@pytest.fixture
def topic(browser: Browser) -> str:
    name = f"api.{next(_NUMBERS)}"
    created = browser.send("POST", "/api/v1/topics", {"topics": [{"name": name, "partitions": 2}]})
    assert ok(created)["results"] == [{"name": name, "done": True, "error": None}]
    return name


def test_the_openapi_description_is_valid_and_complete(browser: Browser) -> None:
    document = ok(browser.get("/openapi.json"))
    validate(document)
    assert len(RESOURCES) <= len(document["paths"])
    for operations in document["paths"].values():
        for operation in operations.values():
            assert operation["summary"]
            assert "default" in operation["responses"]


def test_a_rejected_update_keeps_the_retention(browser: Browser, topic: str) -> None:
    before = ok(browser.get(f"/api/v1/topics/{topic}/configs"))
    body = {"topics": [topic], "retention_hours": 1, "partitions": 1}
    (result,) = ok(browser.send("PATCH", "/api/v1/topics", body))["results"]
    assert result["error"]["code"] == "INVALID_PARTITIONS"
    assert ok(browser.get(f"/api/v1/topics/{topic}/configs")) == before


def test_a_batch_update_has_a_result_per_topic(browser: Browser, topic: str) -> None:
    body = {"topics": [topic, "missing"], "retention_hours": 5, "partitions": 3}
    found = ok(browser.send("PATCH", "/api/v1/topics", body))["results"]
    assert [(each["name"], each["done"]) for each in found] == [(topic, True), ("missing", False)]
    assert found[1]["error"]["code"] == "UNKNOWN_TOPIC_OR_PARTITION"
    assert len(ok(browser.get(f"/api/v1/topics/{topic}"))["partitions"]) == 3
    settings = ok(browser.get(f"/api/v1/topics/{topic}/configs"))["settings"]
    assert {each["name"]: each["value"] for each in settings if not each["is_default"]} == {
        "retention.ms": "18000000"
    }


def test_a_dry_run_creates_no_topic(browser: Browser) -> None:
    body = {"topics": [{"name": "never"}]}
    assert ok(browser.send("POST", "/api/v1/topics?dry_run=true", body))["results"][0]["done"]
    assert browser.get("/api/v1/topics/never").status == 404


def test_internal_topics_cannot_be_deleted(browser: Browser) -> None:
    assert browser.request("DELETE", "/api/v1/topics/__consumer_offsets").status == 400


@pytest.mark.parametrize(
    ("sent", "encoding", "data"),
    [
        ({"value": "<b>é"}, "text", "<b>é"),
        ({"value": "/w==", "encoding": "base64"}, "base64", "/w=="),
        ({"value": "=cmd|x"}, "text", "=cmd|x"),
    ],
)
def test_a_produced_record_is_read_back_unchanged(
    browser: Browser, topic: str, sent: dict, encoding: str, data: str
) -> None:
    position = ok(browser.send("POST", f"/api/v1/topics/{topic}/records", {**sent, "partition": 1}))
    assert position == {"partition": 1, "offset": 0}
    listed = ok(browser.get(f"/api/v1/topics/{topic}/records"))["records"]
    assert [(each["partition"], each["offset"]) for each in listed] == [(1, 0)]
    assert "value" not in listed[0]
    one = ok(browser.get(f"/api/v1/topics/{topic}/records/1/0"))
    assert (one["value"]["encoding"], one["value"]["data"]) == (encoding, data)
    file = browser.request("GET", f"/api/v1/topics/{topic}/records/1/0?download=key")
    assert file.headers["content-disposition"].startswith("attachment")


def test_an_empty_search_result_gives_the_reason(browser: Browser, topic: str) -> None:
    assert ok(browser.get(f"/api/v1/topics/{topic}/records"))["why"] == "empty"


def test_lag_that_omits_a_partition_without_a_commit_is_a_lower_bound(
    browser: Browser, broker: BrokerProcess, topic: str
) -> None:
    from confluent_kafka import Consumer, TopicPartition

    def produce(partition: int) -> None:
        sent = {"value": "v", "partition": partition}
        ok(browser.send("POST", f"/api/v1/topics/{topic}/records", sent))

    def listed() -> tuple[float | None, float | None]:
        [row] = ok(browser.get(f"/api/v1/groups?filter={topic}"))["items"]
        return row["lag"], row["lag_at_least"]

    produce(0)
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": topic})
    consumer.commit(offsets=[TopicPartition(topic, 0, 0)], asynchronous=False)
    consumer.close()
    assert not ok(browser.get(f"/api/v1/groups/{topic}/lag"))["partial"]
    produce(1)
    assert ok(browser.get(f"/api/v1/groups/{topic}/lag"))["partial"]
    assert "≥ 1" in browser.get(f"/consumers/{topic}").text
    wait_for("the next sample", lambda: listed() == (1, 1))
    assert "≥ 1" in browser.get(f"/consumers?filter={topic}").text
    ok(browser.request("DELETE", f"/api/v1/groups/{topic}"))


def test_offsets_are_reset_for_a_group_with_special_characters(
    browser: Browser, broker: BrokerProcess, topic: str
) -> None:
    from confluent_kafka import Consumer, TopicPartition

    for _ in range(5):
        sent = {"value": "v", "partition": 0}
        ok(browser.send("POST", f"/api/v1/topics/{topic}/records", sent))
    name = f"a/lag ü?{topic}"
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name})
    consumer.commit(offsets=[TopicPartition(topic, 0, 4)], asynchronous=False)
    consumer.close()
    path = f"/api/v1/groups/{quote(name, safe='')}"
    assert ok(browser.get(path))["name"] == name
    assert ok(browser.get(f"{path}/lag"))["total"] == 1
    expected = {"to": {"how": "shift", "value": -3}}
    planned = ok(browser.send("POST", f"{path}/offsets:reset", {**expected, "dry_run": True}))
    assert [(each["before"], each["after"]) for each in planned["moves"]] == [(4, 1)]
    assert ok(browser.get(f"{path}/lag"))["total"] == 1
    assert ok(browser.send("POST", f"{path}/offsets:reset", expected))["done"]
    assert ok(browser.get(f"{path}/lag"))["total"] == 4
    assert ok(browser.request("DELETE", path)) is None


@pytest.mark.parametrize(
    ("method", "path", "body", "field"),
    [
        ("POST", "/topics", {"topics": [{"name": "x", "partitions": 0}]}, "topics[0].partitions"),
        ("POST", "/topics", {"topics": [{"nmae": "x"}]}, "topics[0]"),
        ("POST", "/topics", {"topics": []}, "topics"),
        ("GET", "/topics?limit=many", None, "limit"),
        ("GET", "/topics?nonsense=1", None, "nonsense"),
        ("GET", "/topics?sort=nonsense", None, "sort"),
        ("GET", "/brokers/one", None, "broker"),
    ],
)
def test_validation_errors_name_the_invalid_field(
    browser: Browser, topic: str, method: str, path: str, body: dict | None, field: str
) -> None:
    headers = {"content_type": "application/json"}
    sent = None if body is None else json.dumps(body).encode()
    response = browser.request(method, f"/api/v1{path}", sent, **headers)
    assert (response.status, response.json["error"]["field"]) == (400, field)


def test_acls_apply_to_every_route(closed_broker: BrokerProcess) -> None:
    """alice has no permissions, so she sees no topic names and cannot change anything."""

    browser = Browser(closed_broker.console)
    admin = Browser(closed_broker.console)
    for each, name in ((browser, "alice"), (admin, secured.ADMIN)):
        credentials = {"name": name, "password": secured.secret(name)}
        assert each.send("POST", "/api/v1/session", credentials).status == 204
    ok(admin.send("POST", "/api/v1/topics", {"topics": [{"name": "secret", "partitions": 1}]}))
    ok(admin.send("POST", "/api/v1/topics/secret/records", {"value": "hidden"}))
    for path in (
        "/topics", "/topics/secret", "/topics/secret/records", "/topics/secret/records/0/0",
        "/topics/secret/configs", "/figures", "/figures/now", "/brokers/1/log-dirs",
        "/figures/topic_messages?topic=secret", "/brokers/1/connections", "/groups",
    ):  # fmt: skip
        response = browser.get(f"/api/v1{path}")
        assert "hidden" not in response.text, path
        if "secret" not in path:
            assert "secret" not in response.text, path
        else:
            assert response.status in (403, 404), path
    assert "secret" not in browser.get("/metrics").text
    assert browser.request("DELETE", "/api/v1/topics/secret").status in (403, 404)
    assert ok(admin.get("/api/v1/topics/secret"))["name"] == "secret"


@pytest.mark.parametrize("field", ["from", "to"])
def test_a_search_time_beyond_64_bits_is_rejected(browser: Browser, topic: str, field: str) -> None:
    ok(browser.send("POST", f"/api/v1/topics/{topic}/records", {"value": "v"}))
    response = browser.get(f"/api/v1/topics/{topic}/records?{field}={10**30}")
    assert (response.status, response.json["error"]["field"]) == (400, field)
    assert "Invalid time" in browser.get(f"/topics/{topic}/messages?{field}={10**30}").text
