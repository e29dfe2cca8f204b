"""The console of a broker that has no schema registry."""

from kavka.client.producer import ProducerRecord
from tests.support.record_samples import write


def test_the_schema_pages_say_how_to_turn_a_registry_on(browser):
    for path in ("/schemas", "/schemas:new"):
        assert "schema.registry.listener=" in browser.get(path).text
    assert browser.get("/schemas/orders-value").status == 404


def test_only_the_schema_deserializer_reports_the_missing_registry(broker, browser):
    write(broker, "no-registry", [ProducerRecord(b"\0\0\0\0\1\2")])
    path = "/api/v1/topics/no-registry/records/0/0?value_deserializer="
    errors = [
        browser.get(path + each).json["value"]["decoded"]["error"] for each in ("auto", "schema")
    ]
    assert errors == [None, "No schema registry is configured"]


def test_the_topic_of_another_registry_is_an_ordinary_topic(browser):
    topics = {"topics": [{"name": "_schemas", "partitions": 1}]}
    assert browser.send("POST", "/api/v1/topics", topics).json["results"][0]["done"]
    assert '"_schemas"' in browser.get("/api/v1/topics").text
    assert browser.request("DELETE", "/api/v1/topics/_schemas").status == 204
