"""Partition limits, and the export and import of topic lists."""

import json
import re

import pytest

from kavka.client.admin.topic_lists import TopicDefinition, decode_topics, encode_topics
from tests.support.browser import Browser, HttpResponse
from tests.support.prerequisites import require_module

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


@pytest.mark.parametrize("format", ["csv", "json"])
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
    yaml = require_module("yaml")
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
        ("- name: a", "YAML cannot be imported"),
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
        "topic_max_partitions": 100,
        "new_topic_max_partitions": 100,
    }
