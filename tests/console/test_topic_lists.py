"""Partition limits, and the export and import of topic lists."""

import json
import re

import pytest
import yaml

from kavka.client.admin import topic_lists
from kavka.client.admin.topic_lists import TopicDefinition, decode_topics, encode_topics
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import running_broker
from tests.support.browser import Browser, HttpResponse

TOPICS = "/api/v1/topics"
LISTED = [
    TopicDefinition("-listed", 2, 1, -1, False, True, {"cleanup.policy": "compact,delete"}),
    TopicDefinition("listed.1e3", 1, 1, 7_200_000, False, False, {}),
]


def upload(browser: Browser, path: str, **parts: str) -> HttpResponse:
    body = "".join(
        f'--cut\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in parts.items()
    )
    data = f"{body}--cut--\r\n".encode()
    return browser.request("POST", path, data, content_type="multipart/form-data; boundary=cut")


def exported(browser: Browser, format: str = "json") -> list[TopicDefinition]:
    found = decode_topics(browser.get(f"{TOPICS}:export?format={format}").text.encode())
    for each in found:
        each.configs = each.configs or {}
    return sorted((each for each in found if "listed" in each.name), key=lambda each: each.name)


@pytest.mark.parametrize("format", ["csv", "json", "yaml"])
def test_an_imported_list_is_exported_unchanged(browser: Browser, format: str) -> None:
    browser.send("POST", TOPICS, {"topics": [{"name": "not-in-the-file"}]})
    text = encode_topics(LISTED, format).decode()
    assert upload(browser, f"{TOPICS}:import?dry_run=true", file=text).status == 200
    assert exported(browser) == []
    results = upload(browser, f"{TOPICS}:import", file=text).json["results"]
    assert [each["done"] for each in results] == [True, True]
    assert exported(browser, format) == LISTED
    again = upload(browser, f"{TOPICS}:import", file=text).json["results"]
    assert {each["error"]["code"] for each in again} == {"TOPIC_ALREADY_EXISTS"}
    browser.send("POST", f"{TOPICS}:delete", {"topics": [each.name for each in LISTED]})


def test_the_page_imports_all_lines_or_none(browser: Browser) -> None:
    page = "/topics:transfer"
    token = re.findall(r'name="form_token" value="([^"]+)"', browser.get(page).text)[0]
    rejected = upload(browser, page, form_token=token, file="name,partitions\nby-page,2\nb,two")
    assert "Line 3: " in rejected.text
    assert browser.get(f"{TOPICS}/by-page").status == 404
    upload(browser, page, form_token=token, file="name,partitions\nby-page,2")
    assert len(browser.get(f"{TOPICS}/by-page").json["partitions"]) == 2


def test_ignored_columns_are_named(browser: Browser) -> None:
    text = "Our topics\n\nName;Owner;Retention ms\nowned;Ann;7.200.000\n"
    assert decode_topics(text.encode()) == [TopicDefinition("owned", retention_ms=7_200_000)]
    response = upload(browser, f"{TOPICS}:import?dry_run=true", file=text)
    assert "Ignoring unknown columns: Owner" in response.json["warnings"]
    page = "/topics:transfer"
    token = re.findall(r'name="form_token" value="([^"]+)"', browser.get(page).text)[0]
    assert "unknown columns: Owner" in upload(browser, page, form_token=token, file=text).text


def test_a_list_must_be_utf8() -> None:
    with pytest.raises(ValueError, match="Save the file as UTF-8"):
        decode_topics("name\na\n".encode("utf-16"))


def test_yaml_has_the_same_content_as_json() -> None:
    for topics in (LISTED, []):
        assert yaml.safe_load(encode_topics(topics, "yaml")) == json.loads(
            encode_topics(topics, "json")
        )


def test_a_list_saved_by_a_spreadsheet_is_read() -> None:
    text = "Name;Partitions;synchronous_flush\r\n'-a;3;TRUE\r\n\r\nb;;\r\n"
    expected = [TopicDefinition("-a", 3, synchronous_flush=True), TopicDefinition("b")]
    for encoding in ("utf-8", "utf-8-sig"):
        assert decode_topics(text.encode(encoding)) == expected
    assert b"\n'-listed," in encode_topics(LISTED, "csv")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("orders,3", "needs a header"),
        ("name\n", "no topics"),
        ("```csv\nname\na\n```", "Topic ```: .* other than ASCII"),
        ("name\na\na", "listed twice"),
        ("name,partitions\na,3,1", "Line 2: it has more cells"),
        ("name,partitions\na,0", r"Line 2: .*\(partitions\)"),
        ("name,replication factor\na,3", "resembles replicas"),
        ("name,cleanup_policy\na,compact", "cleanup_policy is a topic setting"),
        ("\nname;retention_ms\na;1.000", "Line 3: the retention_ms '1.000' may have a fraction"),
        ("name,partitions\na,3\nb,4\nTotal,7", "Line 4: Total looks like a spreadsheet's sum"),
        ('[{"name": "a"}, {"name": "b", "partitions": 0}]', 'entry 2, {"name": "b"'),
        ("- name: a\n- name: b\n  partitions: 0", r"Entry 2: .*\(partitions\)"),
        ("- name: a\n  retention: 5", "Entry 1: .*unknown field `retention`"),
        ("- name: a\n partitions: 1", "no YAML list of topics: .*line 2"),
        ("- orders", "no YAML list"),
        pytest.param("- " * 5000, "no YAML list", id="deep"),
        ("- &a {name: a}\n- *a", "aliases are not supported"),
    ],
)
def test_an_invalid_list_is_rejected_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        decode_topics(text.encode())


def test_an_exported_topic_may_be_named_total() -> None:
    topics = [TopicDefinition("total", 3, 1, -1, False, False)]
    assert decode_topics(encode_topics(topics, "csv")) == topics


def test_a_broker_without_a_flavour_limits_only_single_topics(browser: Browser) -> None:
    assert browser.get(f"{TOPICS}:limits").json == {
        "max_partitions": None,
        "remain_partitions": None,
        "topic_max_partitions": 10_000,
        "new_topic_max_partitions": 10_000,
    }


def test_the_size_of_yaml_is_bounded(monkeypatch) -> None:
    monkeypatch.setattr(topic_lists, "_YAML_NODES_MAX", 6)
    assert decode_topics(b"- name: a")
    with pytest.raises(ValueError, match="too long for YAML"):
        decode_topics(b"- name: a\n- name: b")


def test_yaml_as_people_write_it_is_read() -> None:
    text = (
        "# Our topics\r\n---\r\n- name: no\r\n  partitions: 3  # for now\r\n  retention_ms:\r\n"
        "  configs:\r\n    segment.ms: 1000\r\n    preallocate: true\r\n"
        "- {name: 010}\r\n- name: null"
    )
    assert decode_topics(text.encode("utf-8-sig")) == [
        TopicDefinition("no", 3, configs={"segment.ms": "1000", "preallocate": "true"}),
        TopicDefinition("010"),
        TopicDefinition("null"),
    ]


@pytest.mark.parametrize("format", ["csv", "json", "yaml"])
def test_an_import_restores_exactly_the_overrides(tmp_path, format: str) -> None:
    overrides = {"plain": {}, "own": {"retention.ms": "259200000", "min.insync.replicas": "2"}}
    with running_broker(
        tmp_path / "data", {**ANYWHERE, "log.flush.interval.messages": "1"}
    ) as broker:
        browser = Browser(broker.console)
        topics = [{"name": name, "configs": each} for name, each in overrides.items()]
        browser.send("POST", TOPICS, {"topics": topics})
        text = browser.get(f"{TOPICS}:export?format={format}").text
        browser.send("POST", f"{TOPICS}:delete", {"topics": list(overrides)})
        assert upload(browser, f"{TOPICS}:import", file=text).json["done"]
        for name, expected in overrides.items():
            settings = browser.get(f"{TOPICS}/{name}/configs").json["settings"]
            own = (each for each in settings if each["source"] == "DYNAMIC_TOPIC_CONFIG")
            assert {each["name"]: each["value"] for each in own} == expected


def test_an_import_with_a_rejected_topic_is_not_done(browser: Browser) -> None:
    text = "name,replicas\nfits,1\ntoo-many-replicas,2"
    response = upload(browser, f"{TOPICS}:import", file=text).json
    assert [each["done"] for each in response["results"]] == [True, False]
    assert response["done"] is False


@pytest.mark.parametrize("flavour", ["none", "100"])
def test_the_default_profile_has_caps_only_with_a_flavour(browser: Browser, flavour: str) -> None:
    def set_flavour(value: str | None) -> None:
        body = {"configs": {"instance.flavour": value}}
        assert browser.send("PATCH", "/api/v1/brokers/1/configs", body).status == 204

    large = [{"partitions": 120}, {"retention_hours": 720}, {"replicas": 4}]
    body = {"topics": [{"name": f"large-{at}", **each} for at, each in enumerate(large)]}
    set_flavour(flavour)
    results = browser.send("POST", f"{TOPICS}?dry_run=true", body).json["results"]
    set_flavour(None)
    codes = [each["error"] and each["error"]["code"] for each in results]
    uncapped = [None, None, "INVALID_REPLICATION_FACTOR"]
    assert codes == (uncapped if flavour == "none" else ["POLICY_VIOLATION"] * 3)
